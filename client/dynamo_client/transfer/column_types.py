"""Convert the cells of CSV and XLSX columns to the types that `--type` declares."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.toolkit.inputs.dates import AmbiguousDate, detect_day_first, parse_zoned_datetime
from dynamo.toolkit.inputs.errors import BadRecord, InputError
from dynamo.toolkit.inputs.numbers import parse_marked_decimal
from dynamo.toolkit.inputs.records import Record, find_field, list_fields
from dynamo.toolkit.inputs.tables import InputTable

_MARKS = {"point": ".", "comma": ","}
_DAY_FIRST = {"dmy": True, "mdy": False}
_BOOLEANS = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}


def parse_type_options(options: Iterable[str]) -> dict[str, str]:
    """Return the types by column, from words such as `price=decimal`. Raises InvalidRequest."""
    types: dict[str, str] = {}
    for option in options:
        column, _, declared = option.rpartition("=")
        if not column:
            raise InvalidRequest(f"--type needs COLUMN=TYPE, as in price=decimal, not {option!r}")
        if types.setdefault(column, declared) != declared:
            raise InvalidRequest(f"--type gives `{column}` two types; remove one")
    return types


def convert_records(table: InputTable, types: Mapping[str, str]) -> Iterator[tuple[int, Record]]:
    """Yield the table's records. One with a cell of another type becomes a `BadRecord`.

    Raises InvalidRequest for an unknown column or type.
    """
    parsers: dict[str, Callable[[Any], object]] = {}
    for name, declared in types.items():
        if (spelling := find_field(dict.fromkeys(table.columns), name)) is None:
            problem = f"{table.name} has no column `{name}` for --type"
            raise InvalidRequest(f"{problem}; its columns are {list_fields(table.columns)}")
        parsers[spelling] = _choose_parser(declared, table.separator)
    for line, record in table.records():
        try:
            for column, parse in parsers.items():
                if column in record:
                    record[column] = parse(record[column]) if str(record[column]).strip() else None
        except ValueError as error:
            record = BadRecord(InputError(table.name, line, f"`{column}`: {error}"))
        except ModuleNotFoundError:
            problem = f"reading the date {record[column]!r} needs `pip install python-dateutil`"
            raise InputError(table.name, line, f"{problem}; or write YYYY-MM-DD") from None
        yield line, record


def _choose_parser(declared: str, separator: str) -> Callable[[Any], object]:
    kind, _, notation = declared.strip().lower().partition(":")
    if kind in ("int", "float", "decimal") and notation in ("", *_MARKS):
        return partial(_parse_number, kind, _MARKS.get(notation), separator)
    if kind in ("date", "datetime") and notation in ("", *_DAY_FIRST):
        return partial(_parse_time, kind, _DAY_FIRST.get(notation))
    if kind in ("bool", "text") and not notation:
        return _parse_boolean if kind == "bool" else str
    raise InvalidRequest(
        f"unknown type {declared!r}; use text, bool, int, float, decimal, date or datetime. "
        "Numbers may add :point or :comma, and dates :dmy or :mdy"
    )


def _parse_number(kind: str, mark: str | None, separator: str, cell: Any) -> int | float | Decimal:
    """`1.234` and `1,234` need a declared mark, unless they have the one that the file implies."""
    if not isinstance(cell, str):
        mark = "."  # a spreadsheet's number, which has no notation
    elif mark is None and kind != "int" and (usual := "," if separator == ";" else ".") in cell:
        mark = usual
    if (number := parse_marked_decimal(cell, mark)) is None:
        remedy = f"name its decimal mark with the type {kind}:point or {kind}:comma"
        raise ValueError(f"{cell!r} is ambiguous; {remedy}")
    if kind != "int":
        return float(number) if kind == "float" else number
    if number != number.to_integral_value():
        raise ValueError(f"{cell!r} is not a whole number")
    return int(number)


def _parse_time(kind: str, day_first: bool | None, cell: Any) -> date | datetime:
    try:
        order = detect_day_first([cell]) if day_first is None else day_first
        moment = parse_zoned_datetime(cell, order)
    except AmbiguousDate:
        remedy = f"give it the type {kind}:dmy or {kind}:mdy"
        raise ValueError(f"{cell!r} may start with the day or the month; {remedy}") from None
    if kind == "date" and moment.time() != time():
        raise ValueError(f"{cell!r} has a time of day; give it the type datetime")
    return moment.date() if kind == "date" else moment


def _parse_boolean(cell: Any) -> bool:
    if (value := _BOOLEANS.get(str(cell).strip().lower())) is None:
        raise ValueError(f"{cell!r:.100} is not a boolean; write {', '.join(_BOOLEANS)}")
    return value
