"""Reads of strong items from one owner, for callers that accept stale values (decision 325).

An owner cannot tell whether what it accepted was decided, and one that missed a write does not
catch up by itself. So its answer counts only if it names a ballot on which a majority agreed.

Invariant: the result is a decided register, which was the latest one at some moment since
STALE_MS_MAX before the read began.
"""

from collections import OrderedDict
from typing import Any

from dynamo.model.types import ItemKey
from dynamo.strong.register import Register
from dynamo_client._requests.register_batch import RegisterBatch

STALE_MS_MAX = 5000.0
"""How long a majority's answer vouches for a ballot. Raising it lets more reads ask one owner, and
lets an owner that missed a write return the old value for longer."""
DECIDED_BYTES_MAX = 16 << 20
"""Memory for those ballots; the oldest are evicted."""

_ENTRY_BYTES = 400
"""The memory of an entry apart from its key."""


class DecidedBallots:
    def __init__(self) -> None:
        self._known: OrderedDict[ItemKey, tuple[Any, float]] = OrderedDict()
        """By item: the ballot or None, and when it stops counting."""
        self._bytes = 0

    async def read(self, batch: RegisterBatch, now_ms: float) -> list[Register | None]:
        """Run a batch. Where one owner's answer does not count, a majority is asked."""
        for at, key in enumerate(batch.keys):
            ballot, until_ms = self._known.get(key, (None, 0.0))
            batch.ballots[at] = ballot if now_ms < until_ms else None
        asks_one = [ballot is not None for ballot in batch.ballots]
        registers, again = await batch.run(), []
        for at, register in enumerate(registers):
            if not asks_one[at]:
                self._replace(batch, at, now_ms)
            elif register is None:
                again.append(at)
        if again:
            repeated = batch.select(again)
            for at, register in enumerate(await repeated.run()):
                self._replace(repeated, at, now_ms)
                registers[again[at]] = register
        return registers

    def _replace(self, batch: RegisterBatch, at: int, started_ms: float) -> None:
        """Keep the ballot that a read from a majority found, if they agreed."""
        key, ballot = batch.keys[at], None if batch.registers[at] is None else batch.ballots[at]
        if self._known.pop(key, None) is None:
            self._bytes += _ENTRY_BYTES + len(key)
        self._known[key] = ballot, started_ms + STALE_MS_MAX
        while self._bytes > DECIDED_BYTES_MAX:
            self._bytes -= _ENTRY_BYTES + len(self._known.popitem(last=False)[0])
