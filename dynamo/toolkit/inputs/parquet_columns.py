"""Complete a Parquet file's rows with what its columns do not hold.

Folders hold the columns by which a data set is partitioned. pandas's metadata holds an index of
evenly spaced integers, the unit of a period, and which ends of an interval are closed
(https://pandas.pydata.org/docs/development/developer.html). pandas need not be installed.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime
from functools import cache, partial
from typing import Any

from dynamo.toolkit.inputs.errors import warn
from dynamo.toolkit.inputs.pandas_periods import choose_period_format
from dynamo.toolkit.inputs.source import Source

UNNAMED_INDEX = "__index_level_0__"
"""The column in which pandas stores any other index without a usable name."""

_PERIOD = re.compile(r"period\[(.+)\]")
_INTERVAL = re.compile(r"interval\[.+, (left|right|both|neither)\]")
_FOLDER_TYPES: dict[str, Callable[[str], object]] = {
    "unicode": str,
    "object": str,
    "bool": {"true": True, "false": False}.__getitem__,
    "float32": float,
    "float64": float,
    "date": date.fromisoformat,
    "datetime": datetime.fromisoformat,
    "datetimetz": datetime.fromisoformat,
}
"""By `pandas_type`, without the integers, which need no metadata."""


class CompletedRow(dict[str, Any]):
    """A row with fields that are not among its file's columns."""

    def __init__(
        self, stored: dict[str, Any], added: dict[str, Any], report_drop: Callable[[str], None]
    ) -> None:
        super().__init__(stored | added)
        self.added = added.keys()
        self.report_drop = report_drop


def list_added_fields(record: dict[str, Any]) -> set[str]:
    """Return the fields that come from an index or a folder."""
    return set(record.added) if isinstance(record, CompletedRow) else set()


def drop_added_fields(record: dict[str, Any], known: Iterable[str]) -> dict[str, Any]:
    """For a reader that refuses unknown columns, drop unknown added fields with a warning."""
    if not isinstance(record, CompletedRow):
        return record
    dropped = record.added - known
    for name in sorted(dropped):
        record.report_drop(name)
    return {name: value for name, value in record.items() if name not in dropped}


def complete_rows(
    source: Source, file: Any, rows: Iterable[dict[str, Any]], folder_columns: Mapping[str, object]
) -> Iterator[dict[str, Any]]:
    """Yield the rows of a `ParquetFile`, each with all its fields."""
    names = file.schema_arrow.names
    try:
        metadata = json.loads((file.metadata.metadata or {}).get(b"pandas", "{}"))
        described = {
            each.get("field_name", each["name"]): each for each in metadata.get("columns", ())
        }
        constants = _convert_folder_columns(folder_columns, names, described)
        index = _find_index(source, metadata, [*names, *constants], file.metadata.num_rows)
        converters = _choose_converters(source, names, described)
    except ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError:
        warn(source.name, "its pandas metadata is damaged, so any index or period in it is lost")
        constants = _convert_folder_columns(folder_columns, names, {})
        index = {}
        converters = {}

    @cache
    def report_drop(name: str) -> None:
        warn(source.name, f"`{name}` is ignored; `dynamo import --key FIELD` stores whole records")

    for position, row in enumerate(rows):
        for name, convert in converters.items():
            row[name] = convert(row[name])
        if constants or index:
            ids = {name: values[position] for name, values in index.items()}
            yield CompletedRow(row, constants | ids, report_drop)
        else:
            yield row


def _convert_folder_columns(
    folder_columns: Mapping[str, object], stored: list[str], described: dict[str, Any]
) -> dict[str, Any]:
    columns: dict[str, Any] = {}
    for name, value in folder_columns.items():
        if name in stored:
            continue
        columns[name] = value
        convert = _FOLDER_TYPES.get(described.get(name, {}).get("pandas_type"))
        if convert is not None and value is not None:
            with suppress(KeyError, ValueError):  # the folder's text is kept
                columns[name] = convert(str(value))
    return columns


def _find_index(source: Source, metadata: Any, taken: list[str], rows: int) -> dict[str, range]:
    """Return the index by its name, unless a column has it or it only numbers the rows."""
    for index in metadata.get("index_columns", ()):
        if isinstance(index, str):
            continue
        ids = range(index["start"], index["stop"], index["step"])
        if not rows or (index["name"] is None and ids == range(len(ids))):
            continue
        is_unnamed = index["name"] is None or str(index["name"]) in taken
        name = UNNAMED_INDEX if is_unnamed else str(index["name"])
        if len(ids) == rows and name not in taken:
            return {name: ids}
        problem = f"the index `{name}` is not imported, because the file does not say which row has"
        warn(source.name, f"{problem} which value; write it with to_parquet(index=True)")
    return {}


def _choose_converters(
    source: Source, stored: list[str], described: dict[str, Any]
) -> dict[str, Callable[[Any], Any]]:
    converters: dict[str, Callable[[Any], Any]] = {}
    for name in stored:
        kind = described.get(name, {}).get("numpy_type") or ""
        period = _PERIOD.fullmatch(kind)
        interval = _INTERVAL.fullmatch(kind)
        if interval:
            converters[name] = partial(_complete_interval, interval[1])
        elif period:
            format_period = choose_period_format(period[1])
            if format_period is None:
                warn(
                    source.name, f"`{name}` has the unknown type {kind}, and is imported as numbers"
                )
            else:
                converters[name] = partial(_convert_period, format_period)
    return converters


def _convert_period(format_period: Callable[[int], str], value: Any) -> Any:
    """Another program may have changed the column's type, and kept the metadata."""
    return format_period(value) if type(value) is int else value


def _complete_interval(closed: str, value: Any) -> Any:
    return value | {"closed": closed} if isinstance(value, dict) else value
