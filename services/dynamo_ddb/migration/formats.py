"""Reads the items of one object of an import: DynamoDB JSON, CSV or Ion."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.records import find_field
from dynamo.toolkit.inputs.source import Source
from dynamo.toolkit.inputs.tables import read_rows
from dynamo_ddb.migration.reader import ImportedItem, read_json_entries

ROW_CHARS_MAX = 2 << 20
"""Of a CSV row, whose item can have 400 KB."""


def read_object(
    source: Source,
    request: Mapping[str, Any],
    key_types: Mapping[str, str],
    on_mismatch: Callable[[str], None],
) -> Iterator[ImportedItem]:
    """Return the items, as an ImportTable request describes them. Raises InputError.

    `key_types` starts with the partition key. `on_mismatch` is told of a column that is spelled
    almost like a key attribute.
    """
    if request["InputFormat"] == "ION":
        from dynamo_ddb.migration.ion_reader import read_items

        return read_items(source)
    if request["InputFormat"] == "CSV":
        options = request.get("InputFormatOptions", {}).get("Csv", {})
        return _read_csv(replace(source, chars_max=ROW_CHARS_MAX), options, key_types, on_mismatch)
    return read_json_entries(source, allows_bare=False)


def _read_csv(
    source: Source,
    options: Mapping[str, Any],
    key_types: Mapping[str, str],
    on_mismatch: Callable[[str], None],
) -> Iterator[ImportedItem]:
    """As in DynamoDB, all but key attributes are strings, and an empty cell is no attribute."""
    rows = read_rows(source, options.get("Delimiter", ","))
    if (header := options.get("HeaderList")) is None:
        if (first := next(rows, None)) is None:
            return
        _check_header(source.name, first[0], header := first[1], key_types)
    for name in key_types:
        if (column := find_field(dict.fromkeys(header), name)) not in (None, name):
            problem = f"the column {column!r:.300} is not the key attribute {name!r}"
            on_mismatch(f"{source.name}: {problem}, so its index lacks these items; rename it")
    for line, row in rows:
        if len(row) != len(header):
            problem = f"invalid CSV: {len(row)} columns, but the header has {len(header)}"
            raise InputError(source.name, line, problem)
        cells = zip(header, row, strict=True)
        item = {name: {key_types.get(name, "S"): cell} for name, cell in cells if cell}
        yield ImportedItem(item, source.name, line, None)


def _check_header(file: str, line: int, header: list[str], key_types: Mapping[str, str]) -> None:
    if len(columns := dict.fromkeys(header)) < len(header) or "" in columns:
        problem = f"invalid CSV: the header {header!r:.200} has an empty or repeated name"
        raise InputError(file, line, problem)
    if (key := next(iter(key_types))) not in columns:
        raise InputError(
            file,
            line,
            f"invalid CSV: the header {header!r:.200} lacks the key {key!r}; check the first line, "
            "or set Delimiter or HeaderList in InputFormatOptions",
        )
