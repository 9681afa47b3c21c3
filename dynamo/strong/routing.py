"""Sends an item's write rounds to one proposer, in a cluster with regions.

    request ─▶ the first responsive owner, home region first ─▶ StrongReceived, then its response
        no receipt, silence or a lost link ─▶ the next owner, as a retry
        it cannot serve the request ────────▶ this node proposes

Invariants:

- A request from a peer is never forwarded, so there are no loops.
- A forwarded change is `tried` until its proposer says that it was not applied.
- Safety does not depend on nodes choosing the same proposer: two only compete for ballots.

See design/regions.md#strong-writes.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from dynamo.errors import Code
from dynamo.messages.events import Effect, Send
from dynamo.messages.kv import Failed, failure_of
from dynamo.messages.strong import StrongResponse
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.strong.home import list_home_first
from dynamo.strong.proposers import Proposer, Timers
from dynamo.strong.requests import ChangeMessage, CoordinatorView, RequestTracker, StrongRequest

RECEIPT_MS = 300.0
"""Wait for a receipt, beyond the round trip. Raising it delays failover; lowering it makes a brief
pause start a second proposer."""
AVOID_MS = 2000.0
"""How long an owner that sent no receipt is skipped. It covers a link that fails in one direction,
until that is closed. Raising it delays failback; lowering it delays more requests."""
CHECK_MS = 50.0
"""Interval between checks of a forwarded request."""
PROPOSER_ROUND_TRIPS = 2
"""What a healthy proposer may spend on its phases, before it counts as slow."""
MARGIN_MS = 5.0
"""Taken off the forwarded deadline, so that the proposer's more precise failure arrives first."""

_PROPOSER_FAULTS = (Code.WRONG_RING, Code.NOT_SERVING, Code.QUORUM_NOT_REACHED)


@dataclass(slots=True, eq=False)
class _Forward:
    request: StrongRequest
    owner: NodeId
    skipped: tuple[NodeId, ...]
    receipt_due_ms: float | None
    """None once the receipt has arrived."""
    was_tried: bool
    """Whether an attempt before this one may have been applied."""


class HomeRouter:
    """Admission control bounds the forwarded requests, which keep their slots."""

    def __init__(
        self,
        state: CoordinatorView,
        requests: RequestTracker,
        proposer: Proposer,
        timers: Timers,
        next_id: Callable[[], int],
    ) -> None:
        """`next_id` must not repeat an id of any other request that this node forwards."""
        self._state, self._requests, self._proposer = state, requests, proposer
        self._timers, self._next_id = timers, next_id
        self._open: dict[int, _Forward] = {}
        self._avoided_until_ms: dict[NodeId, float] = {}

    def route(
        self, request: StrongRequest, now_ms: float, skipped: tuple[NodeId, ...] = ()
    ) -> list[Effect]:
        """Queue a request for a write round, here or at a better placed owner."""
        state, message = self._state, request.message
        owner = None if message is None else self._choose_owner(request.key, skipped, now_ms)
        if message is None or owner is None:
            return self._proposer.add(request, now_ms)
        round_trip_ms = state.peers.round_trips.to_node_ms(owner)
        id, left_ms = self._next_id(), request.until_ms - now_ms - round_trip_ms - MARGIN_MS
        message = message._replace(id=id, deadline_ms=max(int(left_ms), 1), epoch=state.epoch)
        if request.tried and isinstance(message, ChangeMessage):
            message = message._replace(retried=True)
        receipt_due_ms = now_ms + round_trip_ms + RECEIPT_MS
        self._open[id] = _Forward(request, owner, skipped, receipt_due_ms, request.tried)
        request.tried = True
        self._timers.add(now_ms + CHECK_MS, partial(self._check, id))
        state.metrics.forwards += 1
        return [Send(owner, message)]

    def is_proposer(self, key: ItemKey, now_ms: float) -> bool:
        """Return whether this node would run the item's next write round itself."""
        return self._choose_owner(key, (), now_ms) is None

    def is_awaiting(self, node: NodeId, id: int) -> bool:
        return id in self._open and self._open[id].owner == node

    def on_receipt(self, node: NodeId, id: int) -> None:
        if self.is_awaiting(node, id):
            self._open[id].receipt_due_ms = None

    def on_response(self, response: StrongResponse | Failed, now_ms: float) -> list[Effect]:
        """Relay an awaited response, unless this node may succeed where the owner failed."""
        forward = self._open.pop(response.id)
        request = forward.request
        if not request.is_open:
            return []
        if isinstance(response, Failed):
            request.tried = forward.was_tried or response.unknown
            if failure_of(response).code in _PROPOSER_FAULTS:
                return self._proposer.add(request, now_ms)
            response = response._replace(unknown=request.tried and request.change is not None)
        return self._requests.relay(request, response._replace(id=request.id))

    def on_link_lost(self, node: NodeId, now_ms: float) -> list[Effect]:
        lost = [id for id, forward in self._open.items() if forward.owner == node]
        return [effect for id in lost for effect in self._fail_over(id, now_ms)]

    def abandon(self) -> list[StrongRequest]:
        """Stop waiting for all forwarded requests, and return them."""
        requests = [forward.request for forward in self._open.values()]
        self._open.clear()
        return requests

    def _choose_owner(
        self, key: ItemKey, skipped: tuple[NodeId, ...], now_ms: float
    ) -> NodeId | None:
        """Return the first responsive owner; None if it is this node, or there is none."""
        state, peers = self._state, self._state.peers
        table = state.tables[table_of_key(key)]
        for node in list_home_first(state.rings, partition_of_key(key), table):
            if node == state.me:
                return None
            is_usable = node in peers.up and node not in peers.held and node not in skipped
            if is_usable and not self._is_unresponsive(node, now_ms):
                return node
        return None

    def _is_unresponsive(self, node: NodeId, now_ms: float) -> bool:
        is_avoided = now_ms < self._avoided_until_ms.get(node, 0.0)
        return is_avoided or node in self._state.peers.list_unresponsive()

    def _check(self, id: int, now_ms: float) -> list[Effect]:
        forward = self._open.get(id)
        if forward is None:
            return []
        if forward.receipt_due_ms is not None and now_ms >= forward.receipt_due_ms:
            self._avoided_until_ms[forward.owner] = now_ms + AVOID_MS
        peers = self._state.peers
        distance_ms = PROPOSER_ROUND_TRIPS * peers.round_trips.longest_ms
        peers.note_latency(forward.owner, now_ms - forward.request.started_ms - distance_ms)
        if self._is_unresponsive(forward.owner, now_ms):
            return self._fail_over(id, now_ms)
        if forward.request.is_open or forward.receipt_due_ms is not None:
            self._timers.add(now_ms + CHECK_MS, partial(self._check, id))
        else:
            del self._open[id]
        return []

    def _fail_over(self, id: int, now_ms: float) -> list[Effect]:
        forward = self._open.pop(id)
        if not forward.request.is_open:
            return []
        return self.route(forward.request, now_ms, (*forward.skipped, forward.owner))
