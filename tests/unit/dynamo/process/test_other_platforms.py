"""The branches for Windows and macOS. `platform_tour.py` meets the real conditions under Wine."""

import errno
import fcntl
import io
import os
import sys
from threading import Event

import pytest

from dynamo.toolkit.inputs.source import open_source
from dynamo.toolkit.process import files, platforms
from dynamo.toolkit.process.extras import format_install_line
from dynamo.wire.endpoints import reason_of


class WindowsPipe(io.FileIO):
    def seekable(self) -> bool:
        return True

    def seek(self, *_: int) -> int:
        return 0


def test_a_pipe_that_claims_to_be_seekable_loses_no_line() -> None:
    lines = [f"{number:07}\n" for number in range(1000)]
    reading, writing = os.pipe()
    with open(writing, "w") as pipe:
        pipe.writelines(lines)
    with io.BufferedReader(WindowsPipe(reading), 1024) as stream, open_source(stream) as source:
        assert [*source.lines()] == lines


def test_a_wait_on_windows_returns_to_the_interpreter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "platform", "win32")
    timeouts = []
    assert platforms.wait_interruptibly(lambda timeout: timeouts.append(timeout) or timeouts[2:])
    assert timeouts == [platforms.INTERRUPT_POLL_S] * 3
    assert not platforms.wait_interruptibly(Event().wait, 0)


def test_a_refusal_is_named_whatever_its_number() -> None:
    assert reason_of(ConnectionRefusedError(errno.EINVAL, "")) == "connection refused"


def test_an_install_line_has_the_quotes_of_cmd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda _: None)
    monkeypatch.setattr(sys, "platform", "win32")
    monkeypatch.setattr(sys, "executable", r"C:\My Python\python.exe")
    line = format_install_line("xlsx")
    assert line.startswith(r'"C:\My Python\python.exe" -m pip install dynamo-kv[xlsx]')


def test_macos_flushes_the_drive_for_an_open_file(tmp_path, monkeypatch) -> None:
    calls = []
    with open(tmp_path / "export", "wb") as file, monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        patch.setattr(fcntl, "fcntl", lambda *arguments: calls.append(arguments))
        files.sync_file(file)
        assert calls == [(file.fileno(), 51)]
