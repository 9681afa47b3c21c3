"""The read that precedes a put with an idempotency key (design/retries.md#idempotency-keys).

Invariant: if W owners have acknowledged an attempt and N-W+1 owners answer this read, the repeat
continues under the first attempt's id. Without the read, a coordinator that missed the first
attempt would apply the repeat with a newer stamp, on top of later writes.

With regions, that holds for attempts in the same region. A strict put reads N-W+1 owners in every
region of its table, and is refused without them.
"""

from collections.abc import Callable
from typing import Protocol

from dynamo.component import Decision
from dynamo.coordination.failures import RING_CHANGED, TIMED_OUT, UNREACHABLE, quorum_error_code
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.request_ids import SHARED
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.building.future_stamps import is_future_stamp
from dynamo.coordination.writes.follow_up import is_applied_locally
from dynamo.coordination.writes.put import PutCoordinator
from dynamo.coordination.writes.put_checks import check_put
from dynamo.crdt.changes import increments_counter
from dynamo.errors import Code, CorruptData, Failure
from dynamo.exchanges import Ask, Exchanges, Interrupted, Reply, Steps, Task
from dynamo.messages.events import Broadcast, Effect, Send, Source
from dynamo.messages.kv import REPLICA_GET, REPLICA_PUT, Put, ReplicaGet, ReplicaPut, failed
from dynamo.messages.registry import Message
from dynamo.model.placements import count_owners
from dynamo.model.types import Instant, OperationId
from dynamo.records.codec import encode_record
from dynamo.records.idempotency import KEY_IS_USED, flag_increment
from dynamo.records.record import Record, is_key_reused, operation_state, resolve_operation
from dynamo.records.restamping import newest_stamp, restamp
from dynamo.ring.quorums import OwnerQuorum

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


class KeyedPuts(Exchanges):
    """Looks for an earlier attempt of each keyed put, then hands the put to `PutCoordinator`."""

    tag = SHARED

    def __init__(
        self,
        state: CoordinatorState,
        puts: PutCoordinator,
        replica: LocalReplica,
        now: Callable[[], Instant],
    ) -> None:
        super().__init__()
        self._state, self._puts, self._replica, self._now = state, puts, replica, now

    def begin(self, source: Source, request: Put, now: Instant) -> list[Decision]:
        return self.start(self._serve(source, request, now), now.monotonic_ms)

    def admitted(self) -> int:
        return len(self.tasks)

    def _serve(self, source: Source, request: Put, now: Instant) -> Task:
        state = self._state
        result: Put | Failure | None = self._admit(source, request, now)
        if result is None:
            is_document = state.tables[request.table].conflict_rule == "crdt"
            if is_document and increments_counter(request.payload or b""):
                request = request._replace(operation=flag_increment(request.operation))
            try:
                result = yield from self._look_up(request)
            except Interrupted:
                result = RING_CHANGED
            state.admission.leave(source)
        if isinstance(result, Put):
            yield from self._puts.begin(source, result, self._now())
            return
        state.metrics.put_failed.observe(0.0)
        state.count_refusal(result)
        if is_applied_locally(state, request):
            result = result._replace(unknown=True)
        yield Send(source, failed(request.id, result))

    def _admit(self, source: Source, request: Put, now: Instant) -> Failure | None:
        state = self._state
        if (failure := check_put(state, request, now.wall_ms)) is not None:
            return failure
        partition, _ = state.place(request.table, request.key, request.sort_key)
        if state.me not in state.owners(partition, state.tables[request.table]):
            return Failure(Code.NOT_SERVING, "no owner is reachable to look up the key; retry")
        return state.admission.enter(source)

    def _look_up(self, request: Put) -> Steps[Put | Failure]:
        """Ask the reachable owners for the item, for at most half of the request's time."""
        state, table = self._state, self._state.tables[request.table]
        partition, key = state.place(request.table, request.key, request.sort_key)
        owners, w = state.owners(partition, table), request.w or table.w
        # An earlier attempt may have used the table's W, or this request's.
        quorum = state.quorum(partition, table, table.n_least - min(w, table.w) + 1)
        regions: list[OwnerQuorum] = []
        if request.strict and len(table.quorum_groups) > 1:
            least = min(w, table.w_least)
            regions = [
                state.rings.regional_quorum(partition, n, max(count_owners(n) - least + 1, 1))
                for n in table.quorum_groups
            ]
            owners = state.all_owners(partition, table)
        read = QuorumRead(OwnerQuorum(len(owners)) if regions else quorum)
        for node in owners:
            if node == state.me or node in state.peers.up:
                read.ask(node)
            else:
                read.causes.append((node, UNREACHABLE))
        # So many answers suffice when the other owners are unavailable.
        answers_min = 1 if table.sloppy and not request.strict else min(w, quorum.needed)

        def has_every_region() -> bool:
            return all(each.is_met({node for node, _ in read.answers}) for each in regions)

        def is_complete(reply: Reply) -> bool:
            read.count(reply.node, reply.record, reply.cause)
            if read.reached or (regions and has_every_region()):
                return True
            return len(read.answers) >= answers_min and state.peers.silent.issuperset(read.pending)

        timeout_ms = state.timeout_ms(request.deadline_ms)
        deadline_ms = self.now_ms + timeout_ms
        get = ReplicaGet(REPLICA_GET, state.shared_ids.next(), key, None)
        peers = tuple(node for node in read.pending if node != state.me)
        requests = Broadcast(peers, get), Send(state.me, self._replica.get(get))
        yield Ask(requests, timeout_ms / 2, is_complete)
        left_ms = int(deadline_ms - self.now_ms)
        causes = (*read.causes, *[(node, TIMED_OUT) for node in read.pending])
        if len(read.answers) < answers_min or left_ms <= 0:
            code = quorum_error_code(read.causes) if left_ms > 0 else Code.DEADLINE_EXCEEDED
            return Failure(code, "", answers_min, len(read.answers), len(read.asked), causes)
        if not has_every_region():
            return _REGION_AWAY._replace(causes=causes)
        try:
            record, _ = read.merged(table.conflict_rule, state.window)
        except CorruptData as error:
            return Failure(Code.CORRUPT_DATA, str(error))
        if is_key_reused(record, request.operation):
            return KEY_IS_USED
        operation = self._choose_operation(
            get, record, resolve_operation(record, request.operation)
        )
        return request._replace(operation=operation, deadline_ms=left_ms, retried=True)

    def _choose_operation(
        self, get: ReplicaGet, record: Record, operation: OperationId
    ) -> OperationId:
        """Return the put's id, and store the owners' merged record if that id depends on it."""
        state, now = self._state, self._now()
        is_repeat, newest = operation_state(record, operation) is not None, newest_stamp(record)
        is_ahead = is_future_stamp(state, newest, now.wall_ms)
        if is_repeat or is_ahead:
            # Best effort: without the merge the put adds a second dot under the same id.
            repair = ReplicaPut(REPLICA_PUT, get.id, get.key, encode_record(record), b"")
            self._replica.put(state.me, repair, now.monotonic_ms)
        # With a current stamp the key would be the item's oldest id and be forgotten first.
        return restamp(operation, newest + 1) if is_ahead and not is_repeat else operation
