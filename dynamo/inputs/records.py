"""Read named fields from any supported format."""

from collections.abc import Iterator, Sequence
from typing import Any

from dynamo.inputs.errors import InputError
from dynamo.inputs.json_files import read_objects
from dynamo.inputs.source import Source
from dynamo.inputs.tables import fold_name, read_table

Record = dict[str, Any]

_PARQUET_BATCH_ROWS = 1024


def read_records(source: Source, *headers: Sequence[str]) -> Iterator[tuple[int, Record]]:
    """Yield (line or row number, record). See `read_table` for `headers`. Raises InputError."""
    if source.format == "json":
        return read_objects(source)
    if source.format == "parquet":
        return enumerate(_read_parquet(source), 1)
    return read_table(source, *headers).records()


def find_field(record: Record, name: str) -> str | None:
    """Return the record's spelling of a field name, or None unless exactly one field fits."""
    if name in record:
        return name
    matches = [field for field in record if fold_name(field) == fold_name(name)]
    return matches[0] if len(matches) == 1 else None


def respell_fields(record: Record, names: Sequence[str]) -> Record:
    """Return the record with fields such as `Sort Key` spelled as in `names`."""
    if all(field in names for field in record):
        return record
    spelling = {find_field(record, name): name for name in names}
    return {spelling.get(field, field): value for field, value in record.items()}


def _read_parquet(source: Source) -> Iterator[Record]:
    try:
        import pyarrow.parquet
    except ModuleNotFoundError:
        problem = "reading Parquet needs pyarrow; pip install 'dynamo-kv[parquet]'"
        raise InputError(source.name, None, problem) from None
    try:
        with pyarrow.parquet.ParquetFile(source.stream, pre_buffer=False) as file:
            names = file.schema_arrow.names
            if len(set(names)) < len(names):
                raise ValueError(f"column names repeat in {names}")
            for batch in file.iter_batches(batch_size=_PARQUET_BATCH_ROWS, use_threads=False):
                yield from batch.to_pylist()
    except (OSError, OverflowError, ValueError, pyarrow.ArrowException) as error:
        raise InputError(
            source.name, None, f"cannot be read as Parquet: {error}; export the file again"
        ) from error
