"""Read purchases from a file of invoice lines, such as the UCI Online Retail data set."""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache, partial
from pathlib import Path
from typing import NamedTuple

from dynamo.toolkit.inputs.dates import detect_day_first, parse_datetime
from dynamo.toolkit.inputs.errors import InputError, warn
from dynamo.toolkit.inputs.numbers import parse_integer
from dynamo.toolkit.inputs.source import open_source
from dynamo.toolkit.inputs.tables import InputTable, read_table
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.purchases import Purchase

BASKETS_MAX = 1_000_000
"""Further baskets are ignored. Raising it costs about 2 KB per basket of 20 products."""
CANCELLED = "C"
"""Invoice number prefix that marks a cancellation."""
DATE, QUANTITY = "InvoiceDate", "Quantity"

_KEYS = ("InvoiceNo", "StockCode")
_OPTIONAL = (DATE, QUANTITY, "CustomerID", "Description")
_NO_CUSTOMER = ("na", "n/a", "#n/a", "nan", "null", "none")
_CACHED_CELLS = 10_000


class Invoices(NamedTuple):
    purchases: list[Purchase]
    names: list[dict[str, str]]
    """Each purchase's product descriptions."""


class _Invoice(NamedTuple):
    line: int
    date: object
    customer: str
    units: Counter[str]
    names: dict[str, str]


def read_invoices(file: Path, required: Sequence[str] = (), encoding: str = "utf-8") -> Invoices:
    """Read all invoices but cancellations. Raises InvalidArgument or OSError.

    Optional columns may be missing or damaged unless they are `required`.
    """
    try:
        with open_source(file, encoding) as source:
            table = read_table(source, (*_KEYS, *required), lossy=True)
            invoices = _group_lines(table, QUANTITY in required)
            times = _parse_dates(table.name, invoices, DATE in required)
    except InputError as error:
        raise InvalidArgument("FILE", str(error)) from error
    purchases = [
        Purchase(each.units, each.customer, at_ms)
        for each, at_ms in zip(invoices, times, strict=True)
    ]
    return Invoices(purchases, [each.names for each in invoices])


def to_unix_ms(moment: datetime) -> int:
    """Convert a naive time in UTC."""
    return int(moment.replace(tzinfo=UTC).timestamp() * 1000)


def _group_lines(table: InputTable, needs_units: bool) -> list[_Invoice]:
    present = [name for name in _OPTIONAL if table.has([name])]
    invoices: dict[str, _Invoice] = {}
    cached = lru_cache(_CACHED_CELLS)
    parse_id: Callable[[object], str] = cached(_parse_id)
    parse_units: Callable[[object], int] = cached(partial(parse_integer, separator=table.separator))
    for line, (number, code, *cells) in table.select([*_KEYS, *present]):
        number, id, row = (
            str(number).strip(),
            parse_id(code),
            dict(zip(present, cells, strict=True)),
        )
        if not (number and id) or number.startswith(CANCELLED):
            continue
        if number not in invoices:
            if len(invoices) == BASKETS_MAX:
                continue
            customer = _parse_customer(row.get("CustomerID", ""))
            invoices[number] = _Invoice(line, row.get(DATE, ""), customer, Counter(), {})
        try:
            units = max(parse_units(row.get(QUANTITY, 1)), 0)
        except ValueError as error:
            if needs_units:
                raise InputError(table.name, line, f"{QUANTITY}: {error}") from error
            units = 1
        invoices[number].units[id] += units
        if units and (name := str(row.get("Description", ""))):
            invoices[number].names[id] = name
    return list(invoices.values())


def _parse_dates(name: str, invoices: Iterable[_Invoice], is_required: bool) -> list[int]:
    day_first, times, problem = detect_day_first([each.date for each in invoices]), [], ""
    for each in invoices:
        try:
            times.append(to_unix_ms(parse_datetime(each.date, day_first)))
        except ValueError as error:
            if is_required:
                raise InputError(name, each.line, f"{DATE}: {error}") from error
            times.append(0)
            problem = problem or (f"line {each.line}: {error}" if each.date else "")
    if problem:
        warn(name, f"top sellers ignore unreadable dates, first in {problem}")
    return times


def _parse_id(cell: object) -> str:
    """Return an empty string for a cell that is not a valid id."""
    with suppress(InvalidArgument):
        check_id("", id := str(cell).strip())
        return id
    return ""


def _parse_customer(cell: object) -> str:
    """Spreadsheets write the id 17850 as 17850.0."""
    text = re.sub(r"^(\d+)[.,]0+$", r"\1", str(cell).strip())
    return "" if text.lower() in _NO_CUSTOMER else _parse_id(text)
