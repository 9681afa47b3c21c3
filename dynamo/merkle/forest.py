"""All Merkle trees of one store. They outlive ring epochs and restarts.

    checkpoint:  a snapshot of leaves and sketches, stamped with the last log group that it covers
    log group:   a journal of the changes to the leaves that the group's writes caused

A partition's *layout* lists the tables that are hashed, each with its N. There is one tree per N.
The registers of strong tables have a forest of their own, in which keys are item keys.

Invariant: each tree is the XOR of the hashes of the records in its tables. Whatever could break
that clears the partition, which is then scanned again. Replay may restore fewer tables than were
hashed before a crash, but never a wrong hash. A sketch may be wrong until the next audit.

A node must scan the affected partitions once, to compute their Merkle trees, after these events:

- You ran `dynamo-node recover`.
- A table's N changed.
- A release that does not save the trees wrote to the store last.

Format 2 of the saved trees adds the sketches. At most 2,048 non-empty trees are saved, and the rest
are scanned at each start.

See design/storage.md#saved-merkle-trees.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import takewhile
from typing import Final

import msgpack
from zlib_ng import zlib_ng

from dynamo.merkle.sketch import KeySketch
from dynamo.merkle.tree import LEAVES, ROOT, HashTree, leaf_of
from dynamo.model.keys import REGISTERS
from dynamo.model.types import PartitionId, TableId

Layout = dict[TableId, int]
"""N by table."""

SAVED_TREES_MAX: Final = 2048
"""Non-empty trees in a snapshot, each 8 KiB plus 16 keys; the other partitions are scanned after a
restart. Raising it: larger checkpoints on nodes that own thousands of partitions."""

_FORMAT: Final = 2
"""Format 1 has no sketches. Its release ignores a later one, and scans."""
# A journal entry is two words: `partition · table · action`, and an argument. An action below
# LEAVES is a leaf, and its argument is XORed into that leaf.
_ACTION_BITS: Final = 12
_SET_N: Final = LEAVES
_CLEAR: Final = LEAVES + 1
_REGISTER_PREFIX: Final = REGISTERS[0]
_ENTRY: Final = struct.Struct("<QQ")

_SavedTree = tuple[int, bytes, tuple[bytes, ...]]
_SavedPartition = tuple[int, list[tuple[TableId, int]], list[_SavedTree]]


class Forest:
    """The trees, and the journal of their changes since the last log group."""

    def __init__(
        self, *, on_logged: Callable[[], None] | None = None, registers: Forest | None = None
    ) -> None:
        """With `on_logged`, which follows each change of a layout, the owner must call
        `take_journal` for every log group. `registers` is told of the writes of registers."""
        self._on_logged, self._registers = on_logged, registers
        self._journal: dict[bytes | int, bytes] = {}
        """The entries by index, and after the last change of a layout by key. One entry per key
        lets `replay` match them up."""
        self._layouts: dict[PartitionId, Layout] = {}
        self._trees: dict[PartitionId, dict[int, HashTree]] = {}
        self.by_prefix: dict[bytes, tuple[HashTree, int]] = {}
        """Each hashed table's tree and journal address, by key prefix (partition and table)."""
        self._hashed_key: bytes | None = None
        self._has_unsaved_scan = False
        self.wants_snapshot = False
        """Whether a checkpoint would spare the next start a scan."""
        self.next_audit = 0
        """The partition at which the sweep resumes after a restart."""
        self.on_clear: Callable[[PartitionId], None] = lambda _: None

    def partitions(self) -> list[PartitionId]:
        """Return the partitions that have a hashed table."""
        return list(self._layouts)

    def layout(self, partition: PartitionId) -> Layout:
        """Return a copy of a partition's layout."""
        return dict(self._layouts.get(partition, {}))

    def find_n(self, partition: PartitionId, table: TableId) -> int:
        """Return the N under which a table is hashed, or 0."""
        layout = self._layouts.get(partition)
        return 0 if layout is None else layout.get(table, 0)

    def list_factors(self, partition: PartitionId) -> list[int]:
        """Return the N of each tree of a partition."""
        return list(self._trees.get(partition, {}))

    def tree(self, partition: PartitionId, n: int) -> HashTree:
        """Return the tree for an N, which is empty if no hashed table has that N."""
        return self._trees.get(partition, {}).get(n) or HashTree()

    def combined_root(self, partition: PartitionId) -> int:
        """Return the XOR of all item hashes in a partition."""
        root = 0
        for tree in self._trees.get(partition, {}).values():
            root ^= tree.hash(ROOT)
        return root

    def change(self, key: bytes, delta: int) -> None:
        """Account for the write of `key` that follows, if its table is hashed."""
        try:
            tree, address = self.by_prefix[key[:6]]
        except KeyError:
            return
        leaf = leaf_of(key)
        tree.change(leaf, delta)
        tree.sketch.change(key, delta)
        self._hashed_key = key
        if key in self._journal:
            delta ^= _ENTRY.unpack(self._journal[key])[1]
        if self._on_logged is not None:
            self._journal[key] = _ENTRY.pack(address | leaf, delta)

    def check_write(self, key: bytes) -> None:
        """Clear the partition unless `change` announced this write. Engines call it for each."""
        if key == self._hashed_key:
            self._hashed_key = None
        elif self._registers is not None and key.startswith(_REGISTER_PREFIX):
            self._registers.check_write(key[6:])
        elif key[:6] in self.by_prefix:
            self.clear(PartitionId(key[0] << 8 | key[1]))

    def set_n(self, partition: PartitionId, table: TableId, n: int) -> None:
        """Add a table to a layout, or remove it with N = 0.

        The table must have no records in the partition, unless its whole tree is being removed.
        """
        self._set_n(partition, table, n)
        self._log(_address(partition, table) | _SET_N, n)

    def apply_scan(
        self, partition: PartitionId, changes: Layout, found: dict[int, HashTree]
    ) -> None:
        """Give some tables a new N, or 0. `found` has, by N, the hashes that enter or leave."""
        for table in changes:
            self._set_n(partition, table, 0)
        for table, n in changes.items():
            self._set_n(partition, table, n)
        for n, tree in found.items():
            self._trees[partition][n].merge(tree)
        # These hashes are too many for the log, so only the next snapshot saves them.
        self._log(_address(partition, 0) | _CLEAR, 0)
        self._has_unsaved_scan = True

    def finish_scans(self) -> None:
        """Ask for a snapshot if a scan found hashes that are not saved."""
        self.wants_snapshot = self._has_unsaved_scan

    def clear(self, partition: PartitionId) -> None:
        """Forget a partition's trees."""
        self._clear(partition)
        self._log(_address(partition, 0) | _CLEAR, 0)
        self.on_clear(partition)

    def clear_sketches(self) -> None:
        """Empty every sketch until its next audit. A wrong one may contain a deleted key."""
        for trees in self._trees.values():
            for tree in trees.values():
                tree.sketch = KeySketch()

    # Persistence

    def count_changes(self) -> int:
        """Return the number of changes that wait for the next log group."""
        return len(self._journal)

    def take_journal(self) -> bytes | None:
        """Return the changes since the last call, or None if there are no trees to keep."""
        if not self._journal:
            return b"" if self._layouts else None
        entries, self._journal = self._journal, {}
        return b"".join(entries.values()) if self._layouts else None

    def replay(self, journal: bytes | None, written: Iterable[bytes | str] = ()) -> None:
        """Apply a log group's journal. A group without one, as older releases write, clears all.

        `written` has the group's keys in the order of their first writes.
        """
        if journal is None:
            for partition in self.partitions():
                self._clear(partition)
            return
        keys_by_word: dict[int, list[bytes]] = {}
        for key in written:
            if isinstance(key, bytes):
                address = int.from_bytes(key[:6], "big") << _ACTION_BITS
                keys_by_word.setdefault(address | leaf_of(key), []).append(key)
        for word, argument in _ENTRY.iter_unpack(journal):
            prefix, action = word >> _ACTION_BITS, word & (1 << _ACTION_BITS) - 1
            if action == _CLEAR:
                self._clear(PartitionId(prefix >> 32))
            elif action == _SET_N:
                self._set_n(PartitionId(prefix >> 32), TableId(prefix & 0xFFFFFFFF), argument)
            elif (entry := self.by_prefix.get(prefix.to_bytes(6, "big"))) is not None:
                keys = keys_by_word.get(word, [b""])
                entry[0].change_item(keys.pop(0) if len(keys) > 1 else keys[0], action, argument)

    def snapshot(self, number: int) -> Callable[[], bytes]:
        """Copy the leaves as of log group `number`; return an encoder that any thread may call."""
        assert not self._journal, "the snapshot is not at a group boundary"
        self._has_unsaved_scan = self.wants_snapshot = False
        return partial(_encode_snapshot, number, self.next_audit, list(self._copy_partitions()))

    def restore(self, data: bytes, number: int) -> None:
        """Load a snapshot, unless the table has moved on from it or its format is unknown."""
        form, stamp, *fields = msgpack.unpackb(data)
        if form not in (1, _FORMAT) or stamp != number:
            return
        self.next_audit, packed = fields
        for partition, layout, trees in msgpack.unpackb(zlib_ng.decompress(packed)):
            for table, n in layout:
                self._set_n(partition, table, n)
            for n, leaves, *sums in trees:
                self._trees[partition][n].load(leaves)
                self._trees[partition][n].sketch = KeySketch(sums[0] if sums else ())

    def _copy_partitions(self) -> Iterator[_SavedPartition]:
        left = SAVED_TREES_MAX
        previous: Layout = {}
        pairs: list[tuple[TableId, int]] = []
        for partition, layout in self._layouts.items():
            trees = self._trees[partition]
            saved = [
                (n, tree.dump(), tree.sketch.dump())
                for n, tree in trees.items()
                if not tree.is_untouched()
            ]
            if len(saved) <= left:
                left -= len(saved)
                if layout != previous:  # most partitions have the same
                    previous, pairs = layout, list(layout.items())
                yield partition, pairs, saved

    def _set_n(self, partition: PartitionId, table: TableId, n: int) -> None:
        if partition not in self._layouts:
            self._layouts[partition], self._trees[partition] = {}, {}
        layout, trees = self._layouts[partition], self._trees[partition]
        address = _address(partition, table)
        prefix = (address >> _ACTION_BITS).to_bytes(6, "big")
        if n:
            layout[table] = n
            if n not in trees:
                trees[n] = HashTree()
            self.by_prefix[prefix] = trees[n], address
        elif table in layout:
            before = layout.pop(table)
            del self.by_prefix[prefix]
            if before not in layout.values():
                del trees[before]
        if not layout:
            del self._layouts[partition], self._trees[partition]

    def _clear(self, partition: PartitionId) -> None:
        for table in self.layout(partition):
            self._set_n(partition, table, 0)

    def _log(self, word: int, argument: int) -> None:
        if self._on_logged is not None:
            # A later write must not join an entry from before this change.
            keys = [*takewhile(lambda key: isinstance(key, bytes), reversed(self._journal))]
            entries = [*map(self._journal.pop, reversed(keys)), _ENTRY.pack(word, argument)]
            self._journal.update(enumerate(entries, len(self._journal)))
            self._on_logged()


def _address(partition: int, table: int) -> int:
    return (partition << 32 | table) << _ACTION_BITS


def _encode_snapshot(number: int, next_audit: int, partitions: list[_SavedPartition]) -> bytes:
    # The leaves of a small store are mostly zeros.
    packed = zlib_ng.compress(msgpack.packb(partitions), 1)
    encoded: bytes = msgpack.packb((_FORMAT, number, next_audit, packed))
    return encoded
