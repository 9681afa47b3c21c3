"""The fence, and the promises that it lets an acceptor keep in memory.

Invariant: the logged fence exceeds every ballot promised here. After a restart, every absent
register counts as having promised the fence, so forgetting its actual promise breaks none.

See design/strong-tables.md#the-ballot-fence.
"""

from typing import Final

import msgpack

from dynamo.model.types import ItemKey
from dynamo.ports import RecordStore
from dynamo.strong.acceptor import NO_BALLOT, Ballot

FENCE: Final = "fence of promises"
"""Metadata name of (epoch, counter), which exceeds every promised ballot."""
FENCE_STEP = 1000
"""Raising it writes the fence less often; lowering it makes repairs skip fewer ballots."""
PROMISES_MAX = 10_000
"""Promises kept in memory, each until its accept. Lowering it rejects more ballots in a burst."""


class Promises:
    def __init__(self, store: RecordStore) -> None:
        """Raises CorruptData, which counts as a lost disk."""
        self._store = store
        stored = store.get_meta(FENCE)
        epoch, counter = msgpack.unpackb(stored) if stored else (0, 0)
        self.fence = Ballot(epoch, counter, "")
        self._durable_fence = NO_BALLOT
        self._forgotten = self.fence
        """At least every promise that has left memory without being stored."""
        self._by_key: dict[ItemKey, Ballot] = {}

    def of_absent(self, key: ItemKey) -> Ballot:
        """Return the ballot below which an absent register must refuse."""
        return self._by_key.get(key) or self._forgotten

    def keep_in_memory(self, key: ItemKey, ballot: Ballot) -> bool:
        """Record an absent register's promise; return False if it must be logged instead."""
        if ballot >= self._durable_fence:
            return False
        if key not in self._by_key and len(self._by_key) >= PROMISES_MAX:
            oldest = self._by_key.pop(next(iter(self._by_key)))
            self._forgotten = max(self._forgotten, oldest)
        self._by_key[key] = ballot
        return True

    def hand_over(self, key: ItemKey) -> None:
        """Drop a promise from memory, because its register is being stored with it."""
        self._by_key.pop(key, None)

    def raise_fence_over(self, promised: Ballot) -> None:
        """Log a higher fence if necessary, ahead of all later writes."""
        if promised >= self.fence:
            self.fence = Ballot(promised.epoch, promised.counter + FENCE_STEP, "")
            self._store.put_meta(FENCE, msgpack.packb(self.fence[:2]))

    def record_durable(self, fence: Ballot) -> None:
        """Record that a sync has covered this value of `fence`."""
        self._durable_fence = max(self._durable_fence, fence)
