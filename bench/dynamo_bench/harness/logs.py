"""Writes the output of child processes to files."""

from contextlib import suppress
from pathlib import Path


def append_line(log: Path | None, line: str) -> None:
    """A fault may fill the disk, and an error here would close the process's stderr."""
    if log is not None:
        with suppress(OSError), log.open("a", encoding="utf-8") as file:
            print(line, file=file)
