"""The Online Retail data: every line of a British shop's invoices from one year.

Source: Daqing Chen, "Online Retail", UCI Machine Learning Repository, 2015, data set 352
(CC BY 4.0). A file of it is CSV or XLSX with the columns below; the repository holds its first
20,000 lines, `dynamo-bench data` fetches all 541,909.
"""

import csv
import gzip
import hashlib
import itertools
import operator
import re
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from functools import lru_cache
from io import BufferedIOBase
from pathlib import Path
from typing import NamedTuple

from dynamo.toolkit.inputs.dates import AmbiguousDate, detect_day_first, parse_datetime
from dynamo.toolkit.inputs.errors import InputError, warn
from dynamo.toolkit.inputs.numbers import parse_decimal, parse_integer
from dynamo.toolkit.inputs.source import open_source
from dynamo.toolkit.inputs.tables import read_table
from dynamo.toolkit.inputs.totals import find_total_label

Row = tuple[str, ...]
"""The fields of one invoice line in the sample's notation, in the header's order."""

HEADER: Row = (
    "InvoiceNo",
    "StockCode",
    "Description",
    "Quantity",
    "InvoiceDate",
    "UnitPrice",
    "CustomerID",
    "Country",
)
SAMPLE = Path(__file__).parents[2] / "data" / "online_retail_20000.csv.gz"

_PERIOD = (datetime(2010, 12, 1), datetime(2011, 12, 10))
"""The time that the published data set covers."""
_DATE_COLUMN = HEADER.index("InvoiceDate")
_CACHED_CELLS = 4096
_NO_CUSTOMER = ("", "na", "n/a", "#n/a", "nan", "null", "none")


class BadRetailFile(Exception):
    """The file is not valid Online Retail data."""


class Invoice(NamedTuple):
    """One cart: its key, and its rows in the file's order."""

    number: str
    rows: list[Row]


def read_rows(path: Path, lines: int | None = None) -> Iterator[Row]:
    """Yield at most `lines` rows, with dates and numbers normalized. Raises BadRetailFile."""
    try:
        with open_source(path) as source:
            table = read_table(source, HEADER)
            parsers = _build_parsers(path, table.separator)
            for line, cells in itertools.islice(table.select(HEADER), lines):
                if not cells[_DATE_COLUMN] and find_total_label(cells):
                    continue  # without a date, it cannot be an invoice line
                try:
                    yield tuple(map(operator.call, parsers, cells, strict=False))
                except InputError:
                    raise
                except (OverflowError, ValueError) as error:
                    raise InputError(source.name, line, str(error)) from error
    except InputError as error:
        raise BadRetailFile(str(error)) from error


def _build_parsers(path: Path, separator: str) -> list[Callable[[object], str]]:
    """Return one parser per column. Cells repeat often, so results are cached and shared."""
    modified_ns = path.stat().st_mtime_ns

    def parse_date(cell: object) -> str:
        try:
            moment = parse_datetime(cell)
        except AmbiguousDate:
            moment = parse_datetime(cell, _detect_day_first(path, modified_ns))
        return moment.isoformat(" ", "seconds")

    def parse_customer(cell: object) -> str:
        text = _format_as_float(cell).strip()
        return "" if text.lower() in _NO_CUSTOMER else re.sub(r"[.,]0{1,2}$", ".0", text)

    parsers: dict[str, Callable[[object], str]] = {
        "Description": str,
        "Quantity": lambda cell: str(parse_integer(cell, separator)),
        "InvoiceDate": parse_date,
        "UnitPrice": lambda cell: str(parse_decimal(_format_as_float(cell), separator)),
        "CustomerID": parse_customer,
    }
    cached = lru_cache(_CACHED_CELLS, typed=True)
    return [cached(parsers.get(name, lambda cell: str(cell).strip())) for name in HEADER]


def _format_as_float(cell: object) -> str:
    """The sample writes a spreadsheet's prices and customer ids as floats."""
    return str(float(cell) if isinstance(cell, int) else cell)


@lru_cache(maxsize=1)  # commands read a file several times; scan and warn only once
def _detect_day_first(path: Path, modified_ns: int) -> bool | None:
    """Decide the date order by all of the file's dates, or else by the data set's period."""
    if not path.is_file():
        return None  # a pipe cannot be read twice
    with open_source(path) as source:
        rows = read_table(source, HEADER).select(["InvoiceDate"])
        dates = dict.fromkeys(cells[0] for _, cells in rows)
    if (day_first := detect_day_first(dates)) is not None:
        return day_first
    fitting = [order for order in (True, False) if _fit_period(dates, order)]
    if len(fitting) != 1:
        return None
    order = "day/month/year" if fitting[0] else "month/day/year"
    warn(str(path), f"reading dates as {order}, which fits the period of the Online Retail data")
    return fitting[0]


def _fit_period(dates: Iterable[object], day_first: bool) -> bool:
    start, end = _PERIOD
    try:
        return all(start <= parse_datetime(cell, day_first) < end for cell in dates)
    except ValueError:
        return False


def write_rows(path: Path, rows: Iterable[Row]) -> None:
    """Write a gzipped CSV file; equal rows produce identical bytes."""
    with (
        path.open("wb") as raw,
        gzip.GzipFile(filename="", mode="wb", fileobj=raw, mtime=0) as zipped,
    ):
        lines = csv.writer(_Encoder(zipped))
        lines.writerow(HEADER)
        lines.writerows(rows)


def group_invoices(rows: Iterable[Row]) -> list[Invoice]:
    """Group rows by invoice, in file order. An invoice's rows need not be adjacent."""
    grouped: dict[str, list[Row]] = {}
    for row in rows:
        grouped.setdefault(row[0], []).append(row)
    return [Invoice(number, lines) for number, lines in grouped.items()]


def rows_digest(rows: Iterable[Row]) -> tuple[int, str]:
    """Return the row count and a SHA-256 that ignores quoting and compression."""
    count, digest = 0, hashlib.sha256()
    for row in rows:
        count += 1
        digest.update("\x1f".join(row).encode() + b"\x1e")
    return count, digest.hexdigest()


class _Encoder:
    """Adapts a binary file for `csv.writer`."""

    def __init__(self, file: BufferedIOBase) -> None:
        self._file = file

    def write(self, text: str) -> int:
        return self._file.write(text.encode())
