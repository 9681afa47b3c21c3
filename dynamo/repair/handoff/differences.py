"""Pages of a partition for a new owner that has copied it before, in the same ring change.

The request has the new owner's Merkle leaves. The source omits the rows under those that equal its
own, so the copy takes about as long as the rows that the new owner missed.

Invariant: the new owner already had every row that a page omits, unless it does not own the table.

Such a page cannot show that a value was collected. It need not: the first copy has removed those,
and tombstone GC does not run during a ring change.
"""

from collections.abc import Container, Iterator
from contextlib import suppress
from typing import NamedTuple

from dynamo.errors import CorruptData
from dynamo.merkle.tree import LEAVES, leaf_of
from dynamo.messages.kv import DifferenceScan, PackedLeaves
from dynamo.model.keys import item_of_register, register_key, table_bounds
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.ports import RecordStore
from dynamo.repair.anti_entropy.trees import MerkleTrees

KEYS_MAX = 2048
"""Keys examined for a page. Raising it takes fewer pages, and lengthens event loop pauses."""
ROWS_MAX = 64
"""Rows in a page. They are read one by one, so raising it lengthens those pauses too."""

Rows = list[tuple[ItemKey, bytes]]


class Differences(NamedTuple):
    """Both sides of a `DifferenceScan`."""

    store: RecordStore
    records: MerkleTrees
    registers: MerkleTrees

    def pack_leaves(self, partition: PartitionId) -> PackedLeaves:
        return tuple(
            (
                n,
                self.records.pack_leaves((partition, n)),
                self.registers.pack_leaves((partition, n)),
            )
            for n in self.records.list_hashed(partition)
        )

    def read_page(
        self, request: DifferenceScan, tables: Container[TableId] | None
    ) -> tuple[Rows, bool]:
        """Return the next rows of `tables`, or of all, and whether they are the last.

        Any other page ends with the row after which the next begins, even if that is equal.
        """
        rows: Rows = []
        budget = KEYS_MAX
        for after, until, leaves, is_register in self._list_ranges(request, tables):
            for key in self.store.scan_keys(after, until, budget):
                budget -= 1
                if not budget or len(rows) == ROWS_MAX:
                    if last := self.store.scan(after, until, 1):
                        return [*rows, *last], False
                    budget += 1  # Only corrupt records remain in this table.
                    break
                if leaf_of(item_of_register(key) if is_register else key) in leaves:
                    with suppress(CorruptData):  # The page says that it omits such records.
                        rows += [(key, row) for row in [self.store.get(key)] if row is not None]
                after = key
        return rows, True

    def _list_ranges(
        self, request: DifferenceScan, tables: Container[TableId] | None
    ) -> Iterator[tuple[ItemKey, ItemKey, Container[int], bool]]:
        """Yield, in key order, the remaining range of each table that has differing leaves."""
        partition = request.partition
        for is_register, trees in (False, self.records), (True, self.registers):
            differing = {
                n: _list_differing(trees.pack_leaves((partition, n)), theirs[is_register])
                for n, *theirs in request.leaves
            }
            for table, n in sorted(trees.copies.items()):
                bounds = table_bounds(partition, table)
                first, until = map(register_key, bounds) if is_register else bounds
                is_wanted = tables is None or table in tables
                if is_wanted and differing.get(n) and request.after < until:
                    yield max(first, request.after), until, differing[n], is_register


def _list_differing(mine: bytes, theirs: bytes) -> set[int]:
    """Return the leaves that differ; all of them if either tree is not built."""
    if not mine or len(mine) != len(theirs):
        return {*range(LEAVES)}
    pairs = zip(memoryview(mine).cast("Q"), memoryview(theirs).cast("Q"), strict=True)
    return {leaf for leaf, (one, other) in enumerate(pairs) if one != other}
