"""The blocking client and the command reference match the code they are generated from."""

from pathlib import Path
from runpy import run_path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.mark.slow
@pytest.mark.parametrize("tool", ["tools/generate_sync.py", "tools/generate_commands.py"])
def test_generated_files_are_current(tool: str) -> None:
    for path, expected in run_path(str(ROOT / tool))["generate"]().items():
        assert path.read_text("utf-8") == expected, f"{path.name} is stale; run `python {tool}`"
