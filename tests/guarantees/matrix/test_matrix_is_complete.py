"""The manual shows every guarantee and every cell of the matrix."""

import re
from pathlib import Path

from guarantee_matrix import GUARANTEES, render_table

DOCS = Path(__file__).parents[3] / "docs"


def test_the_pages_have_the_same_guarantees_and_cells() -> None:
    guide = (DOCS / "guide/guarantees.md").read_text()
    reference = (DOCS / "reference/guarantees.md").read_text()
    for page in (guide, reference):
        assert re.findall(r"^- \*\*(P\d+) ", page, re.MULTILINE) == GUARANTEES
    assert f"\n\n{render_table()}\n\n" in reference
