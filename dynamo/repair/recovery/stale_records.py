"""Deletes the collected values that a rolled-back disk still has, while it copies a partition.

Each page carries the source's seen vectors, read at the same moment as its records.

Invariant: a local value is deleted only if the source has seen its dot and no longer has it. A
value that no source has seen may be the only copy, and stays. That source's disk may have lost the
value, so only the first source deletes, and leaves no tombstone: the next one can bring it back.
When images are merged, any source may be the newest. Each then deletes, and none brings back.

A completed copy has every value that this source's vectors covered at its first page, unless the
value was deleted. The node adopts them, so it can in turn identify another disk's stale values.
"""

from collections.abc import Callable, Iterable

import msgspec

from dynamo.errors import CorruptData
from dynamo.messages.kv import ReplicaPage
from dynamo.model.keys import (
    is_register_key,
    item_key,
    partition_bounds,
    register_key,
    table_of_key,
)
from dynamo.model.types import Actor, ItemKey, PartitionId, TableId
from dynamo.ports import COPIED, RecordStore
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import operation_stamp
from dynamo.repair.gc.stable_vectors import StableVectors, list_missing, merge_vectors, omit_values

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
    """Add the vectors of `tables` to a page that omits none of their records."""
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


class StaleRecords:
    """The records' side of a rebuild, or of a ring change's transfers."""

    def __init__(
        self, store: RecordStore, stable: StableVectors, owns: Callable[[ItemKey], bool]
    ) -> None:
        self._store, self._stable, self._owns = store, stable, owns
        self._reading: dict[PartitionId, Vectors] = {}
        """The vectors from the first page of each running scan, if no later page lacked them."""
        self._applied: dict[PartitionId, Vectors] = {}
        """For each table, those of the first source that was read to its end."""
        self._merging: set[PartitionId] = set()
        """The partitions that are merged from images. `_applied` then combines all sources."""

    def continue_from(self, previous: StaleRecords) -> None:
        """Take over the unfinished copies of the previous kernel."""
        self._reading, self._applied = previous._reading, previous._applied
        self._merging = previous._merging

    def begin_image_scan(self, partition: PartitionId, *, is_merging: bool, is_whole: bool) -> None:
        """On a reverted disk, call this before the first page of each scan is applied.

        The image's own vectors keep out what older images have. Intact sources supersede them.
        """
        if is_merging:
            self._merging.add(partition)
        elif is_whole:
            self._stable.reset(partition)

    def record_page(
        self, partition: PartitionId, after: ItemKey, page: ReplicaPage, vectors: Vectors
    ) -> None:
        """Record that the page which follows `after` was merged."""
        first = self._reading.get(partition, {}) if after else vectors
        self._reading[partition] = {table: first[table] for table in first if table in vectors}
        if page.last:
            earlier = self._applied.get(partition, {})
            read = self._reading.pop(partition)
            applied = self._applied[partition] = read | earlier
            if partition in self._merging:
                for table, (seen, floor) in read.items():
                    known, known_floor = applied[table]
                    applied[table] = dict(merge_vectors(known, seen)), max(known_floor, floor)

    def complete(self, partition: PartitionId) -> None:
        """Adopt the vectors of a copied partition, unless a local record was lost meanwhile."""
        copied = {
            table: seen
            for table, (seen, _) in self._applied.pop(partition, {}).items()
            if self._owns(item_key(partition, table, b"", b""))
        }
        if copied and not self._stable.losses_in(partition):
            self._stable.adopt(partition, copied)

    def drop_collected(
        self, partition: PartitionId, after: ItemKey, page: ReplicaPage, vectors: Vectors
    ) -> None:
        """Remove the collected values in the range of a page from the local records."""
        applied = {} if partition in self._merging else self._applied.get(partition, {})
        vectors = {table: vectors[table] for table in vectors.keys() - applied.keys()}
        if not vectors or not (page.last or page.items):
            return
        theirs, (first, until) = dict(page.items), partition_bounds(partition)
        if not page.last:
            until = min(until, ItemKey(page.items[-1][0] + b"\0"))
        after = max(first, after)
        while after < until and (rows := self._store.scan(after, until, ROWS_AT_ONCE)):
            after = rows[-1][0]
            for key, record in rows:
                kept = _omit_collected(key, record, theirs.get(key), vectors)
                if kept is None:
                    self._store.delete(key, None)
                elif kept is not record:
                    self._store.put(key, kept, COPIED)

    def filter_rows(
        self, partition: PartitionId, page: ReplicaPage
    ) -> Iterable[tuple[ItemKey, bytes]]:
        """Return the rows to merge. A source that is rebuilding may be rolled back too, so its
        values are left out if an earlier source has either supplied or collected them."""
        is_trusted = page.whole and partition not in self._merging
        if is_trusted or not (applied := self._applied.get(partition)):
            return page.items
        return [
            (key, kept)
            for key, record in page.items
            if not is_register_key(key) and (kept := _omit_collected(key, record, None, applied))
        ]


def _omit_collected(
    key: ItemKey, data: bytes, held: bytes | None, vectors: Vectors
) -> bytes | None:
    """Return a record without the values that a source has collected; None if it has no others.

    `held` is that source's record of the item.
    """
    if data == held or table_of_key(key) not in vectors:
        return data
    seen, floor = vectors[table_of_key(key)]
    try:
        record = decode_record(data)
        missing = list_missing(record, None if held is None else decode_record(held), seen)
    except CorruptData:
        return data
    collected = [value for value in missing if operation_stamp(value.operation) <= floor]
    if not collected:
        return data
    kept = omit_values(record, collected)
    return encode_record(kept) if kept.values else None
