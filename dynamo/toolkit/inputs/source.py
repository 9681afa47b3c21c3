"""Open a file or stream, and detect its format and encoding.

The content decides the format, because the first release wrote JSON Lines under any extension.
"""

import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Literal

from dynamo.toolkit.inputs.compression import unpack
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.sizes import (
    SKIPPED_LINES_MAX,
    TOO_MANY_ELEMENTS,
    GapMeter,
    TextMeter,
    is_dense_row,
)
from dynamo.toolkit.inputs.text import decode_lines, detect_encoding

RECORD_CHARS_MAX = 64 << 20
"""The longest line, JSON record or whole document that is held in memory."""
ROW_CHARS_MAX = 48 << 20
"""Of delimited text, whose parser takes six bytes for each."""
ION_UNSUPPORTED = "Amazon Ion is not supported; export the table as DynamoDB JSON"

PIECE_CHARS = 1 << 17
"""A long line is read in parts, so that it can be refused before it is in memory."""

_JSON_START = re.compile(r'(?:[\s\ufeff]|(?:#|//).*\n)*(?:\{|\[\s*(?:[]\[{"\d]|\Z)|\Z)')
_ION_START = re.compile(rb"\s*\$ion_1_0|\xe0\x01\x00\xea")
_SQLITE_REMEDY = "export a table with `sqlite3 -json DATABASE 'SELECT * FROM name'`"
_REDIS_REMEDY = 'export its keys as lines of {"key": ..., "value": ...}'
_UNSUPPORTED = {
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
    """Decompressed input, to be read once. The stream is seekable for Parquet and XLSX."""

    name: str
    format: Literal["json", "text", "ion", "parquet", "xlsx"]
    stream: IO[bytes]
    encoding: str | None = None
    chars_max: int | None = None
    """Lowers RECORD_CHARS_MAX."""
    marks_bad_records: bool = False
    """Whether a record with a known end yields a `BadRecord` instead of raising its error."""
    packed_bytes: int = 0
    """See `Unpacked`."""
    folder_columns: Mapping[str, object] = field(default_factory=dict)
    """What the `name=value` folders around a Parquet file add to each of its rows."""

    def pieces(self, *, lossy: bool = False) -> Iterator[str]:
        """Yield lines with their endings, splitting those that exceed PIECE_CHARS."""
        if self.format == "ion":
            raise InputError(self.name, None, ION_UNSUPPORTED)
        if self.format in ("parquet", "xlsx"):
            raise InputError(
                self.name,
                None,
                f"expected text, found {self.format} data; convert it to text first",
            )
        limit = min(PIECE_CHARS, self.chars_max or RECORD_CHARS_MAX)
        return decode_lines(self.stream, self.name, self.encoding, limit, lossy)

    def lines(self, *, lossy: bool = False) -> Iterator[str]:
        """Yield whole lines with their endings. `lossy` replaces undecodable bytes."""
        number, row = 1, TextMeter()
        parts: list[str] = []
        gap = GapMeter(self.name)
        for piece in self.pieces(lossy=lossy):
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
        if is_dense_row(row.chars, row.delimiters):
            raise InputError(self.name, line, TOO_MANY_ELEMENTS)

    def check_length(self, chars: int, line: int | None, limit: int = sys.maxsize) -> None:
        """Raise InputError if a record of this length is too long to hold in memory."""
        if chars > (limit := min(limit, self.chars_max or RECORD_CHARS_MAX)):
            problem = f"longer than {limit:,} characters; check the file's format"
            raise InputError(self.name, line, problem)


@contextmanager
def open_source(
    file: Path | IO[bytes], encoding: str | None = None, name: str = "standard input"
) -> Iterator[Source]:
    """Open a path, or wrap a stream with this name. The encoding is detected unless one is given.

    Raises InputError for bad content, also while reading, and OSError for a bad path.
    """
    name = str(file) if isinstance(file, Path) else name
    with ExitStack() as stack:
        stream = stack.enter_context(file.open("rb")) if isinstance(file, Path) else file
        kind, head, stream, packed_bytes = unpack(stream, name, stack)
        if kind == "plain":
            yield _build_text_source(head, stream, name, encoding)
        else:
            yield Source(name, kind, stream, packed_bytes=packed_bytes)


def read_text(file: Path) -> str:
    """Return the whole text of a small file. Raises InputError or OSError."""
    pieces, text = [], TextMeter()
    with open_source(file) as source:
        for piece in source.pieces():
            pieces.append(piece)
            text.add(piece)
            source.check_length(text.chars, None)
            if len(pieces) > SKIPPED_LINES_MAX:
                problem = f"longer than {SKIPPED_LINES_MAX:,} lines; check the file's format"
                raise InputError(source.name, None, problem)
    return "".join(pieces)


def _build_text_source(head: bytes, stream: IO[bytes], name: str, encoding: str | None) -> Source:
    if _ION_START.match(head):
        return Source(name, "ion", stream)
    for signature, problem in _UNSUPPORTED.items():
        if re.match(signature, head):
            raise InputError(name, None, problem)
    encoding = encoding or detect_encoding(head)
    try:
        start = (head or b" ").decode(encoding or "utf-8", "replace")
    except LookupError, UnicodeError:
        raise InputError(name, None, f"unknown encoding {encoding!r}; try utf-8") from None
    return Source(name, "json" if _JSON_START.match(start) else "text", stream, encoding)
