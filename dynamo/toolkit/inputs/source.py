"""Open a file or stream, decompress it, and detect its format.

The content decides the format, because the first release wrote JSON Lines under any extension.
"""

import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO, Literal

from dynamo.toolkit.inputs import compression
from dynamo.toolkit.inputs.errors import InputError, TooLarge
from dynamo.toolkit.inputs.sizes import TOO_MANY_ELEMENTS, GapMeter, TextMeter
from dynamo.toolkit.inputs.text import decode_lines

RECORD_CHARS_MAX = 64 << 20
"""The longest line, JSON record or whole document that is held in memory."""
ROW_CHARS_MAX = 48 << 20
"""Of delimited text, whose parser takes six bytes for each."""
ION_UNSUPPORTED = "Amazon Ion is not supported; export the table as DynamoDB JSON"

PIECE_CHARS = 1 << 17
"""A long line is read in parts, so that it can be refused before it is in memory."""

type Format = Literal["json", "text", "ion", "parquet", "xlsx"]

_HEAD_BYTES = 4096
_DESCRIPTOR = re.compile(r"/dev/(?:stdin|fd/)|/proc/")
_PARQUET_START = b"PAR1\x15"
_JSON_START = re.compile(r'(?:[\s\ufeff]|(?:#|//).*\n)*(?:\{|\[\s*(?:[]\[{"\d]|\Z)|\Z)')
_ION_START = re.compile(rb"\s*\$ion_1_0|\xe0\x01\x00\xea")
_SQLITE_REMEDY = "export a table with `sqlite3 -json DATABASE 'SELECT * FROM name'`"
_REDIS_REMEDY = 'export its keys as lines of {"key": ..., "value": ...}'
_UNSUPPORTED = {
    rb"\xfd7zXZ|BZh\d1AY&SY|7z\xbc\xaf": "xz, bzip2 and 7z are not supported; use gzip",
    rb"\xd0\xcf\x11\xe0": ".xls and encrypted workbooks are not supported; save as .xlsx or CSV",
    rb"(?s).{257}ustar(?:\x0000|  \0)": "tar is not supported; unpack the archive first",
    rb"SQLite format 3\0": f"it is a SQLite database; {_SQLITE_REMEDY}",
    rb"PRAGMA foreign_keys=OFF;\s+BEGIN": f"it is a SQLite dump; {_SQLITE_REMEDY}",
    rb"(?:REDIS\d{4}|VALKEY\d{3})[\xf0-\xff]": f"it is a Redis dump (RDB); {_REDIS_REMEDY}",
    rb"\*\d+\r\n\$\d+\r\n": f"it is a Redis append-only file; {_REDIS_REMEDY}",
    rb"PGDMP\x01|--\s+-- PostgreSQL database": "it is a PostgreSQL dump; export a table as CSV",
    rb"-- (?:MySQL|MariaDB) dump": "it is a MySQL dump; export a table as CSV",
    rb"(?s).{3}\0[\x01-\x12]_id\0|\x6d\xe2\x99\x81": "it is a MongoDB dump; use mongoexport",
}


@dataclass(frozen=True)
class Source:
    """Decompressed input, to be read once. The stream of Parquet or XLSX is a named file."""

    name: str
    format: Format
    stream: IO[bytes]
    encoding: str | None = None
    """The command's `--encoding`, or None if it has no such option."""
    chars_max: int | None = None
    """Lowers RECORD_CHARS_MAX."""
    marks_bad_records: bool = False
    """Whether a record with a known end yields a `BadRecord` instead of raising its error."""
    file_bytes: int = 0
    """The size of a Parquet or XLSX file, or of the compressed file that held it."""

    def pieces(self) -> Iterator[str]:
        """Yield lines with their endings, splitting those that exceed PIECE_CHARS."""
        if self.format == "ion":
            raise InputError(self.name, None, ION_UNSUPPORTED)
        if self.format in ("parquet", "xlsx"):
            problem = f"expected text, found {self.format} data; convert it to text first"
            raise InputError(self.name, None, problem)
        limit = min(PIECE_CHARS, self.chars_max or RECORD_CHARS_MAX)
        return decode_lines(self.stream, self.name, self.encoding, limit)

    def lines(self) -> Iterator[str]:
        """Yield whole lines with their endings."""
        number, row = 1, TextMeter()
        parts: list[str] = []
        gap = GapMeter(self.name)
        for piece in self.pieces():
            is_last = piece.endswith(("\n", "\r"))
            if parts or not is_last:
                parts.append(piece)
                row.add(piece)
                self.check_row(row, number)
                if not is_last:
                    continue
                piece, parts, row = "".join(parts), [], TextMeter()
            if piece.isspace():
                gap.skip(len(piece), number)
            else:
                gap.reset()
            yield piece
            number += 1
        if parts:
            yield "".join(parts)

    def check_row(self, row: TextMeter, line: int) -> None:
        """Raise InputError if a row of delimited text is too large to parse."""
        self.check_length(row.chars, line, ROW_CHARS_MAX)
        if row.is_dense:
            raise InputError(self.name, line, TOO_MANY_ELEMENTS)

    def check_length(self, chars: int, line: int | None, limit: int = sys.maxsize) -> None:
        """Raise TooLarge if a record of this length is too long to hold in memory."""
        if chars > (limit := min(limit, self.chars_max or RECORD_CHARS_MAX)):
            problem = f"longer than {limit:,} characters; check the file's format"
            raise TooLarge(self.name, line, problem)


@contextmanager
def open_source(
    file: Path | IO[bytes], encoding: str | None = None, name: str = "standard input"
) -> Iterator[Source]:
    """Open a path, or wrap a stream with this name. See `Source.encoding`.

    Raises InputError for bad content, also while reading, and OSError for a bad path.
    """
    name = str(file) if isinstance(file, Path) else name
    with ExitStack() as stack:
        stream = stack.enter_context(file.open("rb")) if isinstance(file, Path) else file
        head, stream = _peek(stream, stack)
        outer = stream
        form = _detect_format(head, stream, name, encoding)
        if form is None:
            content = compression.join_pieces(compression.expand(head, outer, name))
            head, stream = _peek(content, stack)
            form = _detect_format(head, stream, name, encoding)
        if form is None:
            raise InputError(name, None, "it is compressed twice; unpack it first")
        yield Source(name, form, stream, encoding, file_bytes=compression.measure_file(outer))


def _peek(stream: IO[bytes], stack: ExitStack) -> tuple[bytes, IO[bytes]]:
    """Return the first bytes, and a stream that starts with them: a file for Parquet and ZIP."""
    head = stream.read(_HEAD_BYTES)
    rest = compression.read_pieces(stream) if len(head) == _HEAD_BYTES else ()
    whole = compression.join_pieces(chain([head], rest))
    if not head.startswith((_PARQUET_START, compression.ZIP_START)):
        return head, whole
    path = getattr(stream, "name", None)
    # A name such as /dev/stdin means another file in the process that probes Parquet.
    if not (isinstance(path, str) and Path(path).is_file() and not _DESCRIPTOR.match(path)):
        copy = stack.enter_context(NamedTemporaryFile(delete_on_close=False))  # noqa: SIM115
        shutil.copyfileobj(whole, copy)
        stream = copy
    stream.seek(0)
    return head, stream


def _detect_format(head: bytes, file: IO[bytes], name: str, encoding: str | None) -> Format | None:
    """Return None for a compressed file."""
    if compression.is_compressed(head):
        return "xlsx" if compression.is_workbook(head, file, name) else None
    if head.startswith(_PARQUET_START):
        return "parquet"
    if _ION_START.match(head):
        return "ion"
    for signature, problem in _UNSUPPORTED.items():
        if re.match(signature, head):
            raise InputError(name, None, problem)
    try:
        start = head.decode(encoding or "utf-8", "ignore")  # it may end within a character
    except LookupError, UnicodeError:
        return "text"  # reading it reports the encoding
    return "json" if _JSON_START.match(start) else "text"
