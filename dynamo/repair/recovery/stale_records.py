"""Deletes the collected values that a rolled-back disk still has, while it copies a partition.

Each page carries the source's seen vectors, read at the same moment as its records.

Invariant: a local value is deleted only if the source has seen its dot and no longer has it. A
value that no source has seen may be the only copy, and stays.
"""

from collections.abc import Iterable, Iterator

import msgspec

from dynamo.errors import CorruptData
from dynamo.messages.kv import ReplicaPage
from dynamo.model.keys import item_key, partition_bounds, register_key, table_of_key
from dynamo.model.types import Actor, ItemKey, PartitionId, TableId
from dynamo.ports import RecordStore
from dynamo.records.codec import decode_record
from dynamo.repair.gc.stable_vectors import StableVectors, strip_collected

VECTORS_ROW = register_key(item_key(PartitionId(0), TableId(0), b"", b"vectors"))
"""The key of a page's first row, if it has vectors. No item has an empty partition key."""
ROWS_AT_ONCE = 32
"""Records per store scan; small because they may be large."""

_Row = list[tuple[list[TableId], dict[Actor, int], int]]
"""For each tree its tables, its seen vector and its floor."""
Vectors = dict[TableId, tuple[dict[Actor, int], int]]


def attach_vectors(
    page: ReplicaPage, vectors: StableVectors, partition: PartitionId, tables: Iterable[TableId]
) -> ReplicaPage:
    """Add the vectors of `tables` to a page that omits none of their records. Protocol 13."""
    row: _Row = [
        (ids, dict(vectors.durable(name)), floor)
        for name, ids in vectors.group_collected(partition, tables).items()
        for _, _, floor in vectors.floors([name])
    ]
    if not row:
        return page
    return page._replace(items=((VECTORS_ROW, msgspec.msgpack.encode(row)), *page.items))


def detach_vectors(page: ReplicaPage) -> tuple[ReplicaPage, Vectors]:
    """Return a page without its row of vectors, and those by table. Raises CorruptData."""
    if not page.items or page.items[0][0] != VECTORS_ROW:
        return page, {}
    try:
        row = msgspec.msgpack.decode(page.items[0][1], type=_Row)
    except msgspec.DecodeError:
        raise CorruptData("malformed seen vectors") from None
    vectors = {table: (seen, floor) for tables, seen, floor in row for table in tables}
    return page._replace(items=page.items[1:]), vectors


def drop_collected(
    store: RecordStore, partition: PartitionId, after: ItemKey, page: ReplicaPage, vectors: Vectors
) -> Iterator[tuple[ItemKey, bytes]]:
    """Remove the collected records in the range of a page, and yield corrections for the others.

    A removal leaves no tombstone, so a record that the source has merely lost returns from another.
    """
    if not vectors or not (page.last or page.items):
        return
    theirs, (first, until) = dict(page.items), partition_bounds(partition)
    if not page.last:
        until = min(until, ItemKey(page.items[-1][0] + b"\0"))
    after = max(first, after)
    while after < until and (rows := store.scan(after, until, ROWS_AT_ONCE)):
        after = rows[-1][0]
        for key, record in rows:
            known = None if theirs.get(key) == record else vectors.get(table_of_key(key))
            if known and (correction := strip_collected(record, theirs.get(key), *known)):
                if key in theirs or decode_record(correction).values:
                    yield key, correction
                else:
                    store.delete(key, None)
