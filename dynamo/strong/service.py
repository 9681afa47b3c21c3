"""Coordinates client requests to strong tables. Any member can coordinate.

StrongPut, StrongIncrement, StrongPop, StrongExpire, StrongTouch ─▶ a write round (`proposers`)
StrongGet ─▶ a read round; a write round if the owners disagree or the value has expired
StrongPrepare ─▶ the first phase of a write round, ahead of its request
StrongVersions ─▶ the item's version history (`versions`)

With regions, write rounds run at one owner in the table's home region (`routing`).

See design/strong-tables.md#one-register-per-item.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from dynamo.component import Component, Decision, Handler, clear_attributes
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.events import Broadcast, Effect, Reinstate, Send, Source
from dynamo.messages.kv import Failed
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    STRONG_GET,
    STRONG_RECEIVED,
    Accepted,
    AcceptedBatch,
    AcceptorStateRequest,
    AcceptorStateResponse,
    BallotFields,
    BallotRejected,
    PromiseBatch,
    StrongCount,
    StrongExpire,
    StrongGet,
    StrongIncrement,
    StrongPop,
    StrongPrepare,
    StrongPut,
    StrongReceived,
    StrongResponse,
    StrongTouch,
)
from dynamo.messages.versions import ReplicaVersionsResponse, StrongVersions
from dynamo.model.keys import parse_item_key, table_of_key
from dynamo.model.load import Wait
from dynamo.model.rewinds import NO_REWINDS
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.records.record import RetryWindow
from dynamo.strong.acceptor import NO_BALLOT, Acceptor, Ballot
from dynamo.strong.acceptor_store import ONLY_COPIED
from dynamo.strong.ballot_round import ReadRound
from dynamo.strong.outbox import PaxosOutbox
from dynamo.strong.proposers import (
    GRAIN_MS,
    LONG_PHASE_SHARE,
    ROUND_MS,
    CheckEntry,
    Proposer,
    Timers,
    quorum_failure,
)
from dynamo.strong.register import apply_expiry, decode_register, hide_value, raise_version
from dynamo.strong.requests import (
    INTERNAL_SOURCE,
    ChangeMessage,
    CoordinatorView,
    ItemMessage,
    RequestTracker,
    StrongMessage,
    StrongRequest,
    read,
)
from dynamo.strong.routing import HomeRouter
from dynamo.strong.versions import VersionReader
from dynamo.util.timers import TimerWheel
from dynamo.util.tuples import new_tuple

READ_GRACE_MS = 10.0
"""Minimum wait for the remaining owners when a majority disagrees; a slow read waits its elapsed
time again. Raising it slows contended reads if an owner hangs; lowering it makes more reads write.
"""
REPAIR_DELAY_MS = 50.0
"""Delay before a repair round. Raising it leaves a corrupt register without a vote longer; lowering
it wastes rounds while there is no quorum."""
NOOP_ROUND_TRIPS = 3
"""Added to the timeout of a no-op round across regions: a stale ballot, and both phases."""
REPAIRS_MAX = 128
"""Pending repairs. Others are dropped and rediscovered later."""


class _PendingRead:
    __slots__ = ("read_round", "request")

    def __init__(self, request: StrongRequest, read_round: ReadRound) -> None:
        self.request, self.read_round = request, read_round


class _OpenRequests:
    def __contains__(self, request: object) -> bool:
        return isinstance(request, StrongRequest) and request.is_open


_OPEN_REQUESTS: Final = _OpenRequests()


class StrongCoordinator(Component):
    def __init__(
        self,
        state: CoordinatorView,
        proposer: str,
        held: Callable[[ItemKey], Acceptor],
        tag: int,
        next_id: Callable[[], int],
        below: Callable[[int], int],
        window: RetryWindow,
        expiry_clock_ms: Callable[[], int],
        next_forward_id: Callable[[], int],
        check_entry: CheckEntry,
    ) -> None:
        """`tag` is that of the ids from `next_id`. The rest is for the proposer and the router."""
        self.tag: int | None = tag
        self._next_id = next_id
        self._state, self._held, self._expiry_clock_ms = state, held, expiry_clock_ms
        self._timers: Timers = TimerWheel(GRAIN_MS)
        # Nearly every request ends before these timeouts, and must then not wake the node.
        self._request_timers: TimerWheel[StrongRequest] = TimerWheel(GRAIN_MS)
        self._read_timers: TimerWheel[int] = TimerWheel(GRAIN_MS)
        self._requests = RequestTracker(state, held)
        self._proposer = Proposer(
            state,
            proposer,
            held,
            self._requests,
            self._timers,
            next_id,
            below,
            window,
            expiry_clock_ms,
            check_entry,
        )
        self.outbox: PaxosOutbox = self._proposer.outbox
        self._router: HomeRouter | None = None
        if state.rings.ring.regions:
            self._router = HomeRouter(
                state, self._requests, self._proposer, self._timers, next_forward_id
            )
        self._propose = self._proposer.add if self._router is None else self._router.route
        self._versions = VersionReader(state, self._requests, self._proposer, next_id, self._settle)
        self._reads: dict[int, _PendingRead] = {}
        self._repairs: dict[ItemKey, BallotFields | None] = {}

    def handlers(self) -> dict[type[Any], Handler]:
        on_change: Handler = self._on_change
        on_get: Handler = self._on_get
        if self._router is not None:
            on_change = partial(self._on_routed, on_change)
            on_get = partial(self._on_routed, on_get)
        return {
            StrongPut: on_change,
            StrongIncrement: on_change,
            StrongPop: on_change,
            StrongExpire: on_change,
            StrongTouch: on_change,
            StrongGet: on_get,
            StrongCount: on_get,
            StrongPrepare: self._on_prepare,
            StrongReceived: self._on_receipt,
            AcceptorStateResponse: self._on_acceptor_state,
            Accepted: lambda s, m, now: self._proposer.accepted(s, m.id, now.monotonic_ms),
            PromiseBatch: self._on_promise_batch,
            AcceptedBatch: self._on_accepted_batch,
            BallotRejected: self._on_ballot_rejected,
            StrongVersions: self._on_versions,
            ReplicaVersionsResponse: self._versions.on_response,
        }

    def take_forwarded(
        self, otherwise: Handler, source: NodeId, response: StrongResponse | Failed, now: Instant
    ) -> Sequence[Decision]:
        """Handle the response to a request that this component forwarded; pass on any other."""
        if self._router is not None and self._router.is_awaiting(source, response.id):
            return self._router.on_response(response, now.monotonic_ms)
        return otherwise(source, response, now)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        self._proposer.follow_links(up, now_ms)
        effects = self._versions.advance(up, now_ms)
        for request in self._request_timers.due(now_ms):
            effects += self._expire(request, now_ms)
        for id in self._read_timers.due(now_ms):
            effects += self._fall_back_to_write(id, now_ms)
        for callback in self._timers.due(now_ms):
            effects += callback(now_ms)
        return [*effects, *self._proposer.restart_late_rounds(now_ms)]

    def deadline(self) -> float | None:
        self._request_timers.skip_to(_OPEN_REQUESTS)
        self._read_timers.skip_to(self._reads)
        deadlines = (
            self._request_timers.deadline(),
            self._read_timers.deadline(),
            self._timers.deadline(),
            self._proposer.deadline(),
            self._versions.deadline(),
        )
        return min([due_ms for due_ms in deadlines if due_ms is not None], default=None)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        effects: list[Decision] = [*self._proposer.on_link_lost(node, now_ms)]
        effects += self._versions.lost(node, reason, now_ms)
        for id in list(self._reads):
            effects += self._on_read_refused(node, id, now_ms)
        if self._router is not None:
            effects += self._router.on_link_lost(node, now_ms)
        return effects

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Effect]:
        if id in self._reads:
            return self._on_read_refused(node, id, now_ms, votes=cause == ONLY_COPIED)
        return self._proposer.refused(node, id, cause, now_ms)

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        """Fail all requests on a ring change; clients retry against the new ring."""
        changed = Failure(Code.WRONG_RING, "the ring has changed")
        effects = self._versions.fail_in_flight(now_ms)
        effects += self._proposer.fail_in_flight(changed, now_ms)
        for pending in self._reads.values():
            effects += self._requests.fail(pending.request, changed, now_ms)
        self._reads.clear()
        for request in self._router.abandon() if self._router is not None else ():
            effects += self._requests.fail(request, changed, now_ms)
        return effects

    def dismantle(self) -> None:
        self._timers.clear()
        self._requests.dismantle()
        self._proposer.dismantle()
        clear_attributes(self._versions)

    def continue_from(self, previous: StrongCoordinator) -> None:
        """Avoid the ballots that an earlier kernel used in the same base epoch."""
        self._proposer.counter = previous._proposer.counter

    def rewrite(
        self, key: ItemKey, mark_ms: int, now_ms: float
    ) -> tuple[StrongRequest, list[Effect]]:
        """Start a no-op round, which rewrites a corrupt register or deletes an expired value.

        With `mark_ms`, a wall-clock time, it also marks a deleted item for collection.
        """
        request = self._begin_noop(key, now_ms)
        request.mark_ms = mark_ms
        return request, self._proposer.add(request, now_ms)

    def schedule_repair(
        self, key: ItemKey, now_ms: float, if_held: BallotFields | None = None
    ) -> None:
        """Schedule a `rewrite`, unless too many are pending.

        With `if_held`, it is dropped once the local register no longer has that ballot.
        """
        if key in self._repairs:
            if self._repairs[key] is not None:
                self._repairs[key] = if_held
        elif len(self._repairs) < REPAIRS_MAX:
            self._repairs[key] = if_held
            self._timers.add(now_ms + REPAIR_DELAY_MS, partial(self._run_repair, key))

    def reinstate(self, event: Reinstate, now: Instant) -> list[Effect]:
        """Run a round for a recovered register. No other node can, so it is never forwarded."""
        get = StrongGet(STRONG_GET, event.id, 0, 0, *parse_item_key(event.key)[1:])
        request = self._admit(event.source, get, now)
        if isinstance(request, list):
            return request
        request.message, request.reinstatement = None, event
        return self._proposer.add(request, now.monotonic_ms)

    def _run_repair(self, key: ItemKey, now_ms: float) -> list[Effect]:
        if_held = self._repairs.pop(key)
        if table_of_key(key) not in self._state.tables:
            return []  # the key itself is damaged
        if if_held is not None and if_held != self._held(key).accepted[:]:
            return []
        return self.rewrite(key, 0, now_ms)[1]

    def _settle(self, key: ItemKey, now_ms: float) -> list[Effect]:
        """Decide an item's newest value for a change stream, without competing with its writers."""
        request = self._begin_noop(key, now_ms)
        if self._router is not None:
            request.message = StrongGet(STRONG_GET, 0, 0, 0, *parse_item_key(key)[1:])
        return self._propose(request, now_ms)

    def _begin_noop(self, key: ItemKey, now_ms: float) -> StrongRequest:
        """Return a request that has a quorum accept the newest value under a new ballot."""
        request = StrongRequest(INTERNAL_SOURCE, 0, key, None, now_ms)
        request.until_ms = now_ms + self._state.timeout_ms(0)
        request.until_ms += NOOP_ROUND_TRIPS * self._state.peers.round_trips.longest_ms
        self._request_timers.add(request.until_ms, request)
        return request

    def admitted(self) -> int:
        return self._requests.in_flight

    def validate(self) -> None:
        self._proposer.validate()

    def _on_routed(
        self, from_client: Handler, source: Source, message: ItemMessage, now: Instant
    ) -> Sequence[Decision]:
        """Propose what a peer has forwarded. If it is a read, that has found no agreement."""
        if isinstance(source, int) or source == self._state.me:
            return from_client(source, message, now)
        request = self._admit(source, message, now)
        if isinstance(request, list):
            return request
        request.message = None
        receipt = Send(source, StrongReceived(STRONG_RECEIVED, message.id))
        return [receipt, *self._proposer.add(request, now.monotonic_ms)]

    def _on_receipt(self, node: NodeId, message: StrongReceived, now: Instant) -> list[Effect]:
        if self._router is not None:
            self._router.on_receipt(node, message.id)
        return []

    def _on_change(self, source: Source, message: ChangeMessage, now: Instant) -> list[Effect]:
        request = self._admit(source, message, now)
        if isinstance(request, list):
            return request
        return self._propose(request, now.monotonic_ms)

    def _on_prepare(self, source: Source, message: StrongPrepare, now: Instant) -> list[Effect]:
        """Only the item's proposer prepares: another node would take its promises away."""
        state, router = self._state, self._router
        if state.refusal(message.table, message.key, message.sort_key, 0, strong=True) is not None:
            return []
        _, key = state.place(message.table, message.key, message.sort_key)
        if router is None or not router.is_proposer(key, now.monotonic_ms):
            return []
        return self._proposer.prepare(key, now.monotonic_ms)

    def _on_get(
        self, source: Source, message: StrongGet | StrongCount, now: Instant
    ) -> list[Effect]:
        now_ms = now.monotonic_ms
        request = self._admit(source, message, now)
        if isinstance(request, list):
            return request
        key, voter_set = request.key, self._proposer.voter_set(request.key)
        nodes = self._proposer.reachable(voter_set)
        if not voter_set.is_quorum(nodes):
            absent = {node: "unreachable" for node in voter_set.nodes if node not in nodes}
            return self._requests.fail(request, quorum_failure(voter_set, absent), now_ms)
        read_round, known = ReadRound(voter_set), NO_BALLOT
        if self._state.me in nodes:
            local = self._held(key)
            read_round.add_local_value(local.accepted, local.value)
            known = local.accepted
        for node in voter_set.nodes:
            if node not in nodes:
                read_round.refused(node)
        id, epoch = self._next_id(), self._state.rings.epoch
        self._reads[id] = _PendingRead(request, read_round)
        self._read_timers.add(now_ms + ROUND_MS + self._state.peers.round_trips.longest_ms, id)
        return [
            Broadcast(nodes, AcceptorStateRequest(ACCEPTOR_STATE_REQUEST, id, key, epoch, known[:]))
        ]

    def _on_versions(
        self, source: Source, message: StrongVersions, now: Instant
    ) -> Sequence[Decision]:
        request = self._admit(source, message, now)
        if isinstance(request, list):
            return request
        return self._versions.start(self._versions.serve(request, message), now.monotonic_ms)

    def _admit(
        self, source: Source, message: StrongMessage, now: Instant
    ) -> StrongRequest | list[Effect]:
        request = self._requests.enter(source, message, now)
        if isinstance(request, StrongRequest):
            request.until_ms = now.monotonic_ms + self._state.timeout_ms(message.deadline_ms)
            self._request_timers.add(request.until_ms, request)
            if self._router is not None and not isinstance(message, StrongVersions):
                request.message = message
        return request

    def _expire(self, request: StrongRequest, now_ms: float) -> list[Effect]:
        if request.is_open and request.is_timed:
            self._explain_timeout(request, now_ms)
        failure = Failure(Code.DEADLINE_EXCEEDED, "no majority of the owners answered in time")
        return self._requests.fail(request, failure, now_ms)

    def _explain_timeout(self, request: StrongRequest, now_ms: float) -> None:
        if request.change is None:
            for pending in self._reads.values():
                if pending.request is request:
                    self._note_read(pending, [], now_ms)
                    return
        if not self._proposer.explain_timeout(request, now_ms):
            request.note_wait(Wait("forward", ()), 0.0, now_ms)

    def _note_read(self, pending: _PendingRead, last: list[NodeId], now_ms: float) -> None:
        if now_ms - pending.request.started_ms >= self._state.load.slow_ms * LONG_PHASE_SHARE:
            nodes = tuple(last + sorted(pending.read_round.silent))
            pending.request.note_wait(Wait("read", nodes), 0.0, now_ms)

    def _on_acceptor_state(
        self, node: NodeId, message: AcceptorStateResponse, now: Instant
    ) -> list[Effect]:
        now_ms, pending = now.monotonic_ms, self._reads.get(message.id)
        if pending is None:
            return self._proposer.promised(node, message, now_ms)
        value = pending.read_round.record_response(node, Ballot(*message.ballot), message.value)
        if value is None:
            return self._continue_read(message.id, now_ms)
        del self._reads[message.id]
        self._note_read(pending, [node], now_ms)
        try:
            register = decode_register(value)
        except CorruptData as error:
            failure = Failure(Code.CORRUPT_DATA, str(error))
            return self._requests.fail(pending.request, failure, now_ms)
        if apply_expiry(register, self._expiry_clock_ms) is not register:
            if not self._proposer.must_keep(register):
                return self._propose(pending.request, now_ms)  # decide the expiry first
            register = hide_value(register)
        if (rewinds := self._state.rewinds) is not NO_REWINDS:
            register = raise_version(register, rewinds.find_floor(pending.request.key))
        outcome = read(pending.request, register)
        return self._requests.complete(pending.request, outcome, now_ms)

    def _on_promise_batch(self, node: NodeId, message: PromiseBatch, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for raw in message.responses:
            promise = new_tuple(AcceptorStateResponse, raw)
            effects += self._proposer.promised(node, promise, now.monotonic_ms)
        return effects

    def _on_accepted_batch(
        self, node: NodeId, message: AcceptedBatch, now: Instant
    ) -> list[Effect]:
        effects: list[Effect] = []
        for id in message.ids:
            effects += self._proposer.accepted(node, id, now.monotonic_ms)
        return effects

    def _on_ballot_rejected(
        self, node: NodeId, message: BallotRejected, now: Instant
    ) -> list[Effect]:
        cause, counter = "promised a higher ballot", message.counter
        return self._proposer.refused(node, message.id, cause, now.monotonic_ms, counter)

    def _on_read_refused(
        self, node: NodeId, id: int, now_ms: float, *, votes: bool = False
    ) -> list[Effect]:
        self._reads[id].read_round.refused(node, votes=votes)
        return self._continue_read(id, now_ms)

    def _continue_read(self, id: int, now_ms: float) -> list[Effect]:
        """Wait for more responses, or fall back to a write round.

        Once a write quorum has responded, wait only briefly, and not for unresponsive owners.
        """
        request, read_round = self._reads[id].request, self._reads[id].read_round
        has_write_quorum = read_round.has_write_quorum()
        if not read_round.is_open(
            self._state.peers.list_unresponsive() if has_write_quorum else ()
        ):
            return self._fall_back_to_write(id, now_ms)
        if has_write_quorum:
            wait_ms = max(READ_GRACE_MS, now_ms - request.started_ms)
            self._read_timers.add(now_ms + wait_ms, id)
        return []

    def _fall_back_to_write(self, id: int, now_ms: float) -> list[Effect]:
        """Complete an inconclusive read by having a quorum accept the newest value."""
        pending = self._reads.pop(id, None)
        if pending is None or not pending.request.is_open:
            return []
        self._note_read(pending, [], now_ms)
        for node in pending.read_round.silent:
            self._state.peers.note_latency(node, now_ms - pending.request.started_ms)
        return self._propose(pending.request, now_ms)
