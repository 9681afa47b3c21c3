"""Finds the rows that a node stores without owning them.

A *range* is one table's keys in one partition. There may be millions, and most are empty. A search
therefore alternates between the next unowned range and the next stored key, so that it takes at
most one seek for each partition, and one for each range that has rows.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Protocol

from dynamo.model.keys import partition_bounds, partition_of_key, table_bounds, table_of_key
from dynamo.model.placements import Placement
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ring.joint import Rings

TableRange = tuple[PartitionId, TableId]


class KeyStore(Protocol):
    """The parts of a `RecordStore` that a search needs."""

    @property
    def damaged_keys(self) -> Collection[bytes]: ...

    def scan_keys(self, after: ItemKey, until: ItemKey, limit: int) -> list[ItemKey]: ...


class UnownedTables:
    """The tables that a node does not own, by partition."""

    def __init__(self, me: NodeId, rings: Rings, placements: Mapping[TableId, Placement]) -> None:
        self._me, self._rings = me, rings
        self._placements = dict(placements)
        self._distinct = sorted(set(placements.values()))
        self._tables: dict[tuple[Placement, ...], list[TableId]] = {}

    def list_in(self, partition: PartitionId) -> list[TableId]:
        """Return them in ascending order."""
        owners = self._rings.owners
        unowned = tuple([n for n in self._distinct if self._me not in owners(partition, n)])
        if unowned not in self._tables:
            tables = [table for table, n in self._placements.items() if n in unowned]
            self._tables[unowned] = sorted(tables)
        return self._tables[unowned]


class RangeSearch:
    """A cursor over the ranges that have rows, even corrupt ones."""

    def __init__(
        self,
        store: KeyStore,
        partitions: range,
        list_tables: Callable[[PartitionId], Sequence[TableId]],
        prefix: bytes = b"",
    ) -> None:
        """`list_tables` returns the tables to search in a partition, in ascending order. `prefix`
        precedes each item key in the store."""
        self._store, self._list_tables, self._prefix = store, list_tables, prefix
        self._end = partitions.stop
        self._next = self._find_candidate(partitions.start, 0)

    def count_partitions_left(self) -> int:
        """Return 0 once the search has ended."""
        return 0 if self._next is None else self._end - self._next[0]

    def find_bounds(self) -> tuple[ItemKey, ItemKey]:
        """Return the exclusive bounds of the next seek.

        They stay within one partition, because a seek reads past all recently deleted keys.
        """
        assert self._next is not None, "the search has ended"
        after, until = table_bounds(*self._next)[0], partition_bounds(self._next[0])[1]
        return ItemKey(self._prefix + after), ItemKey(self._prefix + until)

    def seek(self) -> TableRange | None:
        """Advance by one seek, and return the range at which it arrived, if that is searched."""
        after, until = self.find_bounds()
        damaged = [key for key in self._store.damaged_keys if after < key < until]
        keys = [*self._store.scan_keys(after, until, 1), *damaged]
        if not keys:
            assert self._next is not None
            self._next = self._find_candidate(self._next[0] + 1, 0)
            return None
        key = ItemKey(min(keys)[len(self._prefix) :])
        found = partition_of_key(key), table_of_key(key)
        self._next = self._find_candidate(*found)
        if self._next != found:
            return None
        self._next = self._find_candidate(found[0], found[1] + 1)
        return found

    def _find_candidate(self, first_partition: int, first_table: int) -> TableRange | None:
        for partition in map(PartitionId, range(first_partition, self._end)):
            tables = self._list_tables(partition)
            index = bisect_left(tables, first_table) if partition == first_partition else 0
            if index < len(tables):
                return partition, tables[index]
        return None
