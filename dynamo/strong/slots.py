"""The caller's side of `dynamo.strong.receipts`: operation ids that share a few slots.

Invariant: a slot has one operation at a time, and its stamps rise. An operation that ends without a
verdict never returns its slot, so that its receipt remains for an outcome lookup.
"""

from typing import Final

from dynamo.model.types import OperationId
from dynamo.strong.receipts import STAMP_BYTES

IDLE_SLOTS_MAX: Final = 1024
"""Further slots are not used again. Lowering it leaves more receipts after each large burst."""


class Slots:
    """The idle slots of one caller, for all items."""

    def __init__(self) -> None:
        self._finished: list[OperationId] = []

    def take(self, fresh: OperationId) -> OperationId:
        """Return an id with the stamp of a new one, in an idle slot if there is one."""
        if not self._finished:
            return fresh
        previous = self._finished.pop()
        reused = OperationId(fresh[:STAMP_BYTES] + previous[STAMP_BYTES:])
        return reused if reused > previous else fresh

    def release(self, operation: OperationId) -> None:
        """Free the slot of an operation that has its verdict."""
        if len(self._finished) < IDLE_SLOTS_MAX:
            self._finished.append(operation)
