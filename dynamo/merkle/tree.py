"""An incremental Merkle tree that locates differences between replicas (Dynamo paper, 4.7).

                    0                           the root
          1         2    …    32                32 branches
       33 … 64   65 … 96      … 1056            1,024 leaves

Invariant: a node is the XOR of the item hashes below it, so the tree depends only on the current
items. Barring collisions (1 in 2**62), the differing leaves are those of the differing items.

A hash of the key selects the leaf, which spreads hot ranges. An update changes one leaf and the
root; branches are recomputed only when they are requested.
"""

import struct
from array import array
from functools import reduce
from operator import xor
from typing import Final

import mmh3

from dynamo.merkle.sketch import KeySketch

FANOUT: Final = 32
"""Children of a node. A tree is three levels: raising it to 64 makes 4,096 leaves."""
LEAVES: Final = FANOUT * FANOUT
"""More leaves: fewer items to list in one that differs; each costs 8 bytes in every tree."""
ROOT: Final = 0
FIRST_LEAF: Final = 1 + FANOUT
NODES: Final = FIRST_LEAF + LEAVES
TREE_BYTES: Final = 8 * NODES
"""8.3 KiB regardless of the item count, or 2.1 MiB for 256 partitions."""
CHILDREN_BYTES: Final = 8 * FANOUT
"""The wire size of one node's child hashes."""

_LEAVES: Final = struct.Struct(f">{LEAVES}Q")
_SAMPLED_LEAVES: Final = 128
_EMPTY: Final = array("Q", bytes(TREE_BYTES))
"""Shared and copied on first write, because each epoch creates hundreds of often empty trees."""


class HashTree:
    """The hashes of a set of items; the items themselves are not stored."""

    __slots__ = ("_folded", "_hashes", "_root", "sketch")

    def __init__(self) -> None:
        self._hashes = _EMPTY
        self._root = 0
        self._folded = True
        self.sketch = KeySketch()

    def change_item(self, key: bytes, leaf: int, delta: int) -> None:
        """Account for a write in the key's leaf and in the sketch."""
        self.change(leaf, delta)
        self.sketch.change(key, delta)

    def change(self, leaf: int, delta: int) -> None:
        """XOR an item's old and new hash into a leaf (0 <= leaf < LEAVES); 0 if it is absent."""
        if self._folded:  # as an untouched tree is
            self._folded = False
            if self._hashes is _EMPTY:
                self._hashes = _EMPTY[:]
        self._hashes[FIRST_LEAF + leaf] ^= delta
        self._root ^= delta

    def merge(self, other: HashTree) -> None:
        """XOR another tree in: this adds its items, or removes those that are in both."""
        for leaf, hashed in enumerate(other._hashes[FIRST_LEAF:]):
            if hashed:
                self.change(leaf, hashed)
        self.sketch.merge(other.sketch)

    def is_untouched(self) -> bool:
        """Return whether the tree has never held an item."""
        return self._hashes is _EMPTY

    def is_large(self) -> bool:
        """Return whether most of a sample of leaves hold an item, which takes about 700 items."""
        return self._hashes[-_SAMPLED_LEAVES:].count(0) < _SAMPLED_LEAVES // 2

    def is_dense(self) -> bool:
        """Return whether no leaf is empty, which takes about 7,000 items."""
        return 0 not in self._hashes[FIRST_LEAF:]

    def dump(self) -> bytes:
        """Return the leaves in the machine's byte order, which LMDB's files also use."""
        return memoryview(self._hashes)[FIRST_LEAF:].tobytes()

    def load(self, leaves: bytes) -> None:
        """Replace the content with the result of `dump`."""
        self._hashes, self._folded = array("Q", bytes(8 * FIRST_LEAF) + leaves), False
        self._root = self._nodes()[ROOT]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, HashTree) and self._nodes() == other._nodes()

    def hash(self, node: int) -> int:
        """Return a node's hash (0 <= node < NODES). The root needs no recomputation."""
        return self._root if node == ROOT else self._nodes()[node]

    def pack_leaves(self) -> bytes:
        """Pack all leaves, for `locate` on another replica."""
        return _LEAVES.pack(*self._hashes[FIRST_LEAF:])

    def locate(self, leaves: bytes, sketch: KeySketch) -> list[bytes] | None:
        """Return the keys in which another replica differs, or None if the sketches cannot tell."""
        pairs = enumerate(zip(self._hashes[FIRST_LEAF:], _LEAVES.unpack(leaves), strict=True))
        deltas = {leaf: mine ^ theirs for leaf, (mine, theirs) in pairs if mine != theirs}
        keys = self.sketch.solve(sketch, list(deltas.values()))
        return keys if keys is not None and list(map(leaf_of, keys)) == list(deltas) else None

    def child_hashes(self, node: int) -> array[int]:
        first = first_child(node)
        return (self._hashes if is_leaf(first) else self._nodes())[first : first + FANOUT]

    def _nodes(self) -> array[int]:
        """Return all hashes, recomputing inner nodes after a change (about 50 µs)."""
        hashes = self._hashes
        if not self._folded:
            for node in reversed(range(FIRST_LEAF)):
                first = first_child(node)
                hashes[node] = reduce(xor, hashes[first : first + FANOUT])
            self._folded = True
        return hashes


def leaf_of(key: bytes) -> int:
    """Return a key's leaf, using a hash independent of the partition hash."""
    return _hash(key, _SEED) % LEAVES


def first_child(node: int) -> int:
    assert ROOT <= node < FIRST_LEAF, f"node {node} has no children"
    return 1 + node * FANOUT


def is_leaf(node: int) -> bool:
    return node >= FIRST_LEAF


_SEED: Final = 0x6D65726B
_hash: Final = mmh3.mmh3_32_uintdigest
