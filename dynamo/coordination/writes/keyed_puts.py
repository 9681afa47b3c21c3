"""The read that precedes a put with an idempotency key (design/retries.md#idempotency-keys).

Invariant: if W owners have acknowledged an attempt and N-W+1 owners answer this read, the repeat
continues under the first attempt's id. Without the read, a coordinator that missed the first
attempt would apply the repeat with a newer stamp, on top of later writes.

With regions, that holds for attempts in the same region. A strict put reads N-W+1 owners in every
region of its table, and is refused without them.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from dynamo.component import Component, Decision
from dynamo.coordination.failures import RING_CHANGED, TIMED_OUT, UNREACHABLE, quorum_error_code
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.request_ids import SHARED
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
from dynamo.coordination.writes.follow_up import is_applied_locally
from dynamo.coordination.writes.put import PutCoordinator
from dynamo.coordination.writes.record_builder import check_put, is_future_stamp
from dynamo.crdt.changes import increments_counter
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.events import Broadcast, Effect, Send, Source
from dynamo.messages.kv import REPLICA_GET, REPLICA_PUT, Put, ReplicaGet, ReplicaPut, failed
from dynamo.messages.registry import Message
from dynamo.model.placements import count_owners
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.records.codec import encode_record
from dynamo.records.idempotency import flag_increment
from dynamo.records.record import operation_state, resolve_operation
from dynamo.records.restamping import newest_stamp, restamp
from dynamo.ring.quorums import OwnerQuorum
from dynamo.util.timers import TimerWheel

_REGION_AWAY = Failure(
    Code.QUORUM_NOT_REACHED,
    "another region may have applied this idempotency key, and cannot be asked; "
    "retry later, or without `strict`",
)


class LocalReplica(Protocol):
    """This node's copies (dynamo.replica.replica)."""

    def get(self, message: ReplicaGet) -> Message:
        """Return the response to a read."""

    def put(self, source: Source, message: ReplicaPut, now_ms: float) -> list[Effect]:
        """Merge a record into the local one."""


@dataclass(slots=True)
class _Lookup:
    source: Source
    request: Put
    key: ItemKey
    read: QuorumRead
    answers_min: int
    """Answers that suffice when the other owners are unavailable."""
    deadline_ms: float
    groups: list[OwnerQuorum]
    """If the read spans regions: the owners that must answer in each."""

    def lacks_region(self) -> bool:
        answered = {node for node, _ in self.read.answers}
        return not all(group.is_met(answered) for group in self.groups)


class KeyedPuts(Component):
    """Looks for an earlier attempt of each keyed put, then hands the put to `PutCoordinator`."""

    tag = SHARED

    def __init__(
        self,
        state: CoordinatorState,
        puts: PutCoordinator,
        replica: LocalReplica,
        now: Callable[[], Instant],
    ) -> None:
        self._state = state
        self._puts = puts
        self._replica = replica
        self._now = now
        self._ids = state.shared_ids
        self._open: dict[int, _Lookup] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)

    def begin(self, source: Source, request: Put, now: Instant) -> list[Decision]:
        """Ask the reachable owners for the item."""
        state = self._state
        if (failure := check_put(state, request, now.wall_ms)) is not None:
            return self._fail(source, request, failure)
        table = state.tables[request.table]
        partition, key = state.place(request.table, request.key, request.sort_key)
        owners = state.owners(partition, table)
        if state.me not in owners:
            failure = Failure(Code.NOT_SERVING, "no owner is reachable to look up the key; retry")
        if (failure := failure or state.admission.enter(source)) is not None:
            return self._fail(source, request, failure)
        if table.conflict_rule == "crdt" and increments_counter(request.payload or b""):
            request = request._replace(operation=flag_increment(request.operation))
        w = request.w or table.w
        # An earlier attempt may have used the table's W, or this request's.
        quorum = state.quorum(partition, table, table.n_least - min(w, table.w) + 1)
        groups: list[OwnerQuorum] = []
        if request.strict and len(table.quorum_groups) > 1:
            least = min(w, table.w_least)
            groups = [
                state.rings.regional_quorum(partition, n, max(count_owners(n) - least + 1, 1))
                for n in table.quorum_groups
            ]
            owners = state.all_owners(partition, table)
        read = QuorumRead(OwnerQuorum(len(owners)) if groups else quorum)
        for node in owners:
            if node == state.me or node in state.peers.up:
                read.ask(node)
            else:
                read.causes.append((node, UNREACHABLE))
        answers_min = 1 if table.sloppy and not request.strict else min(w, quorum.needed)
        id = self._ids.next()
        timeout_ms = state.timeout_ms(request.deadline_ms)
        deadline_ms = now.monotonic_ms + timeout_ms
        self._open[id] = _Lookup(source, request, key, read, answers_min, deadline_ms, groups)
        self._timers.add(now.monotonic_ms + timeout_ms / 2, id)
        get = ReplicaGet(REPLICA_GET, id, key, None)
        peers = tuple(node for node in read.pending if node != state.me)
        return [Broadcast(peers, get), Send(state.me, self._replica.get(get))]

    def answered(
        self, node: NodeId, id: int, record: bytes | None, now_ms: float
    ) -> list[Decision]:
        """Count an owner's record."""
        if (lookup := self._open.get(id)) is None:
            return []
        lookup.read.answer(node, record)
        return self._finish(id) if self._is_complete(lookup) else []

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        """Stop waiting for an owner that cannot answer."""
        if (lookup := self._open.get(id)) is None:
            return []
        lookup.read.refuse(node, cause)
        return self._finish(id) if self._is_complete(lookup) else []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        """Stop waiting for a disconnected owner."""
        return [each for id in list(self._open) for each in self.refused(node, id, reason, now_ms)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Finish the lookups that have used half of their request's time."""
        due = [id for id in self._timers.due(now_ms) if id in self._open]
        return [each for id in due for each in self._finish(id)]

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        decisions: list[Decision] = []
        for id in list(self._open):
            lookup = self._close(id)
            decisions += self._fail(lookup.source, lookup.request, RING_CHANGED)
        return decisions

    def deadline(self) -> float | None:
        return self._timers.deadline()

    def admitted(self) -> int:
        return len(self._open)

    def _is_complete(self, lookup: _Lookup) -> bool:
        read = lookup.read
        silent = self._state.peers.silent
        if read.reached or not read.pending:
            return True
        if lookup.groups and not lookup.lacks_region():
            return True
        return len(read.answers) >= lookup.answers_min and all(n in silent for n in read.pending)

    def _finish(self, id: int) -> list[Decision]:
        state = self._state
        lookup = self._close(id)
        now = self._now()
        source = lookup.source
        request = lookup.request
        read = lookup.read
        left_ms = int(lookup.deadline_ms - now.monotonic_ms)
        if len(read.answers) < lookup.answers_min or left_ms <= 0:
            failure = Failure(
                quorum_error_code(read.causes) if left_ms > 0 else Code.DEADLINE_EXCEEDED,
                needed=lookup.answers_min,
                got=len(read.answers),
                asked=len(read.asked),
                causes=(*read.causes, *[(node, TIMED_OUT) for node in read.pending]),
            )
            return self._fail(source, request, failure)
        if lookup.lacks_region():
            causes = (*read.causes, *[(node, TIMED_OUT) for node in read.pending])
            return self._fail(source, request, _REGION_AWAY._replace(causes=causes))
        try:
            record, _ = read.merged(state.tables[request.table].conflict_rule, state.window)
        except CorruptData as error:
            return self._fail(source, request, Failure(Code.CORRUPT_DATA, str(error)))
        operation = resolve_operation(record, request.operation)
        is_repeat, newest = operation_state(record, operation) is not None, newest_stamp(record)
        is_ahead = is_future_stamp(state, newest, now.wall_ms)
        if is_ahead and not is_repeat:
            # With a current stamp the key would be the item's oldest id and be forgotten first.
            operation = restamp(operation, newest + 1)
        if is_repeat or is_ahead:
            # Best effort: without the merge the put adds a second dot under the same id.
            repair = ReplicaPut(REPLICA_PUT, id, lookup.key, encode_record(record), b"")
            self._replica.put(state.me, repair, now.monotonic_ms)
        request = request._replace(operation=operation, deadline_ms=left_ms, retried=True)
        return self._puts.begin(source, request, now)

    def _close(self, id: int) -> _Lookup:
        lookup = self._open.pop(id)
        self._state.admission.leave(lookup.source)
        return lookup

    def _fail(self, source: Source, request: Put, failure: Failure) -> list[Decision]:
        self._state.metrics.put_failed.observe(0.0)
        self._state.count_refusal(failure)
        if is_applied_locally(self._state, request):
            failure = failure._replace(unknown=True)
        return [Send(source, failed(request.id, failure))]
