"""A store wrapper that keeps the node's Merkle trees up to date (paper, section 4.7).

There is one tree per owned (partition, N), because tables with the same N have the same owners.
Records carry their own hash, so a put adds only three key hashes and an XOR.

Invariant: a built tree matches the store. While a partition is being scanned, writes at or before
the cursor update its trees; later keys are left to the scan.
"""

from collections.abc import Callable, Collection, Hashable
from typing import Any, Final

from dynamo.config import TableConfig
from dynamo.errors import CorruptData
from dynamo.merkle.tree import HashTree, leaf_of
from dynamo.model.keys import partition_bounds, partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.ports import DAMAGED_KEYS_MAX, ChangeLogPage, KeyWrites, Pinned, RecordStore
from dynamo.records.codec import MARK_AT, MARK_BYTES, compute_mark, decode_record
from dynamo.records.fingerprint import fingerprint
from dynamo.ring.ring import Ring

ROWS_MAX: Final = 256
"""Rows scanned per step, about 2 ms. Raising it lengthens event loop pauses; lowering it takes more
messages per partition."""
SCAN_ROWS: Final = 8
"""The fixed cost of starting a scan, in rows."""
TreeName = tuple[PartitionId, int]
"""A partition and an N."""

_NO_KEY: Final = ItemKey(b"")


class MerkleStore:
    """A `RecordStore` that hashes every write."""

    def __init__(
        self, store: RecordStore, ring: Ring, me: NodeId, tables: tuple[TableConfig, ...]
    ) -> None:
        self._store = store
        self.lost: Callable[[PartitionId], None] = lambda _: None
        """Called with the partition when a corrupt record is found."""
        self.copies = {table.id: table.n for table in tables}
        """N by table."""
        owned_by_n = {n: ring.primaries_of(me, n) for n in sorted(set(self.copies.values()))}
        self._trees = {
            (partition, n): HashTree() for n, owned in owned_by_n.items() for partition in owned
        }
        self._by_prefix = {
            partition.to_bytes(2, "big") + table.id.to_bytes(4, "big"): self._trees[
                partition, table.n
            ]
            for table in tables
            for partition in owned_by_n[table.n]
        }
        """The trees by key prefix (partition and table)."""
        self._unbuilt = dict.fromkeys(sorted({partition for partition, _ in self._trees}))
        self._cursors: dict[bytes, ItemKey] = {}
        """The last key scanned, by two-byte partition prefix."""
        self._last_key = _NO_KEY
        self._last_record: bytes | None = None

    # RecordStore

    def get(self, key: ItemKey) -> bytes | None:
        try:
            record = self._store.get(key)
        except CorruptData:
            self.lost(partition_of_key(key))
            raise
        self._last_key, self._last_record = key, record
        return record

    def head(self, key: ItemKey, size: int) -> bytes | None:
        return self._store.head(key, size)

    def put(self, key: ItemKey, record: bytes, token: Hashable) -> None:
        self._update_tree(key, record)
        self._last_key = _NO_KEY
        self._store.put(key, record, token)

    def is_durable(self, key: ItemKey) -> bool:
        return self._store.is_durable(key)

    def delete(self, key: ItemKey, token: Hashable) -> None:
        self._update_tree(key, None)
        self._last_key = _NO_KEY
        self._store.delete(key, token)

    def put_meta(self, name: str, value: bytes, token: Hashable = None) -> None:
        self._store.put_meta(name, value, token)

    def get_meta(self, name: str) -> bytes | None:
        return self._store.get_meta(name)

    @property
    def damaged_keys(self) -> Collection[bytes]:
        return self._store.damaged_keys

    def scan(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> list[tuple[ItemKey, bytes]]:
        return self._store.scan(after, until, limit, reverse=reverse)

    def pinned(self) -> Pinned:
        return self._store.pinned()

    def changed(self, position: int, limit: int) -> ChangeLogPage:
        return self._store.changed(position, limit)

    def written(self, key: ItemKey, position: int) -> KeyWrites:
        return self._store.written(key, position)

    def compact(self) -> None:
        self._store.compact()

    def disk_status(self) -> dict[str, Any]:
        return self._store.disk_status()

    def refusal(self) -> str | None:
        return self._store.refusal()

    # Merkle trees

    def tree(self, name: TreeName) -> HashTree | None:
        """Return a tree, or None if it is not owned or not built yet."""
        return None if name[0] in self._unbuilt else self._trees.get(name)

    def name_of(self, key: ItemKey) -> TreeName | None:
        """Return the name of an item's tree, or None if this node is not an owner."""
        name = partition_of_key(key), self.copies.get(table_of_key(key), 0)
        return name if name in self._trees else None

    def covers(self, name: TreeName, key: ItemKey) -> bool:
        """Whether an item belongs to a tree."""
        return (partition_of_key(key), self.copies.get(table_of_key(key), 0)) == name

    def held(self, key: ItemKey) -> bytes | None:
        """Return a record, or None if it is missing or corrupt."""
        try:
            return self._store.get(key)
        except CorruptData:
            return None

    def names(self) -> Collection[TreeName]:
        """Return the names of all local trees, built or not."""
        return self._trees.keys()

    def unbuilt_count(self) -> int:
        """Return the number of partitions still to scan."""
        return len(self._unbuilt)

    def grow(self) -> None:
        """Do one step of building the missing trees."""
        left = ROWS_MAX
        while left > 0 and self._unbuilt:
            left -= SCAN_ROWS + self._scan_partition(next(iter(self._unbuilt)), left)

    def _scan_partition(self, partition: PartitionId, rows_max: int) -> int:
        """Hash the next rows of a partition and return their number."""
        first, until = partition_bounds(partition)
        prefix = first[:2]
        rows = self._store.scan(self._cursors.get(prefix, first), until, rows_max)
        for key, record in rows:
            if (tree := self._by_prefix.get(key[:6])) is not None:
                tree.change(leaf_of(key), 0, fingerprint(key, record))
        if len(rows) == rows_max:
            self._cursors[prefix] = rows[-1][0]
        else:
            self._cursors[prefix] = until
            del self._unbuilt[partition]
            self._report_corruption(partition)
        return len(rows)

    def _report_corruption(self, partition: PartitionId) -> None:
        """Check for corrupt records, which scans skip silently."""
        damaged, prefix = self._store.damaged_keys, partition.to_bytes(2, "big")
        if damaged and (len(damaged) >= DAMAGED_KEYS_MAX or any(k[:2] == prefix for k in damaged)):
            self.lost(partition)

    def list_items(
        self, name: TreeName, leaves: Collection[int], after: ItemKey, upto: ItemKey
    ) -> tuple[list[tuple[ItemKey, int]], ItemKey]:
        """Return the keys and hashes under `leaves` with after < key <= end, and `end`.

        `end` is `upto`, or an earlier key if the row limit was reached.
        """
        partition, n = name
        first, until = partition_bounds(partition)
        upto = min(upto, until)
        rows = self._store.scan(max(after, first), ItemKey(upto + b"\x00"), ROWS_MAX)
        self._report_corruption(partition)
        copies = self.copies
        found = [
            (key, fingerprint(key, record))
            for key, record in rows
            if copies.get(table_of_key(key), 0) == n and leaf_of(key) in leaves
        ]
        return found, (rows[-1][0] if len(rows) == ROWS_MAX else upto)

    def validate(self) -> None:
        """Assert that the trees match the store. For tests only: it reads every record."""
        for (partition, n), tree in self._trees.items():
            if partition not in self._unbuilt:
                fresh = HashTree()
                for key, record in self._store.scan(*partition_bounds(partition), 1 << 30):
                    mark = record[MARK_AT : MARK_AT + MARK_BYTES]
                    assert mark == compute_mark(decode_record(record)), "wrong stored hash"
                    if self.copies.get(table_of_key(key)) == n:
                        fresh.change(leaf_of(key), 0, fingerprint(key, record))
                assert fresh == tree, f"the tree of partition {partition}, N={n} is stale"

    def _update_tree(self, key: ItemKey, record: bytes | None) -> None:
        """Swap the old record's hash for the new one, unless the scan has yet to reach the key."""
        tree = self._by_prefix.get(key[:6])
        if tree is None or (self._unbuilt and key > self._cursors.get(key[:2], _NO_KEY)):
            return
        before = self._last_record
        if key != self._last_key:
            try:
                before = self._store.get(key)
            except CorruptData:
                self._invalidate(partition_of_key(key))
                return
        tree.change(leaf_of(key), fingerprint(key, before), fingerprint(key, record))

    def _invalidate(self, partition: PartitionId) -> None:
        """Rebuild a partition's trees, because a corrupt record's hash cannot be removed."""
        self.lost(partition)
        for name, tree in self._trees.items():
            if name[0] == partition:
                tree.clear()
        self._cursors.pop(partition.to_bytes(2, "big"), None)
        self._unbuilt[partition] = None
