"""Generated files match the output of their generators in tools/."""

from pathlib import Path
from runpy import run_path

import pytest

ROOT = Path(__file__).parents[2]
GENERATORS = sorted(f"tools/{path.name}" for path in ROOT.glob("tools/generate_*.py"))


@pytest.mark.slow
@pytest.mark.parametrize("tool", GENERATORS)
def test_generated_files_are_current(tool: str) -> None:
    for path, expected in run_path(str(ROOT / tool))["generate"]().items():
        assert path.read_text("utf-8") == expected, f"{path.name} is stale; run `python {tool}`"
