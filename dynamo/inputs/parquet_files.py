"""Read Parquet files with pyarrow, an optional dependency."""

from collections.abc import Iterator
from itertools import islice
from typing import Any

from dynamo.inputs import sizes
from dynamo.inputs.errors import InputError
from dynamo.inputs.parquet_probe import RowProbe
from dynamo.inputs.source import Source

_BATCH_ROWS = 1024
_BATCH_VALUES = 1 << 18
_SMALL_BYTES = 16 << 10
_COPIES = 4
"""A row's bytes are in memory as a page, a dictionary, an array and Python objects."""


def read_parquet(source: Source) -> Iterator[dict[str, Any]]:
    """Yield the rows by column name. Raises InputError."""
    try:
        import pyarrow.parquet
    except ModuleNotFoundError:
        problem = "reading Parquet needs pyarrow; pip install 'dynamo-kv[parquet]'"
        raise InputError(source.name, None, problem) from None
    try:
        with pyarrow.parquet.ParquetFile(
            source.stream, pre_buffer=False, thrift_container_size_limit=sizes.COLUMNS_MAX
        ) as file:
            names = file.schema_arrow.names
            if len(set(names)) < len(names):
                raise ValueError(f"column names repeat in {names}")
            with RowProbe(source.stream) as probe:
                yield from _read_rows(source, file, probe)
    except InputError:
        raise
    except (OSError, OverflowError, ValueError, pyarrow.ArrowException) as error:
        raise InputError(
            source.name, None, f"cannot be read as Parquet: {error}; export the file again"
        ) from error


def _read_rows(source: Source, file: Any, probe: RowProbe) -> Iterator[dict[str, Any]]:
    limit, number = sizes.RECORD_MEMORY_BYTES_MAX // sizes.ELEMENT_BYTES, 0
    bytes_max = sizes.RECORD_MEMORY_BYTES_MAX // _COPIES
    for index in range(file.num_row_groups):
        group = file.metadata.row_group(index)
        values = sum(group.column(at).num_values for at in range(group.num_columns))
        mean, mean_bytes = (
            each // max(group.num_rows, 1) for each in (values, group.total_byte_size)
        )
        if mean > limit or mean_bytes > bytes_max:
            raise _too_many(source, f"row {number + 1} or one of the next")
        # The metadata counts a value in a dictionary once, however many rows have it.
        widths = _measure_dictionaries(source, file, index)
        repeated = sum(group.column(at).num_values * width for at, width in widths.items())
        row_bytes = mean_bytes + repeated // max(group.num_rows, 1)
        batch_rows = min(_BATCH_VALUES // max(mean, 1), bytes_max // max(row_bytes, 1))
        batch_rows = min(max(batch_rows, 1), _BATCH_ROWS)
        excess = values - group.num_rows * group.num_columns
        in_lists = sum(
            (group.column(at).num_values - group.num_rows + 1) * width
            for at, width in widths.items()
        )
        if excess > limit or group.total_byte_size + in_lists > bytes_max:
            batch_rows, row = probe.decode(index, batch_rows, sizes.RECORD_MEMORY_BYTES_MAX)
            if row is not None:
                raise _too_many(source, f"row {number + row + 1} or one of the next")
        for batch in file.iter_batches(batch_rows, row_groups=[index], use_threads=False):
            is_small = sum(map(_count_elements, batch.columns)) <= limit
            for part in [batch] if is_small else [batch.slice(at, 1) for at in range(len(batch))]:
                if not is_small and sum(map(_count_elements, part.columns)) > limit:
                    raise _too_many(source, f"row {number + 1}")
                number += len(part)
                yield from part.to_pylist()


def _measure_dictionaries(source: Source, file: Any, index: int) -> dict[int, int]:
    """Return, by column number, a bound on the bytes of a value in that column's dictionary."""
    group, widths = file.metadata.row_group(index), {}
    for at in range(group.num_columns):
        column, schema = group.column(at), file.schema.column(at)
        if not column.has_dictionary_page or not schema.physical_type.endswith("BYTE_ARRAY"):
            continue
        widths[at] = schema.length or column.total_uncompressed_size
        is_flat = schema.physical_type == "BYTE_ARRAY" and not schema.max_repetition_level
        if is_flat and _SMALL_BYTES < widths[at] <= sizes.RECORD_MEMORY_BYTES_MAX // _COPIES:
            widths[at] = _find_longest(source, file, index, schema.path) or widths[at]
    return widths


def _find_longest(source: Source, file: Any, index: int, path: str) -> int:
    """Return the bytes of the longest value in a column's dictionary, or 0 if it is unknown."""
    from pyarrow import compute, parquet

    reader = parquet.ParquetFile(
        source.stream, metadata=file.metadata, pre_buffer=False, read_dictionary=[path]
    )
    for batch in islice(reader.iter_batches(1, [index], [path], use_threads=False), 1):
        if batch.num_columns == 1 and len(entries := getattr(batch[0], "dictionary", ())):
            return int(compute.max(compute.binary_length(entries)).as_py())
    return 0


def _count_elements(array: Any) -> int:
    """Count an array's values with those nested in them. A struct, as a dict, counts thrice."""
    if not (len(array) and hasattr(array, "flatten")):
        return len(array)
    if hasattr(array, "offsets"):
        start, end = array.offsets[0].as_py(), array.offsets[-1].as_py()
        return len(array) + _count_elements(array.values.slice(start, end - start))
    nested = array.flatten()
    if isinstance(nested, list):
        return 3 * len(array) + sum(map(_count_elements, nested))
    return len(array) + _count_elements(nested)


def _too_many(source: Source, where: str) -> InputError:
    return InputError(source.name, None, f"{where}: {sizes.TOO_MANY_ELEMENTS}")
