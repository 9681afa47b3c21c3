"""Export files. FILE.partial gets its final name only when it is complete and durable.

The partial file of every text format holds JSON Lines, so all of them resume in the same way.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO, Protocol

from dynamo.errors import InvalidRequest
from dynamo.inputs.source import RECORD_CHARS_MAX
from dynamo_client.backups.manifest import sync_directory, sync_file
from dynamo_client.backups.transfer.formats import choose_format, convert
from dynamo_client.backups.transfer.parquet_format import parquet_rows
from dynamo_client.backups.transfer.rows import Row, line_of, row_of

STANDARD = "-"
"""Instead of a file's name: stdout or stdin, as JSON Lines."""


class Rows(Protocol):
    """Where rows go."""

    def write(self, row: Row) -> None:
        """Add one."""


class Lines:
    """JSON Lines."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file

    def write(self, row: Row) -> None:
        """Add a line."""
        self._file.write(line_of(row))


def is_parquet(name: str) -> bool:
    """Return whether the name asks for Parquet. Raises InvalidRequest for an unsupported format."""
    return choose_format(name).extension == "parquet"


def can_resume(name: str) -> bool:
    """Whether what an interrupted export leaves is of use: a Parquet file has its end first."""
    return name != STANDARD and not is_parquet(name)


def partial(name: str) -> Path:
    """What a file is called until it is whole."""
    return Path(f"{name}.partial")


@contextmanager
def written(name: str, *, resume: bool) -> Iterator[Rows]:
    """A new file; with `resume` behind the lines that an earlier attempt has left. It gets its name
    at the end, unless something is raised. Raises InvalidRequest if there is one already."""
    if name == STANDARD:
        yield Lines(sys.stdout.buffer)
        sys.stdout.buffer.flush()
        return
    if Path(name).exists():
        raise InvalidRequest(f"{name} exists already")
    writes_parquet = is_parquet(name)
    with translate_os_errors(name):
        with partial(name).open("ab" if resume else "wb") as file:
            with parquet_rows(file) if writes_parquet else nullcontext(Lines(file)) as rows:
                yield rows
            sync_file(file)
        _publish(name)


def last_row(name: str) -> Row | None:
    """How far an earlier attempt came; a line that it began is cut off. Raises InvalidRequest."""
    if not can_resume(name):
        raise InvalidRequest(f"cannot resume {name}: Parquet and stdout exports must start again")
    if not partial(name).exists():
        return None
    with translate_os_errors(name), partial(name).open("r+b") as file:
        first = max(0, file.seek(0, os.SEEK_END) - 2 * RECORD_CHARS_MAX)
        file.seek(first)
        tail = file.read()
        end = tail.rfind(b"\n") + 1
        file.truncate(first + end)
        return row_of(tail[tail.rfind(b"\n", 0, max(end - 1, 0)) + 1 : end]) if end else None


def _publish(name: str) -> None:
    """Give a complete partial file its final format and name."""
    form = choose_format(name)
    if form.needs_conversion:
        converted = Path(f"{name}.converting")
        try:
            with partial(name).open("rb") as source, converted.open("wb") as target:
                convert(source, target, form)
                sync_file(target)
            converted.rename(name)
        finally:
            converted.unlink(missing_ok=True)
    else:
        partial(name).rename(name)
    sync_directory(Path(name).parent)
    partial(name).unlink(missing_ok=True)


@contextmanager
def translate_os_errors(name: str) -> Iterator[None]:
    """The system's refusals as ours."""
    try:
        yield
    except OSError as error:
        raise InvalidRequest(f"{name} cannot be used: {error.strerror or error}") from None
