"""The interpreter and the import path that a shared store's node gets from its application."""

import subprocess
import sys
from pathlib import Path

import pytest

from dynamo.errors import StorageFailed
from dynamo_client import sync
from dynamo_node import Embedded
from dynamo_node.embedded.shared.launch import find_python

pytestmark = [pytest.mark.slow, pytest.mark.integration]


@pytest.mark.parametrize("ignored", [[], [None, b"/bytes"]])
def test_the_node_imports_from_the_applications_path(
    ignored: list[object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    release = tmp_path / "release-12:30"
    release.mkdir()
    (release / "dynamo_node.py").write_text("raise SystemExit('the vendored copy')")
    monkeypatch.setattr(sys, "path", [str(release), *sys.path, *ignored])
    store = Embedded(tmp_path / "data", shared=True)
    with pytest.raises(StorageFailed, match="the vendored copy"), sync.connect(store):
        pass


def test_a_frozen_application_is_not_taken_for_an_interpreter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def find_as(name: str) -> Path | None:
        (tmp_path / name).touch(0o700)
        monkeypatch.setattr(sys, "executable", str(tmp_path / name))
        return find_python()

    for prefix in "prefix", "base_prefix":
        monkeypatch.setattr(sys, prefix, str(tmp_path))
    for name in "Python", "python3", "python3.14t":
        assert find_as(name) == tmp_path / name
    assert find_as("python-notes") is None


FROZEN_APPLICATION = """
import logging, os, sys
from dynamo_client import sync
from dynamo_node import Embedded

sys.executable = sys.prefix = sys.base_prefix = os.getcwd()
logging.basicConfig(filename="application.log")
logging.root.handlers[0].stream.write("buffered ")
reader, writer = os.pipe()
with sync.connect(Embedded("data", shared=True), timeout_ms=60_000) as db:
    os.close(writer)
    assert os.read(reader, 1) == b""
    print(db.mapping("counters").increment("starts"))
"""


def test_a_frozen_application_forks_a_node_that_keeps_none_of_its_files(tmp_path: Path) -> None:
    command = [sys.executable, "-c", FROZEN_APPLICATION]
    outputs = [subprocess.check_output(command, cwd=tmp_path, timeout=120) for _ in range(2)]
    assert outputs == [b"1\n", b"2\n"]
    assert (tmp_path / "application.log").read_text().count("buffered") == 2
