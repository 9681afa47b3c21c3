"""Proves through anti-entropy that another region has writes which no backlog holds.

1. The *sources*, all but at most W-1 members of this region, deliver their hints for each other.
2. Then W owners of every partition in the other region each pull from all sources.

Invariant: an acknowledged write has W copies on distinct nodes, for distinct owners. A member that
is no source accounts for at most one of them, so after step 1 some source stores the write as an
owner. After step 2, the other region therefore has every write acknowledged before step 1.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple, Protocol

from dynamo.component import Component, Decision, Handler
from dynamo.messages.events import Broadcast, Send
from dynamo.messages.shipping import (
    CATCH_UP_RESPONSE,
    HANDOFF_REQUEST,
    PULL_REQUEST,
    CatchUpResponse,
    HandoffRequest,
    PullRequest,
)
from dynamo.model.placements import restrict
from dynamo.model.types import Instant, NodeId, PartitionId
from dynamo.regions.outbox import Backlog
from dynamo.regions.state import RegionState
from dynamo.ring.quorums import count_needed

RESEND_MS = 1000.0
"""The interval at which a request is repeated until it is answered."""
CHECK_MS = 100.0
"""The interval at which a node checks whether it can answer."""
REQUEST_TIMEOUT_MS = 10 * RESEND_MS
"""A request that was not repeated for this long is dropped."""


class CatchUp:
    """One attempt, for one region. It must be abandoned if the link to a source closes."""

    def __init__(
        self,
        state: RegionState,
        backlog: Backlog,
        sources: tuple[NodeId, ...],
        next_id: Callable[[], int],
        started_wall_ms: int,
    ) -> None:
        self._state, self._backlog, self._next_id = state, backlog, next_id
        self.sources, self.started_wall_ms, self.losses = sources, started_wall_ms, backlog.losses
        self.id = next_id()
        self.pending = set(sources)
        """The nodes that have not answered in the current step."""
        self._is_pulling = False
        self._resend_ms = 0.0

    def send_requests(self, epoch: int, now_ms: float) -> list[Decision]:
        """Ask the nodes that have not answered, unless they were just asked."""
        if now_ms < self._resend_ms:
            return []
        self._resend_ms, state = now_ms + RESEND_MS, self._state
        to = tuple(sorted(node for node in self.pending if node in state.up or node == state.me))
        if self._is_pulling:
            return [Broadcast(to, PullRequest(PULL_REQUEST, self.id, epoch, self.sources))]
        return [Broadcast(to, HandoffRequest(HANDOFF_REQUEST, self.id, epoch, self.sources))]

    def record_response(self, node: NodeId) -> bool:
        """Count a response to the request `id`, and return whether the catch-up is complete."""
        self.pending.discard(node)
        if not self._is_pulling:
            if self.pending:
                return False
            self._is_pulling, self._resend_ms, self.id = True, 0.0, self._next_id()
            self.pending = set(self._state.list_members(self._backlog.name))
        return self._has_quorums()

    def _has_quorums(self) -> bool:
        """In a ring change only staying owners count: a new one may have copied too early."""
        rings, slot = self._state.rings, self._backlog.slot
        tables = self._state.list_shared_tables(slot)
        for placement, w in {(restrict(t.placement, slot), count_needed(t, t.w)) for t in tables}:
            for partition in map(PartitionId, range(rings.ring.partitions)):
                lists = [ring.preference_list(partition, placement) for ring in rings.both]
                done = set(lists[0]).intersection(lists[-1]) - self.pending
                if len(done) < min(w, len(lists[0])):
                    return False
        return True


def count_dispensable(state: RegionState, slot: int) -> int:
    """Return how many of this region's nodes a catch-up for another region can do without."""
    quorums = [min(table.w, table.w_least) for table in state.list_shared_tables(slot)]
    return min(quorums, default=len(state.rings.members)) - 1


class Passes(Protocol):
    """Anti-entropy with the other regions (dynamo.repair.passes.service)."""

    def catch_up(self, peer: NodeId) -> None:
        """Start pulling from a peer soon."""

    def matched_ms(self, peer: NodeId) -> float:
        """Return a time such that all that the peer then held in shared trees is durable here."""


class _Request(NamedTuple):
    message: HandoffRequest | PullRequest
    first_ms: float
    latest_ms: float


class CatchUpResponder(Component):
    """Answers both steps of catch-ups."""

    def __init__(
        self,
        get_epoch: Callable[[], int],
        passes: Passes,
        has_handed_off: Callable[[Collection[NodeId]], bool],
    ) -> None:
        """`has_handed_off` returns whether this node's part of step 1 is done for these sources."""
        self._get_epoch = get_epoch
        self._passes, self._has_handed_off = passes, has_handed_off
        self._open: dict[tuple[NodeId, int], _Request] = {}
        self._check_ms = 0.0

    def handlers(self) -> dict[type[Any], Handler]:
        return {HandoffRequest: self._on_request, PullRequest: self._on_request}

    def advance(self, up: set[NodeId], now_ms: float) -> Sequence[Decision]:
        self._check_ms = now_ms + CHECK_MS
        decisions: list[Decision] = []
        for (node, id), request in list(self._open.items()):
            if self._is_done(request):
                decisions.append(Send(node, CatchUpResponse(CATCH_UP_RESPONSE, id)))
            elif now_ms - request.latest_ms < REQUEST_TIMEOUT_MS:
                continue
            del self._open[node, id]
        return decisions

    def deadline(self) -> float | None:
        return self._check_ms if self._open else None

    def _on_request(
        self, node: NodeId, message: HandoffRequest | PullRequest, now: Instant
    ) -> Sequence[Decision]:
        if message.epoch != self._get_epoch():
            return []
        now_ms, known = now.monotonic_ms, self._open.get((node, message.id))
        first_ms = now_ms if known is None else known.first_ms
        self._open[node, message.id] = _Request(message, first_ms, now_ms)
        if known is None and isinstance(message, PullRequest):
            for source in message.sources:
                self._passes.catch_up(source)
        return []

    def _is_done(self, request: _Request) -> bool:
        sources = request.message.sources
        if isinstance(request.message, HandoffRequest):
            return self._has_handed_off(sources)
        return all(self._passes.matched_ms(source) > request.first_ms for source in sources)
