"""The caller's side of `dynamo.strong.receipts`: operation ids that share a few slots.

Invariant: a slot has one operation at a time, and its stamps rise. An operation that ends without a
verdict never returns its slot, so that its receipt remains for an outcome lookup.

    slot = hash of its first id (8 bytes) + marker (4)

Only the marker promises this invariant. A gRPC caller that packs its own ids may give concurrent
puts the same last 12 bytes.
"""

from hashlib import blake2b
from typing import Final

from dynamo.model.types import OperationId
from dynamo.strong.receipts import STAMP_BYTES

IDLE_SLOTS_MAX: Final = 1024
"""Further slots are not used again. Lowering it leaves more receipts after each large burst."""

_MARKER: Final = b"\xffSLT"
"""Occupies the sequence number, like the marker of an idempotency key."""


def is_in_slot(operation: OperationId) -> bool:
    """Return whether the id comes from `Slots.take`."""
    return operation.endswith(_MARKER)


class Slots:
    """The idle slots of one caller, for all items."""

    def __init__(self) -> None:
        self._finished: list[OperationId] = []

    def take(self, fresh: OperationId) -> OperationId:
        """Return an id with the stamp of a new one, in an idle slot if there is one."""
        stamp = fresh[:STAMP_BYTES]
        if self._finished:
            previous = self._finished.pop()
            reused = OperationId(stamp + previous[STAMP_BYTES:])
            if reused > previous:
                return reused
        return OperationId(stamp + blake2b(fresh, digest_size=8).digest() + _MARKER)

    def release(self, operation: OperationId) -> None:
        """Free the slot of an operation that has its verdict."""
        if len(self._finished) < IDLE_SLOTS_MAX:
            self._finished.append(operation)
