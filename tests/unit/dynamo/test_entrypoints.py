"""Ctrl-C ends a command quietly with status 130, also while it is still being loaded."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from dynamo import entrypoints

INTERRUPT = "import os, signal; os.kill(os.getpid(), signal.SIGINT)"
WHILE = {
    "it is loaded": f"{INTERRUPT}\nraise AssertionError('it goes on')",
    "it is loaded, in a place that tells every error": f"""
class Dying:
    def __del__(self):
        {INTERRUPT}
Dying()
raise AssertionError('it goes on')""",
    "it works": f"def main():\n    {INTERRUPT}\n    raise AssertionError('it goes on')",
    "it has ended": f"import atexit\natexit.register(lambda: exec('{INTERRUPT}'))\nmain = int",
}


@pytest.mark.slow
@pytest.mark.parametrize("moment", WHILE)
def test_an_interrupt_is_quiet(moment: str, tmp_path: Path) -> None:
    (tmp_path / "some_command.py").write_text(WHILE[moment])
    begin = "from dynamo.entrypoints import run_command; run_command('some_command')"
    paths = os.pathsep.join([str(tmp_path), *filter(None, sys.path)])
    done = subprocess.run(
        [sys.executable, "-P", "-c", begin],
        env={**os.environ, "PYTHONPATH": paths},
        capture_output=True,
        timeout=30,
    )
    assert (done.returncode, done.stdout, done.stderr) == (130, b"", b"")


def test_every_console_script_uses_the_wrapper() -> None:
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())
    for name, entry in project["project"]["scripts"].items():
        module, _, function = entry.partition(":")
        assert module == entrypoints.__name__
        (command,) = getattr(entrypoints, function).args
        assert command == f"dynamo_{name.partition('-')[2] or 'client'}.cli"
