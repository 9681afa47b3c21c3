"""Keeps the node's Merkle trees up to date (paper, section 4.7).

There is one tree per owned (partition, placement), because such tables have the same owners.
Records carry their own hash, so a put adds only three key hashes and an XOR.

The trees belong to the store's `Forest`, so they survive epochs and restarts. Only the tables that
enter or leave a tree are scanned. The sweep audits the trees against the records.

Invariant: a built tree matches the store. While a partition is being scanned or audited, writes at
or before the cursor update the result; later keys are left to the scan.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Hashable, Sequence
from typing import Any, Final, Protocol

from dynamo.config import TableConfig
from dynamo.due.index import DELETED_RECORD, DueIndex
from dynamo.errors import CorruptData
from dynamo.merkle.forest import Forest
from dynamo.merkle.layout import (
    NO_TABLES,
    Layout,
    amend_layout,
    build_layout,
    compare_layouts,
    drop_unneeded_trees,
)
from dynamo.merkle.sketch import KeySketch
from dynamo.merkle.tree import HashTree, leaf_of
from dynamo.model.keys import (
    ITEM_KEY_BYTES_MIN,
    partition_bounds,
    partition_of_key,
    table_bounds,
    table_of_key,
)
from dynamo.model.tombstone_runs import TombstoneRuns
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import (
    DAMAGED_KEYS_MAX,
    ChangeLogPage,
    KeyWrites,
    LogFeed,
    Pinned,
    Prefetcher,
    RecordStore,
)
from dynamo.records.codec import MARK_AT, MARK_BYTES, compute_mark, decode_record
from dynamo.records.fingerprint import fingerprint
from dynamo.repair.gc.absences import Absences
from dynamo.repair.gc.due_times import find_deletion_due, find_expiry_due, find_record_due
from dynamo.ring.ring import Ring

ROWS_MAX: Final = 256
"""Rows scanned per step, about 2 ms. Raising it lengthens event loop pauses; lowering it takes more
messages per partition."""
SPARSE_LEAVES: Final = 64
"""The items of up to this many leaves are found by scanning keys alone, and read one by one.
Raising it: fewer values are read, but more of the reads are not prefetched."""
SCAN_ROWS: Final = 8
"""The fixed cost of starting a scan, in rows."""
TreeName = tuple[PartitionId, int]
"""A partition and a placement, which is N without regions."""

_NO_KEY: Final = ItemKey(b"")


class HashedStore(Protocol):
    """The parts of a `RecordStore` that the trees need."""

    @property
    def damaged_keys(self) -> Collection[bytes]: ...

    @property
    def forest(self) -> Forest: ...

    @property
    def prefetcher(self) -> Prefetcher: ...

    def get(self, key: ItemKey) -> bytes | None: ...

    def scan(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> list[tuple[ItemKey, bytes]]: ...

    def scan_keys(self, after: ItemKey, until: ItemKey, limit: int) -> list[ItemKey]: ...

    def recent_keys(self, partition: PartitionId) -> list[ItemKey]: ...

    def put_meta(self, name: str, value: bytes, token: Hashable = None) -> None: ...

    def refusal(self) -> str | None: ...


class _Scan:
    """Collects the hashes of the tables that enter or leave one partition's trees."""

    def __init__(self, partition: PartitionId, before: Layout, after: Layout) -> None:
        self.partition, self.layout = partition, after
        self.change = compare_layouts(before, after)
        self._first = self.cursor = table_bounds(partition, self.change.tables[0])[0]
        self.until = table_bounds(partition, self.change.tables[-1])[1]
        self.found: dict[int, HashTree] = {}

    def has_passed(self, key: ItemKey) -> bool:
        return self._first < key <= self.cursor

    def add(self, key: ItemKey, delta: int) -> None:
        table = table_of_key(key)
        for n in self.change.leaving.get(table, 0), self.change.entering.get(table, 0):
            if n:
                if n not in self.found:
                    self.found[n] = HashTree()
                self.found[n].change_item(key, leaf_of(key), delta)

    def advance(self, last: ItemKey) -> None:
        """Move the cursor to `last`, or further if that is in a table that stays as it is."""
        tables = self.change.tables
        table = tables[bisect_left(tables, table_of_key(last))]
        self.cursor = max(last, table_bounds(self.partition, table)[0])


class MerkleTrees:
    """The trees of one forest in one epoch, and the items under their leaves."""

    def __init__(
        self,
        store: HashedStore,
        ring: Ring,
        me: NodeId,
        tables: tuple[TableConfig, ...],
        target: Ring | None = None,
        hash_item: Callable[[ItemKey, bytes | None], int] = fingerprint,
    ) -> None:
        """Partitions of the `target` ring are hashed too, while they are copied."""
        self.hash_item = hash_item
        """Returns an item's share of its leaf; 0 without a record."""
        self._store = store
        self._partitions = ring.partitions
        self.forest: Forest = store.forest
        self.prefetcher: Prefetcher = store.prefetcher
        self.lost: Callable[[PartitionId], None]
        """Called with the partition when a record is found corrupt or missing."""
        self.swept: Callable[[PartitionId], None]
        """Called with a partition whose last rows a sweep has read."""
        self.on_rescan: Callable[[PartitionId], None] = lambda _: None
        """Called with a partition whose trees were cleared."""
        self.absences = Absences()
        self.copies: dict[TableId, int] = {}
        """The placement of each table."""
        factors = sorted({self.place(table) for table in tables})
        self._names = {(each, n): None for n in factors for each in ring.primaries_of(me, n)}
        self._hashed: dict[PartitionId, tuple[int, ...]] = {}
        """The placements that are hashed in each partition, in ascending order."""
        for n in factors:
            for each in {*ring.primaries_of(me, n), *(target or ring).primaries_of(me, n)}:
                self._hashed[each] = (*self._hashed.get(each, ()), n)
        self._planned: dict[tuple[int, ...], Layout] = {}
        """The layout that follows from each such list."""
        self._is_alone = ring.names == (me,) and target is None
        self._saves_scans = True
        self._unbuilt: dict[PartitionId, None] = {}
        """The partitions in which tables have yet to enter or leave the trees."""
        self.forest.on_clear = self._schedule_scan
        self._scan: _Scan | None = None
        self._audit_first = self._audit_cursor = _NO_KEY
        self._audit_root = 0
        """The XOR of the hashes of the records between those two keys."""
        self._audit_sketches: dict[int, KeySketch] = {}
        """Their sketches, by placement."""
        self._last_key = _NO_KEY
        self._last_record: bytes | None = None
        """The result of the last `get`, until the next write. It spares that write a read."""
        self.copies.update(self.list_copies(tables))
        self._plan_scans(None)

    def get(self, key: ItemKey) -> bytes | None:
        try:
            record = self._store.get(key)
        except CorruptData:
            # Registers and hints are stored beyond the last partition, outside these trees.
            if (partition := partition_of_key(key)) < self._partitions:
                self.lost(partition)
            raise
        self._last_key, self._last_record = key, record
        return record

    def scan(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> list[tuple[ItemKey, bytes]]:
        return self._store.scan(after, until, limit, reverse=reverse)

    def recent_keys(self, partition: PartitionId) -> list[ItemKey]:
        return self._store.recent_keys(partition)

    @property
    def damaged_keys(self) -> Collection[bytes]:
        return self._store.damaged_keys

    def put_meta(self, name: str, value: bytes, token: Hashable = None) -> None:
        self._store.put_meta(name, value, token)

    def refusal(self) -> str | None:
        return self._store.refusal()

    def list_paused(self) -> Collection[TreeName]:
        """Return the trees that repair must not fill now."""
        return ()

    def may_unblock_gc(self, partition: PartitionId) -> bool:
        """Return whether a full disk takes a partition's values, as tombstone GC needs them."""
        return False

    def place(self, table: TableConfig) -> int:
        """Return the placement whose owners compare a table."""
        return table.placement

    def list_copies(self, tables: tuple[TableConfig, ...]) -> dict[TableId, int]:
        """Return the placement of each table that is hashed."""
        return {table.id: self.place(table) for table in tables}

    def set_tables(self, tables: tuple[TableConfig, ...]) -> None:
        """Schedule the scans that make the trees cover these tables, whose N must have trees."""
        copies = self.list_copies(tables)
        self._scan = None
        self._audit_first = self._audit_cursor = _NO_KEY
        # Nobody waits for the trees of a single node, so a drop is not worth a checkpoint.
        self._saves_scans = not self._is_alone or (self._saves_scans and bool(self._unbuilt))
        if copies == self.copies:
            return
        created = frozenset(copies.keys() - self.copies.keys())
        self.copies.clear()
        self.copies.update(copies)
        self._planned = {}
        # Only a peer could have sent records of a table before this node knew it.
        self._plan_scans(created if self._is_alone else None)

    def _plan_scans(self, empty: frozenset[TableId] | None) -> None:
        """Apply the changes that take no scan, and list the partitions that need one.

        `empty`, for a node without peers, has the tables that cannot have records.
        """
        forest = self.forest
        steps: dict[tuple[Layout, Layout, bool], tuple[Layout, Layout, bool]] = {}
        self._unbuilt = {}
        for partition in sorted({*self._hashed, *forest.partitions()}):
            before, planned = forest.layout(partition), self._plan_layout(partition)
            if before is planned:
                continue
            case = before, planned, empty is not None and not forest.combined_root(partition)
            if case not in steps:
                kept = drop_unneeded_trees(before, planned)
                known = kept if empty is None else _skip_scans(kept, planned, empty, case[2])
                steps[case] = kept, known, bool(compare_layouts(known, planned).tables)
            kept, known, needs_scan = steps[case]
            if kept is not before:
                forest.set_layout(partition, kept)
            if known is not kept:
                forest.set_layout(partition, known)
            if needs_scan:
                self._unbuilt[partition] = None
        if not self._unbuilt and self._saves_scans:
            forest.finish_scans()

    def tree(self, name: TreeName) -> HashTree | None:
        """Return a tree, or None if it is not owned or not built yet."""
        if name[0] in self._unbuilt or name not in self._names:
            return None
        return self.forest.tree(name[0], name[1])

    def list_hashed(self, partition: PartitionId) -> list[int]:
        """Return the placements with which this node owns a partition, or is about to."""
        return list(self._hashed.get(partition, ()))

    def pack_leaves(self, name: TreeName) -> bytes:
        """Return the leaves of such a tree; empty for another one, or if it is not built yet."""
        if name[0] in self._unbuilt or name[1] not in self._hashed.get(name[0], ()):
            return b""
        return self.forest.tree(name[0], name[1]).pack_leaves()

    def name_of(self, key: ItemKey) -> TreeName | None:
        """Return the name of an item's tree, or None if this node is not an owner."""
        name = partition_of_key(key), self.copies.get(table_of_key(key), 0)
        return name if name in self._names else None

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
        return self._names.keys()

    def unbuilt_count(self) -> int:
        """Return the number of partitions still to scan."""
        return len(self._unbuilt)

    def grow(self) -> None:
        """Do one step of building the missing trees."""
        left = ROWS_MAX
        while left > 0 and self._unbuilt:
            if self._scan is None:
                partition = next(iter(self._unbuilt))
                before = self.forest.layout(partition)
                self._scan = _Scan(partition, before, self._plan_layout(partition))
            if not self.prefetcher.load_range(self._scan.cursor, self._scan.until, ROWS_MAX):
                return
            left -= SCAN_ROWS + self._continue_scan(self._scan, left)
        if not self._unbuilt and self._saves_scans:
            self.forest.finish_scans()

    def audit(
        self, partition: PartitionId, after: ItemKey, rows: list[tuple[ItemKey, bytes]], last: bool
    ) -> None:
        """Check the trees against the `rows` that a sweep has just read after a key.

        Saved hashes would otherwise hide a record that the disk lost without a checksum error.
        The sketches are replaced, because release 0.2.0 saved none.
        """
        first, _ = partition_bounds(partition)
        if after == first and partition not in self._unbuilt:
            self._audit_first, self._audit_cursor, self._audit_root = first, first, 0
            self.absences.begin_audit(partition)
            self._audit_sketches = {n: KeySketch() for n in self.forest.list_factors(partition)}
        if last:
            self.forest.next_audit = partition + 1
            self.swept(partition)
        if (self._audit_first, self._audit_cursor) != (first, after):
            return
        for key, record in rows:
            self._add_to_audit(key, self.hash_item(key, record))
        if not last:
            self._audit_cursor = rows[-1][0]
            return
        self._audit_first = self._audit_cursor = _NO_KEY
        if self._audit_root != self.forest.combined_root(partition):
            self._invalidate(partition)
            return
        self.absences.pass_audit(partition)
        for n, sketch in self._audit_sketches.items():
            self.forest.tree(partition, n).sketch = sketch

    def _add_to_audit(self, key: ItemKey, delta: int) -> None:
        if key > self._audit_first and self.forest.find_tree(key) is not None:
            self._audit_root ^= delta
            self._audit_sketches[self.copies[table_of_key(key)]].change(key, delta)

    def _plan_layout(self, partition: PartitionId) -> Layout:
        hashed = self._hashed.get(partition)
        if hashed is None:
            return NO_TABLES
        if hashed not in self._planned:
            tables = {table: n for table, n in self.copies.items() if n in hashed}
            self._planned[hashed] = build_layout(tables)
        return self._planned[hashed]

    def _continue_scan(self, scan: _Scan, rows_max: int) -> int:
        """Hash the next rows of a partition and return their number."""
        rows = self._store.scan(scan.cursor, scan.until, rows_max)
        for key, record in rows:
            scan.add(key, self.hash_item(key, record))
        if len(rows) == rows_max:
            scan.advance(rows[-1][0])
        else:
            self._finish_scan(scan)
        return len(rows)

    def _finish_scan(self, scan: _Scan) -> None:
        partition, layout = scan.partition, scan.layout
        self._scan = None
        if self.report_corruption(partition) and scan.change.leaving:
            self.forest.clear(partition)  # the hash of a corrupt record cannot be removed
            return
        del self._unbuilt[partition]
        if scan.found:
            self.forest.apply_scan(partition, layout, scan.found)
        else:
            self.forest.set_layout(partition, layout)

    def report_corruption(self, partition: PartitionId) -> bool:
        """Check for corrupt records, which scans skip silently."""
        damaged, prefix = self._store.damaged_keys, partition.to_bytes(2, "big")
        found = len(damaged) >= DAMAGED_KEYS_MAX or any(key[:2] == prefix for key in damaged)
        if found:
            self.lost(partition)
        return found

    def locate(self, name: TreeName, leaves: bytes, sums: Sequence[bytes]) -> list[ItemKey] | None:
        """Return, in order, the keys in which a peer's tree differs; None if it takes a scan."""
        tree = self.tree(name)
        found = tree.locate(leaves, KeySketch(sums)) if tree is not None and leaves else None
        if found is None:
            return None
        keys = sorted([ItemKey(key) for key in found])
        is_valid = all(len(key) >= ITEM_KEY_BYTES_MIN and self.covers(name, key) for key in keys)
        return keys if is_valid else None

    def read_recent_rows(
        self, name: TreeName, leaves: Collection[int]
    ) -> list[tuple[ItemKey, bytes]]:
        """Return the records of the ROWS_MAX newest writes under `leaves`, in key order."""
        keys = [key for key in self.recent_keys(name[0]) if self._is_under(name, leaves, key)]
        return self._read_rows(sorted(keys[:ROWS_MAX]))

    def load_leaves(self, leaf_count: int, after: ItemKey, until: ItemKey) -> bool:
        """Prepare a `scan_leaves`, as a `Prefetcher` does."""
        if leaf_count <= SPARSE_LEAVES:
            return self.prefetcher.load_key_range(after, until, ROWS_MAX)
        return self.prefetcher.load_range(after, until, ROWS_MAX)

    def scan_leaves(
        self, name: TreeName, leaves: Collection[int], after: ItemKey, until: ItemKey
    ) -> tuple[list[tuple[ItemKey, bytes]], ItemKey | None]:
        """Return the records under `leaves` among the next ROWS_MAX with after < key < until.

        Also return the last key that was examined, or None if the range has ended.
        """
        if len(leaves) <= SPARSE_LEAVES:
            keys = self._store.scan_keys(after, until, ROWS_MAX)
            rows = self._read_rows([key for key in keys if self._is_under(name, leaves, key)])
        else:
            rows = self._store.scan(after, until, ROWS_MAX)
            keys = [key for key, _ in rows]
            rows = [row for row in rows if self._is_under(name, leaves, row[0])]
        self.report_corruption(name[0])
        return rows, keys[-1] if len(keys) == ROWS_MAX else None

    def _is_under(self, name: TreeName, leaves: Collection[int], key: ItemKey) -> bool:
        return leaf_of(key) in leaves and self.copies.get(table_of_key(key), 0) == name[1]

    def _read_rows(self, keys: list[ItemKey]) -> list[tuple[ItemKey, bytes]]:
        """Return the records of those keys that have an intact one."""
        rows: list[tuple[ItemKey, bytes]] = []
        for key in keys:
            record = self.held(key)
            if record is not None:
                rows.append((key, record))
        return rows

    def validate(self) -> None:
        """Assert that the trees match the store. For tests only: it reads every record."""
        for partition, n in self._names:
            if (tree := self.tree((partition, n))) is not None:
                fresh = HashTree()
                for key, record in self._store.scan(*partition_bounds(partition), 1 << 30):
                    if self.copies.get(table_of_key(key)) == n:
                        fresh.change(leaf_of(key), self.hash_item(key, record))
                assert fresh == tree, f"the tree of partition {partition}, N={n} is stale"

    def announce(self, key: ItemKey, record: bytes | None) -> None:
        """Hash a write, or a removal, which must reach the store next."""
        if key != self._last_key and not self._read_if_hashed(key):
            return
        hash_item = self.hash_item
        self.announce_delta(key, hash_item(key, self._last_record) ^ hash_item(key, record))

    def announce_delta(self, key: ItemKey, delta: int) -> None:
        """Like `announce`, for a writer that has the XOR of the item's old and new hash."""
        self._last_key = _NO_KEY
        if self._scan is not None and self._scan.has_passed(key):
            self._scan.add(key, delta)
        self.forest.change(key, delta)
        if key <= self._audit_cursor:
            self._add_to_audit(key, delta)

    def _read_if_hashed(self, key: ItemKey) -> bool:
        """Load `_last_record`. Return False if no tree or scan has its hash, or it is corrupt."""
        self._last_key, scan = _NO_KEY, self._scan
        if self.forest.find_tree(key) is None and (scan is None or not scan.has_passed(key)):
            return False
        try:
            self._last_record = self._store.get(key)
        except CorruptData:
            self._invalidate(partition_of_key(key))
            return False
        return True

    def _invalidate(self, partition: PartitionId) -> None:
        """Rebuild a partition's trees, because a lost record's hash cannot be removed."""
        self.lost(partition)
        self.forest.clear(partition)

    def _schedule_scan(self, partition: PartitionId) -> None:
        """Restart all work on a partition whose trees were cleared."""
        self.absences.forget(partition)
        self.on_rescan(partition)
        if self._plan_layout(partition).tables:
            self._unbuilt[partition] = None
            self._saves_scans = True
        else:
            self._unbuilt.pop(partition, None)
        if self._scan is not None and self._scan.partition == partition:
            self._scan = None
        if self._audit_first == partition_bounds(partition)[0]:
            self._audit_first = self._audit_cursor = _NO_KEY


def _skip_scans(
    layout: Layout, planned: Layout, empty: frozenset[TableId], is_blank: bool
) -> Layout:
    """Add the `empty` tables and, if the trees are blank, remove those that only leave."""
    change = compare_layouts(layout, planned)
    added = [(table, n) for table, n in change.entering.items() if table in empty]
    removed = [(table, 0) for table in change.leaving if is_blank and table not in change.entering]
    return amend_layout(layout, (*added, *removed))


class MerkleStore(MerkleTrees):
    """A `RecordStore` that hashes and indexes every write of a record."""

    def __init__(
        self,
        store: RecordStore,
        ring: Ring,
        me: NodeId,
        tables: tuple[TableConfig, ...],
        target: Ring | None = None,
    ) -> None:
        super().__init__(store, ring, me, tables, target)
        self._engine = store
        self._gaining: set[TreeName] = set()
        for before, n in {
            (table.sides[0], table.placement) for table in tables if not table.is_strong
        }:
            if before != n:
                gained = set(ring.primaries_of(me, n)).difference(ring.primaries_of(me, before))
                self._gaining.update([(partition, n) for partition in gained])
        self.register_forest: Forest = store.register_forest
        self.due_index: DueIndex = store.due_index
        self.feed: LogFeed = store.feed
        self.gc_repairs_through = -1
        """The last partition whose repair may use the disk reserve. Tombstone GC sets it."""
        self.tombstone_runs = TombstoneRuns()
        """For range reads. They are kept here because every write of an item passes through."""

    def head(self, key: ItemKey, size: int) -> bytes | None:
        return self._engine.head(key, size)

    def put(self, key: ItemKey, record: bytes, token: Hashable) -> None:
        if (due := find_record_due(record)) is not None:
            before = self._last_record if key == self._last_key else self.held(key)
            was = find_deletion_due(before) if due[0] == DELETED_RECORD else find_expiry_due(before)
            self.due_index.record_write(key, was, due)
        self.announce(key, record)
        if self.tombstone_runs.firsts:
            self.tombstone_runs.split(key)
        self._engine.put(key, record, token)

    def is_durable(self, key: ItemKey) -> bool:
        return self._engine.is_durable(key)

    def delete(self, key: ItemKey, token: Hashable) -> None:
        self.announce(key, None)
        self._engine.delete(key, token)

    def get_meta(self, name: str) -> bytes | None:
        return self._engine.get_meta(name)

    def scan_keys(self, after: ItemKey, until: ItemKey, limit: int) -> list[ItemKey]:
        return self._engine.scan_keys(after, until, limit)

    def recent_registers(self, partition: PartitionId) -> list[ItemKey]:
        return self._engine.recent_registers(partition)

    def pinned(self) -> Pinned:
        return self._engine.pinned()

    def changed(self, position: int, limit: int) -> ChangeLogPage:
        return self._engine.changed(position, limit)

    def watch(self, table: TableId, position: int, limit: int) -> ChangeLogPage:
        return self._engine.watch(table, position, limit)

    def unwatch(self, is_dropped: Callable[[TableId], bool]) -> None:
        self._engine.unwatch(is_dropped)

    def written(self, key: ItemKey, position: int) -> KeyWrites:
        return self._engine.written(key, position)

    def compact(self) -> None:
        self._engine.compact()

    def disk_status(self) -> dict[str, Any]:
        return self._engine.disk_status()

    def list_paused(self) -> Collection[TreeName]:
        """Return the trees that gain an altered table, while only the headroom is left."""
        return self._gaining if self._gaining and not self.copy_room_bytes() else ()

    def is_copy_paused(self, key: ItemKey) -> bool:
        """Return whether an item is in one of the trees of `list_paused`."""
        return self.name_of(key) in self.list_paused()

    def copy_room_bytes(self) -> int:
        return self._engine.copy_room_bytes()

    def may_unblock_gc(self, partition: PartitionId) -> bool:
        return partition <= self.gc_repairs_through and self.has_repair_reserve()

    def has_repair_reserve(self) -> bool:
        return self._engine.has_repair_reserve()

    def has_reserve(self) -> bool:
        return self._engine.has_reserve()

    def validate(self) -> None:
        super().validate()
        for partition in {name[0] for name in self.names() if self.tree(name) is not None}:
            for _, record in self.scan(*partition_bounds(partition), 1 << 30):
                mark = record[MARK_AT : MARK_AT + MARK_BYTES]
                assert mark == compute_mark(decode_record(record)), "wrong stored hash"
