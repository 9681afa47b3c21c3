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
from itertools import groupby, takewhile
from typing import Final

import msgpack
from zlib_ng import zlib_ng

from dynamo.merkle.layout import NO_TABLES, Layout, amend_layout, compare_layouts, unpack_layout
from dynamo.merkle.sketch import KeySketch
from dynamo.merkle.tree import LEAVES, ROOT, HashTree, leaf_of
from dynamo.model.keys import HINT_PREFIX, REGISTERS
from dynamo.model.types import PartitionId
from dynamo.util.packed_arrays import join_array, split_array

SAVED_TREES_MAX: Final = 2048
"""Non-empty trees in a snapshot, each 8 KiB plus 16 keys; the other partitions are scanned after a
restart. Raising it: larger checkpoints on nodes that own thousands of partitions."""
LOGGED_TABLES: Final = 32
"""A layout change of more tables is journalled as a clear, and saved only by the next snapshot.
Raising it: larger logs when a node with many tables starts; lowering it: more scans after a
crash."""

_FORMAT: Final = 2
"""Format 1 has no sketches. Its release ignores a later one, and scans."""
# A journal entry is two words: `partition · table · action`, and an argument. An action below
# LEAVES is a leaf, and its argument is XORed into that leaf.
_ACTION_BITS: Final = 12
_ACTION_MASK: Final = (1 << _ACTION_BITS) - 1
_SET_N: Final = LEAVES
_CLEAR: Final = LEAVES + 1
_REGISTER_PREFIX: Final = REGISTERS[0]
_ENTRY: Final = struct.Struct("<QQ")

_TABLE_MASK: Final = 0xFFFFFFFF

_SavedTree = tuple[int, bytes, KeySketch]
_SavedPartition = tuple[int, Layout, list[_SavedTree]]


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
        self._layouts: dict[int, Layout] = {}
        self._trees: dict[int, dict[int, HashTree]] = {}
        self.unhashed_writes = 0
        """The writes and deletes of records that no tree hashes, such as unowned ones."""
        self._hashed_key: bytes | None = None
        self._has_unsaved_scan = False
        self.wants_snapshot = False
        """Whether a checkpoint would spare the next start a scan."""
        self.next_audit = 0
        """The partition at which the sweep resumes after a restart."""
        self.on_clear: Callable[[PartitionId], None] = lambda _: None

    def partitions(self) -> list[PartitionId]:
        """Return the partitions that have a hashed table."""
        return [PartitionId(partition) for partition in self._layouts]

    def layout(self, partition: PartitionId) -> Layout:
        return self._layouts.get(partition, NO_TABLES)

    def find_tree(self, key: bytes) -> HashTree | None:
        """Return the tree that hashes an item, if any."""
        partition = int.from_bytes(key[:2])
        layout = self._layouts.get(partition)
        if layout is None:
            return None
        return self._trees[partition].get(layout.tables.get(int.from_bytes(key[2:6]), 0))  # type: ignore[call-overload]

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
        tree = self.find_tree(key)
        if tree is None:
            return
        leaf = leaf_of(key)
        tree.change(leaf, delta)
        tree.sketch.change(key, delta)
        self._hashed_key = key
        if key in self._journal:
            delta ^= _ENTRY.unpack(self._journal[key])[1]
        if self._on_logged is not None:
            self._journal[key] = _ENTRY.pack(int.from_bytes(key[:6]) << _ACTION_BITS | leaf, delta)

    def check_write(self, key: bytes) -> None:
        """Clear the partition unless `change` announced this write. Engines call it for each."""
        if key == self._hashed_key:
            self._hashed_key = None
        elif self._registers is not None and key.startswith(_REGISTER_PREFIX):
            self._registers.check_write(key[6:])
        elif self.find_tree(key) is not None:
            self.clear(PartitionId(key[0] << 8 | key[1]))
        elif not key.startswith(HINT_PREFIX):
            self.unhashed_writes += 1

    def set_layout(self, partition: PartitionId, layout: Layout) -> None:
        """Change which tables are hashed.

        Those that enter or leave must have no records in the partition, unless their whole tree is
        being removed.
        """
        change = compare_layouts(self.layout(partition), layout)
        if not change.tables:
            return
        self._set_layout(partition, layout)
        if len(change.tables) > LOGGED_TABLES:
            self._log([_pack_entry(partition, 0, _CLEAR, 0)])
            self._has_unsaved_scan = self._has_unsaved_scan or bool(layout.tables)
            return
        entries = [_pack_entry(partition, table, _SET_N, 0) for table in change.leaving]
        for table, n in change.entering.items():
            entries.append(_pack_entry(partition, table, _SET_N, n))
        self._log(entries)

    def apply_scan(
        self, partition: PartitionId, layout: Layout, found: dict[int, HashTree]
    ) -> None:
        """Change which tables are hashed. `found` has, by N, the hashes that enter or leave."""
        self._set_layout(partition, layout)
        for n, tree in found.items():
            self._trees[partition][n].merge(tree)
        # These hashes are too many for the log, so only the next snapshot saves them.
        self._log([_pack_entry(partition, 0, _CLEAR, 0)])
        self._has_unsaved_scan = True

    def finish_scans(self) -> None:
        """Ask for a snapshot if a scan found hashes that are not saved."""
        self.wants_snapshot = self._has_unsaved_scan

    def clear(self, partition: PartitionId) -> None:
        """Forget a partition's trees."""
        self._set_layout(partition, NO_TABLES)
        self._log([_pack_entry(partition, 0, _CLEAR, 0)])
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
            self._layouts.clear()
            self._trees.clear()
            return
        keys_by_word: dict[int, list[bytes]] = {}
        for key in written:
            if isinstance(key, bytes):
                address = int.from_bytes(key[:6], "big") << _ACTION_BITS
                keys_by_word.setdefault(address | leaf_of(key), []).append(key)
        for (partition, kind, _), run in groupby(_ENTRY.iter_unpack(journal), _classify_entry):
            if kind == _CLEAR:
                self._set_layout(partition, NO_TABLES)
            elif kind == _SET_N:
                changes = tuple([(word >> _ACTION_BITS & _TABLE_MASK, n) for word, n in run])
                self._set_layout(partition, amend_layout(self.layout(partition), changes))
            else:
                for word, delta in run:
                    self._replay_write(word, delta, keys_by_word.get(word, [b""]))

    def _replay_write(self, word: int, delta: int, keys: list[bytes]) -> None:
        tree = self.find_tree((word >> _ACTION_BITS).to_bytes(6, "big"))
        if tree is not None:
            tree.change_item(keys.pop(0) if len(keys) > 1 else keys[0], word & _ACTION_MASK, delta)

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
        for saved in split_array(zlib_ng.decompress(packed)):
            packed_partition, layout, trees = split_array(saved)
            partition = msgpack.unpackb(packed_partition)
            self._set_layout(partition, unpack_layout(layout))
            for n, leaves, *sums in msgpack.unpackb(trees):
                self._trees[partition][n].load(leaves)
                self._trees[partition][n].sketch = KeySketch(sums[0] if sums else ())

    def _copy_partitions(self) -> Iterator[_SavedPartition]:
        left = SAVED_TREES_MAX
        for partition, layout in self._layouts.items():
            used = [(n, at) for n, at in self._trees[partition].items() if not at.is_untouched()]
            if len(used) <= left:
                left -= len(used)
                yield partition, layout, [(n, at.dump(), at.sketch.copy()) for n, at in used]

    def _set_layout(self, partition: int, layout: Layout) -> None:
        before = self._layouts.get(partition, NO_TABLES)
        if not layout.tables:
            self._layouts.pop(partition, None)
            self._trees.pop(partition, None)
            return
        self._layouts[partition] = layout
        if layout.factors != before.factors:
            trees = self._trees.get(partition, {})
            self._trees[partition] = {n: trees.get(n) or HashTree() for n in sorted(layout.factors)}

    def _log(self, entries: list[bytes]) -> None:
        if self._on_logged is None:
            return
        journal = self._journal
        if journal and isinstance(next(reversed(journal)), bytes):
            # A later write must not join an entry from before this change.
            keys = [*takewhile(lambda key: isinstance(key, bytes), reversed(journal))]
            entries = [*map(journal.pop, reversed(keys)), *entries]
        for entry in entries:
            journal[len(journal)] = entry
        self._on_logged()


def _pack_entry(partition: int, table: int, action: int, argument: int) -> bytes:
    return _ENTRY.pack((partition << 32 | table) << _ACTION_BITS | action, argument)


def _classify_entry(entry: tuple[int, int]) -> tuple[PartitionId, int, bool]:
    """Return the key by which adjacent entries are grouped for replay.

    Removals stay apart from additions, because a tree ends with its last table.
    """
    word, argument = entry
    action = word & _ACTION_MASK
    return PartitionId(word >> _ACTION_BITS + 32), action if action >= LEAVES else 0, not argument


def _encode_snapshot(number: int, next_audit: int, partitions: list[_SavedPartition]) -> bytes:
    """Each partition is encoded by itself, so that the event loop gets the GIL in between."""
    compressor = zlib_ng.compressobj(1)  # The leaves of a small store are mostly zeros.
    parts = [compressor.compress(msgpack.Packer().pack_array_header(len(partitions)))]
    for partition, layout, trees in partitions:
        dumped = msgpack.packb([_dump_tree(tree) for tree in trees])
        fields = [msgpack.packb(partition), layout.packed, dumped]
        parts.append(compressor.compress(join_array(fields)))
    packed = b"".join([*parts, compressor.flush()])
    encoded: bytes = msgpack.packb((_FORMAT, number, next_audit, packed))
    return encoded


def _dump_tree(tree: _SavedTree) -> tuple[object, ...]:
    n, leaves, sketch = tree
    return n, leaves, sketch.dump()
