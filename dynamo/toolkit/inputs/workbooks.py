"""Read XLSX workbooks with openpyxl, an optional dependency."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Any

from dynamo.toolkit.inputs.compression import join_pieces, read_pieces
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.sizes import TOO_MANY_ELEMENTS
from dynamo.toolkit.inputs.source import Source
from dynamo.toolkit.process.extras import format_install_line

ROW_TAGS_MAX = 1 << 17
"""XML tags in a row: eight for each of a spreadsheet's 16,384 columns. The same applies to a shared
string, and to all that is neither, such as styles."""
STRINGS_BYTES_MAX = 200 << 20
"""The estimated memory of the shared strings, which openpyxl reads before the first row."""
TAGS_PER_BYTE_MAX = 16
"""For each byte of the file, beyond twice ROW_TAGS_MAX. Spreadsheets write about one. This also
bounds the decompressed size, because long text counts as tags."""

_BOUNDARY = re.compile(rb"<(?:\w{1,20}:)?(row|si)[\s>/]")
_TAG_BYTES, _STRING_BYTES = 128, 160
"""What counts as one tag if the XML is longer; the memory of a shared string beside its text."""


def read_sheets(source: Source) -> dict[str, Iterator[list[Any]]]:
    """Return the rows of each sheet by its title. Empty cells are "". Raises InputError."""
    try:
        from openpyxl.reader.excel import ExcelReader
    except ModuleNotFoundError:
        problem = f"reading XLSX needs openpyxl; {format_install_line('xlsx')}"
        raise InputError(source.name, None, problem) from None
    with _translate_errors(source):
        reader: Any = ExcelReader(source.stream, read_only=True, data_only=True, keep_links=False)
        reader.archive = _MeteredArchive(reader.archive, source)
        reader.read()
    return {sheet.title: _read_rows(source, sheet) for sheet in reader.wb.worksheets}


class _MeteredArchive:
    """Gives openpyxl the workbook's parts, and refuses XML that it would hold as a huge tree."""

    def __init__(self, archive: Any, source: Source) -> None:
        self._archive = archive
        self.filename = source.name
        self.namelist = archive.namelist
        self._tags_left = 2 * ROW_TAGS_MAX + TAGS_PER_BYTE_MAX * source.file_bytes

    def open(self, part: str, mode: str = "r") -> IO[bytes]:
        return join_pieces(self._measure(part, is_streamed=True))

    def read(self, part: str) -> bytes:
        return b"".join(self._measure(part, is_streamed=False))

    def _measure(self, part: str, is_streamed: bool) -> Iterator[bytes]:
        tree_tags, strings_bytes, text_bytes, tail = 0, 0, 0, b""
        for piece in read_pieces(self._archive.open(part)):
            text = piece.replace(b"\0", b"")  # for UTF-16
            tags = max(text.count(b"<"), text.count(b"=") // 8, len(piece) // _TAG_BYTES)
            starts = _BOUNDARY.findall(text) if is_streamed else []
            tree_tags = 0 if starts else tree_tags + tags
            text_bytes = 0 if b"<" in text else text_bytes + len(piece)
            if strings_bytes or b"si" in starts:
                strings_bytes += len(piece) + _STRING_BYTES * len(starts)
            self._tags_left -= tags
            is_huge = tree_tags > ROW_TAGS_MAX or text_bytes > 8 * ROW_TAGS_MAX
            if is_huge and is_streamed:
                raise InputError(self.filename, None, f"in {part}, {TOO_MANY_ELEMENTS}")
            if is_huge or self._tags_left < 0 or strings_bytes > STRINGS_BYTES_MAX:
                problem = f"{part} is too large once it is decompressed; save the sheet as CSV"
                raise InputError(self.filename, None, problem)
            if b"<!ENTITY" in tail + text:
                raise InputError(self.filename, None, f"{part} declares entities; save it again")
            tail = text[-8:]
            yield piece


def _read_rows(source: Source, sheet: Any) -> Iterator[list[Any]]:
    with _translate_errors(source):
        sheet.reset_dimensions()  # some writers declare too small a size, which would drop rows
        for row in sheet.iter_rows(values_only=True):
            is_empty = row.count(None) == len(row)
            yield [""] * len(row) if is_empty else ["" if cell is None else cell for cell in row]


@contextmanager
def _translate_errors(source: Source) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # openpyxl raises many types, and wraps those of the archive
        for cause in (error, error.__cause__):
            if isinstance(cause, InputError):
                raise cause from None
        raise InputError(
            source.name, None, f"not a valid XLSX workbook: {error}; save it again, or as CSV"
        ) from error
