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
from dynamo_client._cluster.calls import Calls
from dynamo_client._requests.register_read import RegisterRead, run_reads

STALE_MS_MAX = 5000.0
"""How long a majority's answer vouches for a ballot. Raising it lets more reads ask one owner, and
lets an owner that missed a write return the old value for longer."""
DECIDED_BYTES_MAX = 16 << 20
"""Memory for those ballots; the oldest are evicted."""

_ENTRY_BYTES = 400
"""The memory of an entry apart from its key."""


class DecidedBallots:
    def __init__(self) -> None:
        self._known: OrderedDict[ItemKey, tuple[tuple[Any, ...] | None, float]] = OrderedDict()
        """By item: the ballot, and when it stops counting."""
        self._bytes = 0

    async def read(self, calls: Calls, reads: list[RegisterRead]) -> list[Register | None]:
        """Like `run_reads`. Where one owner's answer does not count, a majority is asked."""
        started_ms = calls.now_ms()
        for read in reads:
            ballot, until_ms = self._known.get(read.key, (None, 0.0))
            read.ballot = ballot if started_ms < until_ms else None
        asks_one = [read.ballot is not None for read in reads]
        registers = await run_reads(calls, reads)
        again: dict[int, RegisterRead] = {}
        for at, read in enumerate(reads):
            if not asks_one[at]:
                self._replace(read, started_ms)
            elif registers[at] is None:
                again[at] = read.renew()
        repeated = await run_reads(calls, [*again.values()])
        for (at, read), register in zip(again.items(), repeated, strict=True):
            self._replace(read, started_ms)
            registers[at] = register
        return registers

    def _replace(self, read: RegisterRead, started_ms: float) -> None:
        """Keep what a read from a majority found. It has no ballot if they did not agree."""
        if self._known.pop(read.key, None) is None:
            self._bytes += _ENTRY_BYTES + len(read.key)
        self._known[read.key] = read.ballot, started_ms + STALE_MS_MAX
        while self._bytes > DECIDED_BYTES_MAX:
            self._bytes -= _ENTRY_BYTES + len(self._known.popitem(last=False)[0])
