"""Read named fields from any supported format."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from itertools import islice
from typing import Any

from dynamo.toolkit.inputs.json_files import read_objects
from dynamo.toolkit.inputs.parquet_files import read_parquet
from dynamo.toolkit.inputs.parquet_probe import RowProbe
from dynamo.toolkit.inputs.sizes import COLUMNS_MAX
from dynamo.toolkit.inputs.source import Source
from dynamo.toolkit.inputs.tables import fold_name, read_table

Record = dict[str, Any]

_NAMES_SHOWN = 30
_PADDING_CHARS = 1000
"""How much longer another spelling of a name may be. Folding a name can make it 18 times longer."""


def read_records(
    source: Source, *headers: Sequence[str], exact_numbers: bool = False
) -> Iterator[tuple[int, Record]]:
    """Yield (line or row number, record). See `read_table` for `headers`. Raises InputError.

    With `exact_numbers`, JSON's fractions are Decimals instead of floats.
    """
    if source.format == "json":
        yield from read_objects(source, exact_numbers=exact_numbers)
    elif source.format == "parquet":
        with closing(RowProbe()) as probe:
            yield from enumerate(read_parquet(source, probe, {}), 1)
    else:
        yield from read_table(source, *headers).records()


def find_field(record: Record, name: str) -> str | None:
    """Return the record's spelling of a field name, or None unless exactly one field fits."""
    if name in record:
        return name
    if len(record) > COLUMNS_MAX:
        return None
    folded, chars_max = fold_name(name), len(name) + _PADDING_CHARS
    matches = [field for field in record if len(field) <= chars_max and fold_name(field) == folded]
    return matches[0] if len(matches) == 1 else None


def list_fields(names: Collection[str]) -> str:
    """Return the first field names, for an error message."""
    shown = ", ".join(name[:100] for name in islice(names, _NAMES_SHOWN))
    return (
        shown if len(names) <= _NAMES_SHOWN else f"{shown} and {len(names) - _NAMES_SHOWN:,} more"
    )


def respell_fields(record: Record, names: Sequence[str]) -> Record:
    """Return the record with fields such as `Sort Key` spelled as in `names`."""
    if all(field in names for field in record):
        return record
    spelling = {find_field(record, name): name for name in names}
    spelling |= {name: name for name in names if name in record}
    return {spelling.get(field, field): value for field, value in record.items()}
