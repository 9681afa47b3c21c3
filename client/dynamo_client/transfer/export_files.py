"""Export files. FILE.partial gets its final name only when it is complete and durable.

The partial file of every text format holds JSON Lines, so all of them resume in the same way.
"""

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO, Protocol

from dynamo.errors import InvalidRequest
from dynamo.toolkit.inputs.source import RECORD_CHARS_MAX
from dynamo.toolkit.process.files import open_large_file, sync_file, sync_path
from dynamo.toolkit.process.tasks import finish_in_thread
from dynamo.toolkit.terminal.output_thread import write_output
from dynamo_client.transfer.formats import choose_format, convert
from dynamo_client.transfer.parquet_format import parquet_rows
from dynamo_client.transfer.rows import Row, format_line, parse_line

STDIO = "-"
"""The file name that means stdin or stdout."""


class RowWriter(Protocol):
    def write(self, row: Row) -> None:
        """Append a row."""


class JsonLinesWriter:
    def __init__(self, file: BinaryIO, format_row: Callable[[Row], bytes]) -> None:
        self._file, self._format_row = file, format_row

    def write(self, row: Row) -> None:
        self._file.write(self._format_row(row))


def is_parquet(name: str) -> bool:
    """Return whether the name asks for Parquet. Raises InvalidRequest for an unsupported format."""
    return choose_format(name).extension == "parquet"


def can_resume(name: str) -> bool:
    """Return whether an interrupted export is usable. Parquet is unreadable without its footer."""
    return name != STDIO and not is_parquet(name)


def partial_path(name: str) -> Path:
    """Return the path of an export until it is complete."""
    return Path(f"{name}.partial")


@asynccontextmanager
async def export_rows(
    name: str, *, resume: bool, format_row: Callable[[Row], bytes] = format_line
) -> AsyncIterator[Callable[[list[Row]], Awaitable[None]]]:
    """Yield a function that appends rows to a file or stdout without blocking the loop.

    The scan's requests would expire behind a slow reader or disk. None may outlast the block.
    """

    async def write(rows: list[Row]) -> None:
        await finish_in_thread(_write_rows, output, rows)

    async def print_rows(rows: list[Row]) -> None:
        await write_output(b"".join(map(format_row, rows)))

    if name == STDIO:
        yield print_rows
        return
    with ExitStack() as stack:
        export = open_export(name, resume=resume, format_row=format_row)
        output = await finish_in_thread(stack.enter_context, export)
        yield write


def _write_rows(output: RowWriter, rows: list[Row]) -> None:
    for row in rows:
        output.write(row)


@contextmanager
def open_export(
    name: str, *, resume: bool, format_row: Callable[[Row], bytes] = format_line
) -> Iterator[RowWriter]:
    """Create an export or, with `resume`, append to a partial one; publish it on success.

    Raises InvalidRequest if the file exists or cannot be written.
    """
    if Path(name).exists():
        raise InvalidRequest(f"{name} exists already; remove it or choose another name")
    writes_parquet = is_parquet(name)
    with translate_os_errors(name):
        with open_large_file(partial_path(name), append=resume) as file:
            lines = JsonLinesWriter(file, format_row)
            with parquet_rows(file) if writes_parquet else nullcontext(lines) as rows:
                yield rows
            sync_file(file)
        _publish(name)


def recover_last_row(name: str) -> Row | None:
    """Return a partial export's last row, truncating an incomplete line. Raises InvalidRequest."""
    line = recover_last_line(name)
    return parse_line(line) if line else None


def recover_last_line(name: str) -> bytes:
    """Like `recover_last_row`, but return the line, which is empty if there is none."""
    if not can_resume(name):
        raise InvalidRequest(f"cannot resume {name}: Parquet and stdout exports must start again")
    if not partial_path(name).exists():
        return b""
    with translate_os_errors(name), partial_path(name).open("r+b") as file:
        first = max(0, file.seek(0, os.SEEK_END) - 2 * RECORD_CHARS_MAX)
        file.seek(first)
        tail = file.read()
        end = tail.rfind(b"\n") + 1
        file.truncate(first + end)
        return tail[tail.rfind(b"\n", 0, max(end - 1, 0)) + 1 : end]


def _publish(name: str) -> None:
    """Give a complete partial file its final format and name."""
    form = choose_format(name)
    if form.needs_conversion:
        converted = Path(f"{name}.converting")
        try:
            with partial_path(name).open("rb") as source, open_large_file(converted) as target:
                convert(source, target, form)
                sync_file(target)
            converted.rename(name)
        finally:
            converted.unlink(missing_ok=True)
    else:
        partial_path(name).rename(name)
    sync_path(Path(name).parent)
    partial_path(name).unlink(missing_ok=True)


@contextmanager
def translate_os_errors(name: str) -> Iterator[None]:
    """Convert OSError to InvalidRequest."""
    try:
        yield
    except OSError as error:
        raise InvalidRequest(f"{name} cannot be used: {error.strerror or error}") from None
