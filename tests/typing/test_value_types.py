"""mypy and pyright report exactly the lines of `programs/` that end in `# wrong`.

Each program is written once, for a dataclass and the asyncio client. It is also checked with the
other clients and kinds of model.
"""

import json
import os
import re
import runpy
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
SOURCES = [str(ROOT / folder) for folder in (".", "client")]
PROGRAMS = Path(__file__).parent / "programs"
MODELS = {
    "dataclass": "@dataclass\nclass Product:",
    "struct": "class Product(msgspec.Struct):",
    "pydantic": "class Product(pydantic.BaseModel):",
}

Report = dict[tuple[str, int], str]
"""The error at each (file name, line)."""

pytestmark = [pytest.mark.slow, pytest.mark.integration]


def to_blocking(text: str) -> str:
    text = re.sub(r"(?m)^.*# not blocking.*$", "", text)
    text = text.replace("from dynamo_client import", "from dynamo_client.sync import")
    return re.sub(r"\b(async|await) ", "", text).replace("anext(", "next(")


def to_module_level(text: str) -> str:
    text = re.sub(r"(?m)^.*# not module-level.*$", "", text)
    return text.replace("Database", "Client")


def list_variants() -> Iterator[tuple[str, str]]:
    for path in PROGRAMS.glob("*.py"):
        text = path.read_text("utf-8")
        for model, definition in MODELS.items() if MODELS["dataclass"] in text else [("plain", "")]:
            program = text.replace(MODELS["dataclass"], definition)
            yield f"{path.stem}_{model}_asyncio.py", program
            yield f"{path.stem}_{model}_blocking.py", to_blocking(program)
            yield f"{path.stem}_{model}_module_level.py", to_module_level(program)


def run(folder: Path, *command: str, **environment: str) -> str:
    done = subprocess.run(
        [sys.executable, "-m", *command],
        cwd=folder,
        env=os.environ | environment,
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.returncode == 1, done.stdout + done.stderr
    return done.stdout


def run_mypy(folder: Path) -> Report:
    cache = ROOT / ".mypy_cache" / "programs"
    options = "--strict", "--follow-imports=silent", "--output=json", f"--cache-dir={cache}"
    output = run(folder, "mypy", *options, ".", MYPYPATH=os.pathsep.join(SOURCES))
    found = [json.loads(line) for line in output.splitlines()]
    return {(e["file"], e["line"]): e["message"] for e in found if e["severity"] == "error"}


def run_pyright(folder: Path) -> Report:
    """With `--outputjson`, pyright's launcher does not look for a newer release."""
    settings = {"extraPaths": SOURCES, "reportMissingTypeArgument": True}
    (folder / "pyrightconfig.json").write_text(json.dumps(settings), "utf-8")
    output = run(folder, "pyright", "--outputjson", "--pythonpath", sys.executable)
    return {
        (Path(each["file"]).name, each["range"]["start"]["line"] + 1): each["message"]
        for each in json.loads(output)["generalDiagnostics"]
        if each["severity"] == "error"
    }


def test_the_annotations_are_valid_at_run_time(tmp_path: Path) -> None:
    for name, text in list_variants():
        (tmp_path / name).write_text(text, "utf-8")
        assert {"transactional", "open_all"} & runpy.run_path(str(tmp_path / name)).keys()


@pytest.mark.parametrize("check", [run_mypy, run_pyright])
def test_exactly_the_planted_mistakes_are_reported(
    check: Callable[[Path], Report], tmp_path: Path
) -> None:
    planted: Report = {}
    for name, text in list_variants():
        (tmp_path / name).write_text(text, "utf-8")
        lines = enumerate(text.splitlines(), start=1)
        planted |= {(name, number): line for number, line in lines if line.endswith("# wrong")}
    reported = check(tmp_path)
    missed = [f"{at}: missed {planted[at]}" for at in sorted(planted.keys() - reported.keys())]
    false = [f"{at}: {reported[at]}" for at in sorted(reported.keys() - planted.keys())]
    assert planted
    assert not missed + false, "\n".join(missed + false)
