"""Every check of `dynamo doctor` is documented, and seen to fail on real nodes."""

import ast
import re
from pathlib import Path

from dynamo.toolkit.health.diagnosis import CHECKS

ROOT = Path(__file__).resolve().parents[2]


def test_every_check_has_a_test_that_breaks_the_real_thing() -> None:
    sources = [path.read_text() for path in (ROOT / "tests").rglob("test_*.py")]
    broken = {
        ast.literal_eval(node.args[0])
        for source in sources
        if "from drivers.doctor_checks import" in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and getattr(node.func, "attr", "") == "turns_red"
    }
    assert broken == set(CHECKS), "add a test with Doctor.turns_red of tests/support"


def test_every_check_is_documented() -> None:
    page = (ROOT / "docs/reference/monitoring.md").read_text()
    section = page.partition("| Check | Warning |")[2]
    assert re.findall(r"^\| (\w+) \|", section.partition("\n\n")[0], re.MULTILINE) == list(CHECKS)
