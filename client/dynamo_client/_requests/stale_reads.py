"""Reads of strong items from one owner, for callers that accept stale values.

An owner cannot tell whether what it accepted was decided, and one that missed a write lacks it
until anti-entropy runs. So its answer counts only if it names a ballot on which a majority agreed.

Invariant: the result is a decided register, which was the latest one at some moment since
STALE_MS_MAX before the read began.

See design/requests.md#reads-from-one-replica.
"""

from collections import OrderedDict
from typing import Any

from dynamo.model.types import ItemKey, TableId
from dynamo_client._cluster.router import Router
from dynamo_client._requests.register_read import Outcome, RegisterBatch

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

    async def read(
        self, router: Router, table: TableId, keys: list[ItemKey], deadline_ms: float
    ) -> list[Outcome]:
        """Read a batch. Where one owner's answer does not count, a majority is asked."""
        now_ms = router.calls.now_ms()
        decided: dict[ItemKey, Any] = {}
        for key in keys:
            ballot, until_ms = self._known.get(key, (None, 0.0))
            if ballot is not None and now_ms < until_ms:
                decided[key] = ballot
        found: dict[ItemKey, Outcome] = {}

        async def ask_majority(items: list[ItemKey]) -> None:
            outcomes = await RegisterBatch(router, table, items, deadline_ms).begin().collect()
            for key, outcome in zip(items, outcomes, strict=True):
                self._replace(key, _find_ballot(outcome), now_ms)
                found[key] = outcome

        votes = RegisterBatch(router, table, [*decided], deadline_ms, asks_one=True).begin()
        await ask_majority([key for key in keys if key not in decided])
        found.update(zip(decided, await votes.collect(), strict=True))
        await ask_majority([key for key in decided if _find_ballot(found[key]) != decided[key]])
        return [found[key] for key in keys]

    def _replace(self, key: ItemKey, ballot: Any, started_ms: float) -> None:
        """Keep the ballot that a read from a majority found, or None if they did not agree."""
        if self._known.pop(key, None) is None:
            self._bytes += _ENTRY_BYTES + len(key)
        self._known[key] = ballot, started_ms + STALE_MS_MAX
        while self._bytes > DECIDED_BYTES_MAX:
            self._bytes -= _ENTRY_BYTES + len(self._known.popitem(last=False)[0])


def _find_ballot(outcome: Outcome) -> Any:
    return outcome[3] if type(outcome) is tuple else None
