"""The committed protobuf code matches the .proto files."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

PROTOS = Path(__file__).resolve().parents[2] / "protos"


@pytest.mark.slow
def test_generated_code_is_fresh(tmp_path: Path) -> None:
    pytest.importorskip("grpc_tools", exc_type=ImportError)
    command = [str(PROTOS / "generate.sh"), str(tmp_path)]
    environment = {**os.environ, "PYTHON": sys.executable}
    subprocess.run(command, check=True, env=environment, capture_output=True, timeout=60)
    fresh = _read_generated(tmp_path)
    assert len(fresh) >= 8, "expected message and service modules, with type stubs"
    assert _read_generated(PROTOS) == fresh, "run protos/generate.sh and commit the result"


def _read_generated(root: Path) -> dict[str, str]:
    files = sorted((root / "dynamo_protos").rglob("*_pb2*.py*"))
    files = [file for file in files if file.suffix in (".py", ".pyi")]
    return {str(file.relative_to(root)): file.read_text(encoding="utf-8") for file in files}


@pytest.mark.slow
def test_generated_code_imports_without_a_warning() -> None:
    names = [path.removesuffix(".py").replace("/", ".") for path in _read_generated(PROTOS)]
    code = "import " + ", ".join(name for name in names if name.endswith("_pb2_grpc"))
    environment = {**os.environ, "PYTHONPATH": str(PROTOS)}
    command = [sys.executable, "-W", "error", "-c", code]
    subprocess.run(command, check=True, env=environment, capture_output=True, timeout=60)
