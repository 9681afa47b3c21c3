"""Read Parquet files with pyarrow, an optional dependency.

Reading takes memory for a batch of rows, and for the current pages of every column. A page may hold
a whole column of its row group, so pages have their own budget, which grows with the file's size.
"""

import os
from collections.abc import Iterator, Mapping
from itertools import repeat
from typing import Any

from dynamo.toolkit.inputs import sizes
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.parquet_columns import complete_rows
from dynamo.toolkit.inputs.parquet_probe import BUFFER_BYTES, COPIES, ProbeRequest, RowProbe
from dynamo.toolkit.inputs.parquet_values import RowConverter
from dynamo.toolkit.inputs.source import Source
from dynamo.toolkit.process.extras import format_install_line

PAGE_EXPANSION_MAX = 100
"""The memory for pages, for each byte of the file. Snappy, the usual default, expands 22 times at
most. Raising it admits files that are compressed better, and lets a forged one take more memory."""
_PAGE_COPIES = 3
"""A page is in memory as it was read, decompressed, and as a dictionary."""
_BATCH_ROWS = 1024
_BATCH_VALUES = 1 << 18


def read_parquet(
    source: Source, probe: RowProbe, folder_columns: Mapping[str, object]
) -> Iterator[dict[str, Any]]:
    """Yield the rows by column name, with the columns that folders add. Raises InputError."""
    try:
        import pyarrow.parquet
    except ModuleNotFoundError:
        problem = f"reading Parquet needs pyarrow; {format_install_line('parquet')}"
        raise InputError(source.name, None, problem) from None
    try:
        with _open_file(source) as file:
            names = file.schema_arrow.names
            if len(set(names)) < len(names):
                raise ValueError(f"column names repeat in {names}")
            yield from complete_rows(source, file, _read_rows(source, file, probe), folder_columns)
    except InputError:
        raise
    except (IndexError, OSError, OverflowError, ValueError, pyarrow.ArrowException) as error:
        raise InputError(
            source.name, None, f"cannot be read as Parquet: {error}; export the file again"
        ) from error


def _open_file(source: Source, **options: Any) -> Any:
    import pyarrow.parquet

    return pyarrow.parquet.ParquetFile(
        source.stream,
        pre_buffer=False,
        buffer_size=BUFFER_BYTES,
        thrift_container_size_limit=sizes.COLUMNS_MAX,
        **options,
    )


def _read_rows(source: Source, file: Any, probe: RowProbe) -> Iterator[dict[str, Any]]:
    converter = RowConverter(source.name, file)
    paths = [column.path for column in file.schema if column.physical_type == "INT96"]
    int96_names = [
        name for name in file.schema_arrow.names if any(path.startswith(name) for path in paths)
    ]
    coarse_file = _open_file(source, coerce_int96_timestamp_unit="ms") if paths else None
    groups = [*map(file.metadata.row_group, range(file.num_row_groups))]
    declared = max([0, *(group.total_byte_size for group in groups)])
    page_bytes = min(_PAGE_COPIES * declared, PAGE_EXPANSION_MAX * source.file_bytes)
    before = 0
    for index, group in enumerate(groups):
        batch_rows = _choose_batch_rows(source, group, probe, index, before, page_bytes)
        options = {"batch_size": batch_rows, "row_groups": [index], "use_threads": False}
        twins = coarse_file.iter_batches(columns=int96_names, **options) if coarse_file else None
        for batch, twin in zip(file.iter_batches(**options), twins or repeat(None), strict=False):
            before += len(batch)
            yield from converter.convert(batch, twin)


def _choose_batch_rows(
    source: Source, group: Any, probe: RowProbe, index: int, before: int, page_bytes: int
) -> int:
    """Return a safe batch size for a row group, after `before` rows. Raises InputError."""
    memory = sizes.RECORD_MEMORY_BYTES_MAX
    values = sum(group.column(at).num_values for at in range(group.num_columns))
    mean, mean_bytes = (each // max(group.num_rows, 1) for each in (values, group.total_byte_size))
    batch_rows = min(_BATCH_VALUES // max(mean, 1), memory // (2 * COPIES * mean_bytes + 1))
    batch_rows = min(max(batch_rows, 1), _BATCH_ROWS)
    path = os.path.abspath(source.stream.name)
    request = ProbeRequest(path, index, batch_rows, memory, page_bytes, sizes.ELEMENT_BYTES)
    batch_rows, row = probe.decode(request)
    if row is None:
        return batch_rows
    if _PAGE_COPIES * group.total_byte_size > memory + page_bytes:
        problem = (
            f"rows {before + 1:,} to {before + group.num_rows:,} expand to "
            f"{group.total_byte_size >> 20:,} MiB, which is too much for so small a file; "
            "write it with smaller row groups, or with Snappy compression"
        )
    else:
        problem = (
            f"row {before + row + 1} or one of the next: {sizes.TOO_MANY_ELEMENTS}, "
            "or export a damaged file again"
        )
    raise InputError(source.name, None, problem)
