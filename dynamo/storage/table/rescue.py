"""Lets deletes reach the table when the disk has no free byte left.

LMDB copies pages on write, so even a delete needs space, and an ordinary checkpoint mixes deletes
with puts that cannot fit. A ballast file holds a little space back for this case. Applying part of
a frozen memtable early is safe for the same reason as any checkpoint slice: the log has synced it.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice

from dynamo.storage.files import DiskFull, Files
from dynamo.storage.table.checkpoint import Slice
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.port import Items
from dynamo.storage.values import ValueCodec
from dynamo.storage.wal.segment import Writes

BALLAST = "ballast"
BALLAST_BYTES = 2 << 20
BATCH_KEYS, SHORT_BATCH_KEYS = 64, 16
"""Keys per transaction. The pages that they touch must fit in the ballast's space, or in the half
that the log leaves of it."""


def create_ballast(files: Files) -> int:
    """Blocking job. Create the ballast file if it is absent and fits."""
    if BALLAST not in files.list():
        with suppress(DiskFull):
            files.create(BALLAST, BALLAST_BYTES, written=False)
    return 0


def release_ballast(files: Files) -> int:
    """Blocking. Free the ballast's space; a later checkpoint creates it again if it fits."""
    if BALLAST in files.list():
        files.remove(BALLAST)
        files.sync_directory()
    return 0


def apply_shrinking_writes(
    table: LmdbTable, files: Files, frozen: Writes, codec: ValueCodec
) -> Iterator[Slice]:
    """Yield steps that apply only the deletes, and the overwrites that are smaller."""
    entries = iter(frozen.items())
    count = BATCH_KEYS if files.free_bytes() >= BALLAST_BYTES else SHORT_BATCH_KEYS
    while batch := list(islice(entries, count)):
        items: Items = []
        for key, record in batch:
            if isinstance(key, bytes) and (stored := table.get(key)) is not None:
                value = None if record is None else codec.encode(key, record)
                if len(value or b"") < len(stored):
                    items.append((key, value))
        yield partial(_write, table, files, sorted(items))


def _write(table: LmdbTable, files: Files, items: Items) -> int:
    if items:
        release_ballast(files)
        table.write(items, {})
    return 0
