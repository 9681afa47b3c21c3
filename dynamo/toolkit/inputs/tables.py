"""Read delimited text and spreadsheets. Expected column names locate the header and separator.

That works even below a title. CSV cells stay text, or the postal code `01234` would become a
number.
"""

import csv
import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from operator import itemgetter
from typing import Any

from dynamo.toolkit.inputs.errors import BadRecord, InputError, warn
from dynamo.toolkit.inputs.sizes import (
    COLUMNS_MAX,
    DELIMITERS,
    TOO_MANY_COLUMNS,
    GapMeter,
    TextMeter,
    count_delimiters,
)
from dynamo.toolkit.inputs.source import RECORD_CHARS_MAX, Source
from dynamo.toolkit.inputs.workbooks import read_sheets

NumberedRow = tuple[int, list[Any]]
"""A line number and its cells: text from CSV, typed values from a spreadsheet."""

_HEADER_SEARCH_LINES = 50
_HEADER_SEARCH_CHARS = 2 << 20


class MissingColumns(InputError):
    """No row near the top of the file has the expected column names."""


class _BadRow(list[Any]):
    def __init__(self, error: InputError) -> None:
        self.error = error


@dataclass(frozen=True)
class InputTable:
    """A header and the rows below it, each with as many cells as there are columns."""

    name: str
    columns: list[str]
    rows: Iterator[NumberedRow]
    separator: str = ""

    def has(self, names: Iterable[str]) -> bool:
        """Return whether all these columns exist."""
        return _contains(self.columns, names)

    def select(self, names: Sequence[str]) -> Iterator[NumberedRow]:
        """Yield the cells of these columns, in this order. Raises InputError."""
        folded = [fold_name(column) for column in self.columns]
        for name in names:
            if folded.count(fold_name(name)) != 1:
                raise InputError(self.name, None, f"expected exactly one column named {name}")
        indexes = [folded.index(fold_name(name)) for name in names]
        for line, cells in self.rows:
            yield line, [cells[index] for index in indexes]

    def records(self) -> Iterator[tuple[int, dict[str, Any]]]:
        """Yield rows by column name. A value in an unnamed column is kept as `column_N`."""
        names = [name or f"column_{number}" for number, name in enumerate(self.columns, 1)]
        if len(set(names)) < len(names):
            ((repeated, _),) = Counter(names).most_common(1)
            raise InputError(self.name, None, f"two columns are named {repeated!r}; rename one")
        unnamed = [name for name, title in zip(names, self.columns, strict=True) if not title]
        for line, cells in self.rows:
            if isinstance(cells, _BadRow):
                yield line, BadRecord(cells.error)
                continue
            record = dict(zip(names, cells, strict=True))
            for name in unnamed:
                if not _is_filled(record[name]):
                    del record[name]
            yield line, record


def fold_name(name: str) -> str:
    """Normalize a field name so that `Invoice No`, `invoice_no` and `InvoiceNo` are equal."""
    return re.sub(r"(?<=.)[\s_.-]+", "", unicodedata.normalize("NFKC", name).strip()).casefold()


def read_table(source: Source, *headers: Sequence[str], lossy: bool = False) -> InputTable:
    """Find the table that has all columns of one of the `headers`. Raises InputError.

    Title rows, blank rows, comments and repeated headers are skipped. `lossy` also accepts rows of
    the wrong length and stray quotes.
    """
    if source.format == "xlsx":
        return _read_workbook(source, headers)
    lines = source.lines()
    top = _take_top(lines, len, _HEADER_SEARCH_CHARS)
    candidates = []
    for separator in DELIMITERS:
        rows = [_split(line, separator) for line in top]
        if (index := _find_header(rows, headers)) is not None:
            candidates.append((rows, index, separator))
    if not candidates:
        first = next(filter(str.strip, top), "")
        if count_delimiters(first) >= COLUMNS_MAX:
            raise InputError(source.name, top.index(first) + 1, TOO_MANY_COLUMNS)
        raise _missing_columns(source, headers, first)
    rows, index, separator = max(candidates, key=lambda each: len(each[0][each[1]]))
    _report_titles(source.name, rows[:index])
    is_spaced = top[index].count(f"{separator} ") == top[index].count(separator) > 0
    dialect = {"delimiter": separator, "skipinitialspace": is_spaced, "strict": not lossy}
    numbered = _parse_rows(source, chain(top[index:], lines), index + 1, **dialect)
    return _build_table(source, numbered, separator, lossy)


def read_rows(source: Source, separator: str) -> Iterator[NumberedRow]:
    """Return the rows of RFC 4180 text, skipping only empty lines. Raises InputError."""
    rows = _parse_rows(source, source.lines(), 1, delimiter=separator, strict=True)
    return filter(itemgetter(1), rows)


def _read_workbook(source: Source, headers: Sequence[Sequence[str]]) -> InputTable:
    first_row = ""
    sheets = read_sheets(source)
    for title, rows in sheets.items():
        top = _take_top(rows, len, COLUMNS_MAX)
        if (index := _find_header(top, headers)) is not None:
            if len(sheets) > 1:
                warn(source.name, f"reading only the sheet {title!r}")
            _report_titles(source.name, top[:index])
            numbered = enumerate(chain(top[index:], rows), index + 1)
            return _build_table(source, numbered, separator="", lossy=False)
        first_row = first_row or ",".join(map(str, next(filter(any, top), [])))
    raise _missing_columns(source, headers, first_row)


def _take_top[T](rows: Iterator[T], measure: Callable[[T], int], size_max: int) -> list[T]:
    """Return the rows in which to look for the header; fewer if they are large."""
    top: list[T] = []
    for row in islice(rows, _HEADER_SEARCH_LINES):
        top.append(row)
        if (size_max := size_max - measure(row)) < 0:
            break
    return top


def _split(line: str, separator: str) -> list[str]:
    """Return the cells of a line that may be the header."""
    reader = _open_csv([line[:_HEADER_SEARCH_CHARS]], delimiter=separator, skipinitialspace=True)
    cells: list[str] = next(reader, [])
    return cells if len(cells) <= COLUMNS_MAX else []


def _find_header(rows: list[list[Any]], headers: Sequence[Sequence[str]]) -> int | None:
    """Return the index of the widest row with the expected names; a title may have one too."""
    matches = []
    for index, row in enumerate(rows):
        # One matching word below an equally full row is more likely data than a header.
        follows_data = index > 0 and _count_filled(rows[index - 1]) >= max(_count_filled(row), 2)
        if any(_contains(row, names) for names in headers if len(names) > 1 or not follows_data):
            matches.append(index)
    return max(matches, key=lambda index: len(rows[index]), default=None)


def _report_titles(name: str, rows: list[list[Any]]) -> None:
    if any(map(_count_filled, rows)):
        warn(name, f"the header is on line {len(rows) + 1}; ignoring the lines above it")


def _parse_rows(
    source: Source, lines: Iterator[str], number: int, **dialect: Any
) -> Iterator[NumberedRow]:
    """Yield each row with its first line, counting from `number`."""

    def feed() -> Iterator[str]:
        """Quotes let a row span lines, so `Source.lines` has not checked its whole size."""
        row = TextMeter()
        for at, line in enumerate(lines, first):
            if at == number:
                start = line
            else:
                row = TextMeter() if start else row
                row.add(start + line)
                start = ""
                source.check_row(row, number)
            yield line

    first = number
    reader = _open_csv(feed(), **dialect)
    try:
        for cells in reader:
            yield number, cells
            number = first + reader.line_num
    except csv.Error as error:
        raise InputError(source.name, number, f"invalid CSV: {error}; check the quotes") from error


def _open_csv(lines: Iterable[str], **dialect: Any) -> Any:
    csv.field_size_limit(max(csv.field_size_limit(), RECORD_CHARS_MAX))
    return csv.reader(lines, **dialect)


def _build_table(
    source: Source, rows: Iterator[NumberedRow], separator: str, lossy: bool
) -> InputTable:
    _, header = next(rows)
    name, width = source.name, len(header)
    # Spreadsheets omit empty cells at the end of a row; in text, a short row is truncated.
    required = _used_width(header) if separator else 0
    # Where files from Excel were concatenated, each later header keeps its byte order mark.
    repeats = [header, [f"\ufeff{header[0]}", *header[1:]]] if width > 1 else []

    def data_rows() -> Iterator[NumberedRow]:
        gap = GapMeter(name)
        for line, cells in rows:
            text = "".join(cells) if separator else ""
            if (
                (not text.strip() if separator else _is_blank(cells))
                or cells in repeats
                or (len(cells) < required and cells[0].startswith("# "))
            ):
                gap.skip(len(cells) + len(text), line)
                continue
            gap.reset()
            if len(cells) != width:
                if not lossy and (len(cells) < required or _used_width(cells) > width):
                    error = InputError(
                        name,
                        line,
                        f"{len(cells)} fields, but the header has {width}; "
                        "check the delimiters and quotes",
                    )
                    if not source.marks_bad_records:
                        raise error
                    yield line, _BadRow(error)
                    continue
                cells = (cells + [""] * width)[:width]
            yield line, cells

    return InputTable(name, [str(cell).strip() for cell in header], data_rows(), separator)


def _missing_columns(source: Source, headers: Sequence[Sequence[str]], first: str) -> InputError:
    expected = " or ".join(",".join(names) for names in headers)
    found = f"the file starts with {first.strip()[:200]!r}" if first else "the file is empty"
    return MissingColumns(source.name, None, f"expected a header with {expected}, but {found}")


def _contains(row: Iterable[Any], names: Iterable[str]) -> bool:
    return {fold_name(str(cell)[:200]) for cell in row}.issuperset(map(fold_name, names))


def _is_filled(cell: Any) -> bool:
    return not isinstance(cell, str) or bool(cell.strip())


def _is_blank(row: list[Any]) -> bool:
    return row.count("") == len(row) or not any(map(_is_filled, row))


def _count_filled(row: list[Any]) -> int:
    return sum(map(_is_filled, row))


def _used_width(row: list[Any]) -> int:
    return max((number for number, cell in enumerate(row, 1) if _is_filled(cell)), default=0)
