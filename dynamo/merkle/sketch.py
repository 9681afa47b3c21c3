"""A sketch from which two replicas can compute the keys of a few items that differ.

Invariant: sum j is the XOR of the keys of the items whose hash has bit j set.

Let one item differ under a leaf, and let d be the XOR of both replicas' hashes of that leaf. Their
sums j then differ by the item's key exactly if d has bit j. With several such leaves, the sums form
a system of linear equations over GF(2), whose unknowns are the keys.

A sketch is only a hint. Repair scans a leaf that has no solution, or that its solution did not fix.

Solving fails if two differing items share a leaf, a key exceeds 4,096 bytes, or the equations have
no unique solution. The chance of the last is one in 65,536 for one key, and one in 16 for twelve.

See design/repair.md#finding-missed-writes.
"""

import struct
from collections.abc import Sequence
from functools import partial, reduce
from itertools import compress, repeat
from operator import itemgetter, xor
from typing import Any, Final

SUMS: Final = 16
"""Equations, one for each bit of a hash's low two bytes. A write updates half of them."""
UNKNOWNS_MAX: Final = 12
"""The spare equations check the solution."""
KEY_BYTES_MAX: Final = 4096
"""Longer keys, which the default limits refuse, cannot be located."""
PENDING_MAX: Final = 32
"""Writes that are added to the sums together, because hundreds of trees' sums do not stay in the
processor's cache. Raising it: saving the trees pauses the node longer; lowering it: slower puts."""
_WRITE_BYTES: Final = 256
"""A longer key counts as several pending writes."""

_HAS_BIT: Final = [bytes([byte >> bit & 1 for byte in range(256)]) for bit in range(8)]
_xor_all: Final = partial(reduce, xor)
_cut_key: Final = itemgetter(slice(KEY_BYTES_MAX))
_mark_key: Final = b"\x01".__add__
"""The mark keeps a key's leading zeros in its number."""


class KeySketch:
    """The sums of one Merkle tree. Its size depends only on the longest key."""

    __slots__ = ("_pending", "_room_bytes", "_sums")

    def __init__(self, dumped: Sequence[bytes] = ()) -> None:
        """Start empty, or from the result of `dump`."""
        self._sums = [int.from_bytes(each, "big") for each in dumped] if dumped else [0] * SUMS
        self._pending: list[Any] = []
        """Keys and deltas in turn: pairs would be further objects to fetch from memory."""
        self._room_bytes = PENDING_MAX * _WRITE_BYTES

    def change(self, key: bytes, delta: int) -> None:
        """Account for a write; `delta` is the XOR of the item's old and new hash."""
        self._pending += key, delta
        self._room_bytes -= max(len(key), _WRITE_BYTES)
        if self._room_bytes <= 0:
            self._update_sums()

    def _update_sums(self) -> list[int]:
        keys, deltas = self._pending[::2], self._pending[1::2]
        if keys:
            self._pending, self._room_bytes = [], PENDING_MAX * _WRITE_BYTES
            numbers = [*map(int.from_bytes, map(_mark_key, map(_cut_key, keys)))]
            words = struct.pack(f"<{len(deltas)}Q", *deltas)
            masks = [*map(words[::8].translate, _HAS_BIT), *map(words[1::8].translate, _HAS_BIT)]
            terms = map(compress, repeat(numbers), masks)
            self._sums = [*map(_xor_all, terms, self._sums, strict=False)]
        return self._sums

    def merge(self, other: KeySketch) -> None:
        """XOR another sketch in: this adds its items, or removes those that are in both."""
        self._sums = [one ^ two for one, two in zip(self._sums, other._update_sums(), strict=True)]

    def copy(self) -> KeySketch:
        """Return an independent sketch, and leave the pending writes to its `dump`."""
        copy = KeySketch()
        copy._sums = self._sums  # They are replaced, never changed.
        copy._pending = self._pending[:]
        copy._room_bytes = self._room_bytes
        return copy

    def dump(self) -> tuple[bytes, ...]:
        return tuple([_to_bytes(each) for each in self._update_sums()])

    def solve(self, other: KeySketch, deltas: list[int]) -> list[bytes] | None:
        """Return the key that each leaf's delta stands for, or None without a unique solution."""
        if len(deltas) > UNKNOWNS_MAX:
            return None
        ours, theirs = self._update_sums(), other._update_sums()
        rows = [(_gather_bit(deltas, bit), ours[bit] ^ theirs[bit]) for bit in range(SUMS)]
        for column in range(len(deltas)):  # Gauss-Jordan elimination
            candidates = [at for at in range(column, SUMS) if rows[at][0] >> column & 1]
            if not candidates:
                return None
            pivot = rows.pop(candidates[0])
            rows = [
                (mask ^ pivot[0], total ^ pivot[1]) if mask >> column & 1 else (mask, total)
                for mask, total in rows
            ]
            rows.insert(column, pivot)
        if any(total for _, total in rows[len(deltas) :]):
            return None
        return [_to_bytes(total)[1:] for _, total in rows[: len(deltas)]]


def _gather_bit(deltas: list[int], bit: int) -> int:
    """Return a mask of the deltas that have this bit."""
    return sum([(delta >> bit & 1) << index for index, delta in enumerate(deltas)])


def _to_bytes(number: int) -> bytes:
    return number.to_bytes((number.bit_length() + 7) // 8, "big")
