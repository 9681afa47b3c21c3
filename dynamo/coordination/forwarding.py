"""Forwarding of requests to an owner when this node holds no replica of the item.

Ring-aware clients do not need it, but a gRPC client may contact any node. Forwards are bounded in
number and time. If the owner disconnects or times out, a write's outcome is `unknown`.

A request fails early if its owner becomes suspect while another is not, so that the caller has time
to retry. A get whose response is partial goes to the other owners first.

A counter increment without an idempotency key cannot be retried (design/requests.md#slow-nodes). It
goes to the first owner that passes a probe. If that one becomes suspect, the others get a marked
copy. They acknowledge it if the increment has reached them, and never apply it.
"""

from typing import NamedTuple

from dynamo.component import Component
from dynamo.config import TableConfig
from dynamo.coordination.failures import NO_OWNER, OWNER_SILENT, UNREACHABLE
from dynamo.coordination.reads.partial_answers import choose_newer
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
from dynamo.crdt.changes import increments_counter
from dynamo.errors import Code, Failure
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.fitness import FITNESS_PROBE, FitnessProbe, FitnessReport
from dynamo.messages.kv import (
    PARTIAL_GET_RESPONSE,
    Failed,
    Get,
    GetResponse,
    OutcomeRequest,
    OutcomeResponse,
    Put,
    PutResponse,
    failed,
)
from dynamo.model.types import NodeId
from dynamo.records.idempotency import is_keyed
from dynamo.util.timers import TimerWheel

ForwardedResponse = PutResponse | GetResponse | OutcomeResponse | Failed

GRACE_MS = 100
"""Extra wait beyond the deadline, so that the owner's more precise error can arrive."""
CHECK_MS = 50.0
"""The interval between checks of an owner that has not responded."""
FIT_MS = 5.0
"""How long a passed probe or an acknowledged increment spares the next increment its probe."""


class _Forward(NamedTuple):
    source: Source
    request_id: int
    owner: NodeId
    write: bool
    sent_ms: float
    until_ms: float
    alternatives: tuple[NodeId, ...]
    """The owners that could take a retry."""
    get: Get | None = None
    partial: GetResponse | None = None
    """The best response to `get` so far."""


class _Abandoned(NamedTuple):
    """The latest request that left an owner: how long it had waited, and until when that counts."""

    waited_ms: float
    until_ms: float


class _Increment:
    """A forwarded request that no second owner may apply."""

    def __init__(self, request: Put, owners: list[NodeId]) -> None:
        self.request, self.owners = request, owners
        self.probed = 0
        """How many of the owners have been probed."""
        self.is_sent = self.is_copied = False


class Forwarder(Component):
    """Relays requests to owners and their responses back."""

    def __init__(self, state: CoordinatorState) -> None:
        self._state = state
        self._last = state.identity.first_request()
        self._open: dict[int, _Forward] = {}
        self._requests: set[tuple[Source, int]] = set()
        """The source and original id of each open request, to detect duplicates."""
        self._increments: dict[int, _Increment] = {}
        self._abandoned: dict[NodeId, _Abandoned] = {}
        self._fit_until_ms: dict[NodeId, float] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS, state.alarm)

    def should_coordinate(
        self,
        source: Source,
        request: Put | Get | OutcomeRequest,
        owners: tuple[NodeId, ...],
        table: TableConfig,
    ) -> bool:
        """Return whether to coordinate a sloppy put or get here because no owner is reachable.

        Only a member of the owners' region may: hints on any other node would never be found
        (`writes.non_owner`), or would take the table out of its regions.
        """
        state = self._state
        if state.me not in state.rings.members:
            return False
        if state.region is not None and not state.is_in_own_region(owners[0]):
            return False
        if not self._is_first_hop(source) or not self._state.peers.up.isdisjoint(owners):
            return False
        return not isinstance(request, OutcomeRequest) and table.sloppy and not request.strict

    def begin(
        self,
        source: Source,
        request: Put | Get | OutcomeRequest,
        owners: tuple[NodeId, ...],
        now_ms: float,
        *,
        relay: bool = False,
        rejection: Failure | None = None,
    ) -> list[Effect]:
        """Forward the request to the best reachable owner.

        A request from a peer is forwarded again only with `relay`. `rejection` replaces the default
        failure for a request that cannot be forwarded.
        """
        state = self._state
        if (source, request.id) in self._requests:
            return []  # A duplicate: the response to the original answers both.
        linked = state.peers.by_preference(list(owners), now_ms)
        if not linked or not (relay or self._is_first_hop(source)):
            causes = tuple((node, UNREACHABLE) for node in owners)
            failure = rejection or Failure(Code.NOT_SERVING, NO_OWNER, causes=causes)
            return [Send(source, failed(request.id, failure))]
        limit = state.config.node(state.me).limits.forwards_max
        if len(self._open) >= limit:
            full = Failure(Code.OVERLOADED, f"{limit} requests are being forwarded; retry later")
            state.count_refusal(full)
            return [Send(source, failed(request.id, full))]
        id = self.next_id()
        until_ms = now_ms + state.timeout_ms(request.deadline_ms) + GRACE_MS
        others, is_write = tuple(linked[1:]), isinstance(request, Put)
        get = request if isinstance(request, Get) else None
        self._open[id] = _Forward(
            source, request.id, linked[0], is_write, now_ms, until_ms, others, get
        )
        self._requests.add((source, request.id))
        state.metrics.forwards += 1
        if others and isinstance(request, Put) and self._may_count_twice(request):
            self._increments[id] = _Increment(request, linked)
            return self._probe_next(id, now_ms)
        self._timers.add(now_ms + CHECK_MS, id)
        return [Send(linked[0], request._replace(id=id))]

    def next_id(self) -> int:
        """Return an id for a forwarded request. All share it, because `Failed` answers any."""
        self._last += 1
        return self._last

    def answer(self, node: NodeId, answer: ForwardedResponse, now_ms: float) -> list[Effect]:
        """Relay the owner's response under the client's original request id."""
        id = answer.id
        forward = self._open.get(id)
        if forward is None:
            return []
        if id in self._increments and isinstance(answer, PutResponse):
            self._fit_until_ms[node] = now_ms + FIT_MS
        elif forward.owner != node:
            return []
        if isinstance(answer, GetResponse) and answer.kind == PARTIAL_GET_RESPONSE:
            self._open[id] = forward._replace(partial=choose_newer(forward.partial, answer))
            return self._ask_next_owner(id, now_ms)
        if isinstance(answer, Failed) and forward.partial is not None:
            return self._ask_next_owner(id, now_ms)
        self._close(id)
        return [Send(forward.source, answer._replace(id=forward.request_id))]

    def _ask_next_owner(self, id: int, now_ms: float) -> list[Effect]:
        """Send a get to an owner that has not had it, or else settle for its partial response."""
        forward = self._open[id]
        owners = self._state.peers.by_preference(list(forward.alternatives), now_ms)
        left_ms = int(forward.until_ms - GRACE_MS - now_ms)
        if forward.get is None or not owners or left_ms <= 0:
            return self._fail(id, Code.NOT_SERVING)
        self._open[id] = forward._replace(
            owner=owners[0], sent_ms=now_ms, alternatives=tuple(owners[1:])
        )
        return [Send(owners[0], forward.get._replace(id=id, deadline_ms=left_ms))]

    def take_report(self, node: NodeId, report: FitnessReport, now_ms: float) -> list[Effect]:
        """Send the increment that waits for this report, if there is one."""
        increment = self._increments.get(report.id)
        if increment is None or increment.is_sent or node not in increment.owners:
            return []
        if not report.is_fit:
            return []
        self._fit_until_ms[node] = now_ms + FIT_MS
        return self._send_increment(report.id, node, now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        gone = [id for id, forward in self._open.items() if forward.owner == node]
        return [each for id in gone for each in self._fail(id, Code.NOT_SERVING)]

    def fail_in_flight(self, now_ms: float) -> list[Effect]:
        return [each for id in list(self._open) for each in self._fail(id, Code.WRONG_RING)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        due = [id for id in self._timers.due(now_ms) if id in self._open]
        return [each for id in due for each in self._check(id, now_ms)]

    def deadline(self) -> float | None:
        self._timers.skip_to(self._open)
        return self._timers.deadline()

    def in_flight(self) -> int:
        """Return the number of open forwards, which admission control does not count."""
        return len(self._open)

    def validate(self) -> None:
        limit = self._state.config.node(self._state.me).limits.forwards_max
        assert len(self._open) <= limit, "too many requests are being forwarded"

    def _may_count_twice(self, request: Put) -> bool:
        if request.payload is None or is_keyed(request.operation):
            return False
        is_document = self._state.tables[request.table].conflict_rule == "crdt"
        return is_document and increments_counter(request.payload)

    def _check(self, id: int, now_ms: float) -> list[Effect]:
        forward, peers = self._open[id], self._state.peers
        if now_ms >= forward.until_ms:
            return self._fail(id, Code.DEADLINE_EXCEEDED)
        peers.note_latency(forward.owner, now_ms - forward.sent_ms)
        increment = self._increments.get(id)
        if increment is not None and not increment.is_sent:
            return self._probe_next(id, now_ms)
        others = forward.alternatives if peers.is_suspect(forward.owner, now_ms) else ()
        healthy = [
            node for node in others if node in peers.up and not peers.is_suspect(node, now_ms)
        ]
        waited_ms = now_ms - forward.sent_ms
        if increment is None and any(self._may_be_faster(at, waited_ms, now_ms) for at in healthy):
            self._abandoned[forward.owner] = _Abandoned(waited_ms, now_ms + 3 * waited_ms)
            return self._fail(id, Code.NOT_SERVING)
        self._timers.add(min(now_ms + CHECK_MS, forward.until_ms), id)
        if not healthy or increment is None or increment.is_copied:
            return []
        increment.is_copied = True
        copy = self._address(id, now_ms)._replace(retried=True)
        return [Send(node, copy) for node in healthy]

    def _may_be_faster(self, node: NodeId, waited_ms: float, now_ms: float) -> bool:
        """If all owners are slow, each retry waits twice as long, or none would ever finish."""
        last = self._abandoned.get(node)
        return last is None or now_ms > last.until_ms or waited_ms > 2 * last.waited_ms

    def _probe_next(self, id: int, now_ms: float) -> list[Effect]:
        """Probe the next owner. If none has passed, a minority may still accept the increment."""
        state, increment, forward = self._state, self._increments[id], self._open[id]
        owners = [node for node in increment.owners[increment.probed :] if node in state.peers.up]
        node = owners[0] if owners else state.peers.by_preference(increment.owners, now_ms)[0]
        wait_ms = CHECK_MS + state.peers.round_trips.to_node_ms(node)
        self._timers.add(min(now_ms + wait_ms, forward.until_ms), id)
        has_time = now_ms + 2 * wait_ms < forward.until_ms - GRACE_MS
        if not (owners and has_time) or now_ms < self._fit_until_ms.get(node, 0.0):
            return self._send_increment(id, node, now_ms)
        increment.probed = increment.owners.index(node) + 1
        self._open[id] = forward._replace(owner=node, sent_ms=now_ms)
        return [Send(node, FitnessProbe(FITNESS_PROBE, id))]

    def _send_increment(self, id: int, owner: NodeId, now_ms: float) -> list[Effect]:
        increment = self._increments[id]
        increment.is_sent = True
        others = tuple([node for node in increment.owners if node != owner])
        self._open[id] = self._open[id]._replace(owner=owner, sent_ms=now_ms, alternatives=others)
        return [Send(owner, self._address(id, now_ms))]

    def _address(self, id: int, now_ms: float) -> Put:
        """Return an increment with its forwarded id and the time that it has left."""
        left_ms = max(int(self._open[id].until_ms - GRACE_MS - now_ms), 1)
        return self._increments[id].request._replace(id=id, deadline_ms=left_ms)

    def _is_first_hop(self, source: Source) -> bool:
        """Return whether the source is a client, or this node on behalf of a client's batch."""
        return isinstance(source, int) or source == self._state.me

    def _close(self, id: int) -> _Forward:
        forward = self._open.pop(id)
        self._increments.pop(id, None)
        self._requests.discard((forward.source, forward.request_id))
        return forward

    def _fail(self, id: int, code: Code) -> list[Effect]:
        """End with a partial response, if there is one."""
        is_sent = id not in self._increments or self._increments[id].is_sent
        forward = self._close(id)
        if forward.partial is not None:
            return [Send(forward.source, forward.partial._replace(id=forward.request_id))]
        causes = ((forward.owner, "link lost or no answer in time"),)
        failure = Failure(code, OWNER_SILENT, causes=causes, unknown=forward.write and is_sent)
        return [Send(forward.source, failed(forward.request_id, failure))]
