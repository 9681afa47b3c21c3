"""The progress lines of a run, and the log files of its child processes."""

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

type Log = Callable[[str], None]


def add_timestamps(log: Log, began_s: float | None = None) -> Log:
    """Begin each line with the seconds since `began_s` of the monotonic clock, or since now."""
    origin_s = time.monotonic() if began_s is None else began_s
    return lambda text: log(f"{time.monotonic() - origin_s:6.1f} s  {text}")


def append_line(log: Path | None, line: str) -> None:
    """A fault may fill the disk, and an error here would close the process's stderr."""
    if log is not None:
        with suppress(OSError), log.open("a", encoding="utf-8") as file:
            print(line, file=file)
