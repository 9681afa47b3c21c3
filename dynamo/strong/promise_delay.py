"""After a crash, an owner promises last until it has caught up.

A revert that loses less than one progress mark looks like a crash, but may have erased a vote. With
an owner that missed the same write, this node could then form a quorum that overwrites it. Delaying
its promise lets the other owners form the quorum first.

Invariant: to a proposer this is only a slow link, so it can neither break nor block a round.

See design/repair.md#rolled-back-disks.
"""

from collections import deque
from collections.abc import Callable

from dynamo.component import Component, Decision
from dynamo.messages.events import Source
from dynamo.messages.strong import PrepareRequest
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.strong.requests import CoordinatorView

DELAY_MS = 100.0
"""Beyond the round trip to other regions. Raising it protects a write whose remaining holder is
slower; lowering it speeds up the first rounds after most owners have crashed."""
DELAYED_MAX = 16_384
"""Prepares that wait. Further ones are answered at once."""


class PromiseDelay(Component):
    def __init__(
        self,
        state: CoordinatorView,
        is_uncompared: Callable[[NodeId, ItemKey], bool],
        answer: Callable[[Source, list[PrepareRequest]], list[Decision]],
    ) -> None:
        """`is_uncompared` returns whether an item awaits its first pass with a co-owner."""
        self._state, self._is_uncompared, self._answer = state, is_uncompared, answer
        self._delayed: deque[tuple[float, Source, list[PrepareRequest]]] = deque()
        """One entry for each message."""
        self._count = 0

    def admit(
        self, source: Source, requests: list[PrepareRequest], now_ms: float
    ) -> list[PrepareRequest]:
        """Return the requests to answer now, and keep the others."""
        admitted: list[PrepareRequest] = []
        kept: list[PrepareRequest] = []
        for request in requests:
            has_room = self._count + len(kept) < DELAYED_MAX
            (kept if has_room and self._should_wait(request.key) else admitted).append(request)
        if kept:
            due_ms = now_ms + DELAY_MS + self._state.peers.round_trips.longest_ms
            self._delayed.append((due_ms, source, kept))
            self._count += len(kept)
        return admitted

    def deadline(self) -> float | None:
        return self._delayed[0][0] if self._delayed else None

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        decisions: list[Decision] = []
        while self._delayed and self._delayed[0][0] <= now_ms:
            _, source, requests = self._delayed.popleft()
            self._count -= len(requests)
            decisions += self._answer(source, requests)
        return decisions

    def _should_wait(self, key: ItemKey) -> bool:
        state = self._state
        if (table := state.tables.get(table_of_key(key))) is None:
            return False
        owners = state.rings.ring.preference_list(partition_of_key(key), table.sides[0])
        unresponsive = state.peers.list_unresponsive()
        linked = [node for node in owners if node in state.peers.up and node not in unresponsive]
        has_quorum = 2 * len(linked) > len(owners)
        return has_quorum and any(self._is_uncompared(node, key) for node in linked)
