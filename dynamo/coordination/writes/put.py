"""Coordination of puts and deletes (Dynamo paper, sections 4.5 and 5).

    merge the context and value into the local record under a new dot
      -> store it locally and on the other owners, in parallel
      -> sloppy table: send a hint to a fallback for each owner that fails or is slow
      -> acknowledge to the client once W distinct nodes have it durably (`acknowledge`);
         while the partition moves, W in each ring (`joint_write`)
      -> queue the record for the table's other regions (dynamo.regions)
      -> track the remaining replicas: repair any that differ, compact history gaps

Replicas receive the whole merged record, never a bare dot. A failure is `not applied` before
anything is written and `unknown` afterwards; it is reported as soon as W becomes unreachable.

Invariant: a hint is sent only after the local copy is durable. It is therefore never the only copy
of a dot whose gap the owners, including this node, could agree to close (decisions 011 and 019).
"""

from typing import Final

from dynamo.component import AllAgree, Component, Decision, NeedsRepair
from dynamo.coordination.failures import (
    EPOCH_MISMATCH,
    NO_OWNER,
    TIMED_OUT,
    UNREACHABLE,
    quorum_error_code,
)
from dynamo.coordination.peers import NOTICED_AFTER_MS, SILENT_AFTER_MS
from dynamo.coordination.request_ids import PUTS, RequestIds
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
from dynamo.coordination.writes.fallbacks import Fallbacks
from dynamo.coordination.writes.joint_write import JointWrite
from dynamo.coordination.writes.non_owner import HintStore, assign_non_owner_slots, is_old
from dynamo.coordination.writes.record_builder import (
    AWAITS_REGIONS,
    STALE_FOR_REMOVAL,
    BuiltRecord,
    build_record,
    check_put,
    report_future_stamp,
)
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.events import Send, Source
from dynamo.messages.factories import broadcast, put_response, replica_put, send
from dynamo.messages.kv import HINT_PUT, HintPut, Put, failed
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.load import WRITE, Wait
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.model.workers import count_nodes
from dynamo.ports import OTHER_BASE, UNSURE
from dynamo.records.codec import decode_record
from dynamo.records.record import EMPTY_RECORD, FENCED, Record, operation_state, resolve_operation
from dynamo.ring.quorums import OwnerQuorum
from dynamo.util.timers import TimerWheel

GAPS_MAX: Final = 2
"""A record with this many gaps for one actor is compacted as soon as all owners agree on it."""
SETTLING_MAX = 8192
"""Acknowledged puts that still track slow replicas. Beyond this the oldest is dropped: its late
acknowledgements are ignored, and read repair fills in what is missing."""


class _PendingPut:
    __slots__ = (
        "acknowledged",
        "answered",
        "asked",
        "built",
        "causes",
        "differs",
        "fallbacks",
        "holds_more",
        "joint",
        "key",
        "needed",
        "pending",
        "request_id",
        "sloppy",
        "source",
        "started_ms",
        "whole",
    )

    def __init__(
        self,
        source: Source,
        request_id: int,
        needed: int,
        key: ItemKey,
        build_record: BuiltRecord,
        now_ms: float,
        sloppy: bool,
    ) -> None:
        """`sloppy`: whether fallbacks may replace owners."""
        self.source, self.request_id, self.key = source, request_id, key
        self.needed = needed
        self.joint: JointWrite | None = None
        self.sloppy = sloppy
        self.built, self.started_ms = build_record, now_ms
        self.pending: list[NodeId] = []
        self.causes: list[tuple[NodeId, str]] = []
        self.asked = self.acknowledged = 0
        self.answered = self.differs = False
        self.holds_more = False
        """Whether a replica has a write that this node lacks. Set only for increments."""
        self.whole = True
        self.fallbacks: Fallbacks | None = None

    def count_missing(self) -> int:
        """Return at least how many more copies the write needs."""
        return self.needed - self.acknowledged if self.joint is None else self.joint.count_missing()

    def is_non_owner(self, me: NodeId) -> bool:
        """Return whether `me` coordinates as a fallback, in which case it starts no repair."""
        return self.fallbacks is not None and me in self.fallbacks.owner_of


class PutCoordinator(Component):
    """Coordinates single puts and deletes. The kernel calls `acknowledge` directly."""

    tag = PUTS

    def __init__(self, state: CoordinatorState, hints: HintStore) -> None:
        """`hints` stores the local copy of a write coordinated while no owner is reachable."""
        self._state, self._hints = state, hints
        self._ids = RequestIds(PUTS, state.identity.first_request())
        self._open: dict[int, _PendingPut] = {}
        self._answered: dict[int, _PendingPut] = {}
        self._extra_hints: dict[int, int] = {}
        """The open put of each extra hint. Its receiver has already acknowledged the put's
        own id, and a duplicate of that response must not count for the hint."""
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)
        self._slow_check_ms: float | None = None

    def begin(self, source: Source, request: Put, now: Instant) -> list[Decision]:
        """Start a client's write, or reject it without writing anything."""
        failure = check_put(self._state, request, now.wall_ms)
        prepared = failure or self._prepare(source, request, now)
        if isinstance(prepared, Failure):
            if self._is_open(source, request.id):
                return []  # A duplicate: only the original's response is accurate.
            self._state.metrics.put_failed.observe(0.0)
            self._state.count_refusal(prepared)
            unknown = prepared.unknown or self.is_applied_locally(request)
            answer = Send(source, failed(request.id, prepared._replace(unknown=unknown)))
            if prepared is AWAITS_REGIONS:
                self._ship_again(request, now.monotonic_ms)
            if prepared.code is not Code.CORRUPT_DATA and prepared is not STALE_FOR_REMOVAL:
                return [answer]
            _, key = self._state.place(request.table, request.key, request.sort_key)
            return [answer, NeedsRepair(key)]
        return self._replicate(prepared, request, now.monotonic_ms)

    def acknowledge(
        self, node: NodeId, id: int, now_ms: float, identical: bool = True, whole: bool = True
    ) -> list[Decision]:
        """Count one durable copy, and respond to the client at the W-th.

        `identical`: the replica holds exactly the bytes sent. `whole`: it is not rebuilding, so it
        holds everything it ever acknowledged.
        """
        self._state.load.visibility.note_stored(id, node, now_ms)
        put = self._open.get(id) or self._answered.get(id)
        if put is None or node not in put.pending:
            return self._count_extra_hint(node, id, now_ms, is_stored=True)
        put.pending.remove(node)
        put.acknowledged += 1
        if not identical:
            put.differs = True
        if not whole:
            put.whole = False
        hint_puts = [] if put.fallbacks is None else self._fill_slot(id, put, node)
        if put.joint is not None and not put.answered:
            put.joint.add_copy(node, node if put.fallbacks is None else put.fallbacks.slot(node))
            return hint_puts + self._advance_joint(id, put, put.joint, [node], now_ms)
        if put.acknowledged == put.needed and not put.answered:
            if self._state.load.time(WRITE, put.key, put.started_ms, now_ms):
                self._log_slow(put, [node], now_ms)
            return hint_puts + self._respond(id, put, now_ms)
        if put.answered:
            return hint_puts if put.pending else hint_puts + self._settle(id, put)
        if put.fallbacks is None:
            return []
        return hint_puts + self._fail_if_unreachable(id, put, now_ms)

    def note_merged(self, id: int, record: bytes, wall_ms: int) -> None:
        """Inspect a replica's merged record before its acknowledgement is counted.

        A write that this node lacks may be a duplicate, so the increment stays unconfirmed."""
        put = self._open.get(id) or self._answered.get(id)
        if put is not None and not put.answered:
            report_future_stamp(self._state, put.key, put.built, record, wall_ms)
        if put is None or not put.built.counted:
            return
        try:
            is_known = self._local_record(put.key).history.descends(decode_record(record).history)
        except CorruptData:
            is_known = False
        if not is_known:
            put.holds_more = True

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        """Resend a rejected patch in full, or replace the replica with a fallback.

        An UNSURE replica has stored the record, which is enough for a sloppy write.
        """
        put = self._open.get(id) or self._answered.get(id)
        if put is None or node not in put.pending:
            return self._count_extra_hint(node, id, now_ms, is_stored=cause == UNSURE)
        if cause == OTHER_BASE:
            return [send(node, replica_put(id, put.key, put.built.data, b""))]
        if cause == UNSURE and put.sloppy:
            return self.acknowledge(node, id, now_ms, whole=False)
        put.pending.remove(node)
        put.causes.append((node, cause))
        # A node on another epoch is about to serve reads, so a hint for it must not count toward W.
        defer_hint = cause in EPOCH_MISMATCH and not put.answered
        hint_puts = [] if defer_hint else self._replace_node(id, put, node)
        if not put.answered:
            return hint_puts + self._fail_if_unreachable(id, put, now_ms)
        return hint_puts if put.pending else hint_puts + self._settle(id, put)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        self._state.load.visibility.note_lost(node, now_ms)
        decisions: list[Decision] = []
        for id, put in (self._open | self._answered).items():
            if node in put.pending:
                decisions += self.refused(node, id, reason, now_ms)
            elif put.fallbacks is not None and put.fallbacks.absent and not put.answered:
                decisions += self._fail_if_unreachable(id, put, now_ms)  # One fallback fewer.
        for hint_id in list(self._extra_hints):
            decisions += self._count_extra_hint(node, hint_id, now_ms, is_stored=False)
        return decisions

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        pending = list(self._open.items())
        return [
            each for id, put in pending for each in self._fail(id, put, Code.WRONG_RING, now_ms)
        ]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Add fallbacks for slow owners and fail writes that timed out."""
        decisions: list[Decision] = []
        if self._slow_check_ms is not None and self._slow_check_ms <= now_ms:
            decisions += self._check_slow_owners(now_ms)
        for id in self._timers.due(now_ms):
            if (put := self._open.get(id)) is not None:
                decisions += self._fail(id, put, Code.DEADLINE_EXCEEDED, now_ms)
            self._answered.pop(id, None)
        return decisions

    def deadline(self) -> float | None:
        due, check = self._timers.deadline(), self._slow_check_ms
        return due if check is None else check if due is None else min(due, check)

    def drop_finished_timers(self) -> None:
        """Move the deadline past the timeouts of puts that have finished."""
        if not self._answered:
            self._timers.skip_to(self._open)

    def admitted(self) -> int:
        return len(self._open)

    def validate(self) -> None:
        for put in self._open.values():
            assert not put.answered, "an answered put is still open"
            assert put.count_missing() > 0, "a put at W acknowledgements was not answered"
            assert put.acknowledged + self._possible_acks(put) >= put.needed, "W is unreachable"
        assert all(id in self._open for id in self._extra_hints.values()), "a hint has no put"
        assert len(self._answered) <= SETTLING_MAX, "too many answered puts are watched"

    def _local_record(self, key: ItemKey) -> Record:
        data = self._state.store.get(key)
        return EMPTY_RECORD if data is None else decode_record(data)

    def is_applied_locally(self, request: Put) -> bool:
        """Return whether the local record shows that another attempt of this write was applied."""
        state = self._state
        if state.refusal(request.table, request.key, request.sort_key, 0) is not None:
            return False
        try:
            record = self._local_record(
                state.place(request.table, request.key, request.sort_key)[1]
            )
        except CorruptData:
            return False
        return operation_state(record, resolve_operation(record, request.operation)) not in (
            None,
            FENCED,
        )

    def _is_open(self, source: Source, request_id: int) -> bool:
        """Return whether this request is in flight. Batch items are never duplicated."""
        return source != self._state.me and any(
            put.request_id == request_id and put.source == source and not put.answered
            for put in self._open.values()
        )

    def _prepare(self, source: Source, request: Put, now: Instant) -> _PendingPut | Failure:
        """Admit the write and build its record, or return why it is not applied."""
        state = self._state
        table = state.tables[request.table]
        partition, key = state.place(request.table, request.key, request.sort_key)
        owners, up, me = state.owners(partition, table), state.peers.up, state.me
        if me not in owners:
            return self._prepare_as_fallback(source, request, now, owners)
        absent: list[NodeId] = []
        for owner in owners:  # Until Python 3.12, each comprehension costs a function call.
            if owner not in up and owner != me:
                absent.append(owner)
        quorum = state.rings.quorum(partition, table, table.serving, request.w or table.w)
        needed, present, fallbacks = quorum.needed, len(owners) - len(absent), None
        sloppy = table.sloppy and not request.strict
        if (absent or state.peers.silent) and sloppy:
            fallbacks = Fallbacks(state.fallbacks(partition, table))
            fallbacks.absent = [n for n in owners if n in absent or n in state.peers.silent]
        candidates = present + (fallbacks.left(up) if fallbacks is not None and absent else 0)
        if absent and quorum.sides:
            needed = _count_joint_needed(quorum, [n for n in owners if n not in absent], sloppy)
        if candidates < needed:
            causes = tuple((node, UNREACHABLE) for node in absent)
            return Failure(Code.QUORUM_NOT_REACHED, "", needed, 0, candidates, causes)
        if (full := state.admission.enter(source)) is not None:
            return full
        built = build_record(state, request, partition, key, now.wall_ms)
        if isinstance(built, Failure):
            state.admission.leave(source)
            return built
        put = _PendingPut(source, request.id, quorum.needed, key, built, now.monotonic_ms, sloppy)
        if quorum.sides:
            put.joint = JointWrite(quorum, state.rings.outsiders)
        put.pending, put.asked, put.fallbacks = list(owners), present, fallbacks
        for owner in absent:
            put.pending.remove(owner)
            put.causes.append((owner, UNREACHABLE))
        return put

    def _prepare_as_fallback(
        self, source: Source, request: Put, now: Instant, owners: tuple[NodeId, ...]
    ) -> _PendingPut | Failure:
        """Like `_prepare`, when no owner is reachable and this node takes the first one's slot."""
        state, me, hints = self._state, self._state.me, self._hints
        table = state.tables[request.table]
        partition, key = state.place(request.table, request.key, request.sort_key)
        causes, skew_ms = tuple((node, UNREACHABLE) for node in owners), state.timing.skew_ms_max
        quorum = state.quorum(partition, table, request.w or table.w)
        fallbacks = assign_non_owner_slots(me, owners, state.fallbacks(partition, table))
        candidates = fallbacks.possible([me], state.peers.up)
        if candidates < quorum.needed:
            return Failure(Code.QUORUM_NOT_REACHED, "", quorum.needed, 0, candidates, causes)
        no_owner = Failure(Code.NOT_SERVING, NO_OWNER, causes=causes)
        if any(me in at and count_nodes(at) >= quorum.needed for at in state.rings.outsiders):
            return no_owner  # Every copy could be on a node that the end of the change removes.
        state.fenced.begin(now.wall_ms)
        if state.fenced.may_cover(key, request.operation, skew_ms):
            return no_owner
        if is_old(request.operation, now.wall_ms - state.timing.tombstone_age_ms + skew_ms):
            message = "the operation is too old to deduplicate here; retry when an owner is up"
            return Failure(Code.WRITE_TOO_OLD, message)
        record, error = hints.everything(key)
        if error:
            return no_owner._replace(message=f"{no_owner.message}; this node: {error}")
        built = build_record(state, request, partition, key, now.wall_ms, lambda _: record)
        if isinstance(built, Failure):
            # A fallback cannot repair its copy, so the client should try another node.
            lacking = built.code is Code.CORRUPT_DATA or built is STALE_FOR_REMOVAL
            return built._replace(code=Code.NOT_SERVING) if lacking else built
        if cause := hints.refuses(fallbacks.slot(me), key, len(built.data)):
            return no_owner._replace(message=f"{no_owner.message}; this node: {cause}")
        if (full := state.admission.enter(source)) is not None:
            return full
        put = _PendingPut(source, request.id, quorum.needed, key, built, now.monotonic_ms, True)
        if quorum.sides:
            put.joint = JointWrite(quorum, state.rings.outsiders)
        put.pending, put.asked, put.fallbacks, put.causes = [me], 1, fallbacks, list(causes)
        state.identity.note_hinted_dot(partition)
        state.metrics.fallback_coordinations += 1
        return put

    def _replicate(self, put: _PendingPut, request: Put, now_ms: float) -> list[Decision]:
        """Store the record locally and send it to the other owners."""
        state = self._state
        id = self._ids.next()
        self._open[id] = put
        if put.joint is None and (weight := state.load.visibility.draw(request.table, 1)):
            table = state.tables[request.table]
            owners = state.owners(partition_of_key(put.key), table)
            reachable = [node for node in owners if node in state.peers.up or node == state.me]
            state.load.visibility.track(id, table, weight, reachable, now_ms)
        timeout_ms = state.timeout_ms(request.deadline_ms)
        self._timers.add(now_ms + timeout_ms, id)
        if self._slow_check_ms is None:
            self._slow_check_ms = now_ms + NOTICED_AFTER_MS
        data, base = put.built.data, put.built.base
        if put.fallbacks is not None and put.is_non_owner(state.me):
            self._hints.keep_own(put.fallbacks.slot(state.me), put.key, data, base, id)
            return []
        state.store.put(put.key, data, id)
        others = put.pending.copy()
        others.remove(state.me)
        if not others:
            return []
        return [broadcast(tuple(others), replica_put(id, put.key, put.built.patch or data, base))]

    def _fill_slot(self, id: int, put: _PendingPut, node: NodeId) -> list[Decision]:
        """Stop waiting for other nodes in this node's slot. The local copy releases the hints."""
        fallbacks = put.fallbacks
        assert fallbacks is not None
        owner = fallbacks.slot(node)
        for other in fallbacks.in_slot(owner, put.pending):
            put.pending.remove(other)
            put.causes.append((other, "slow"))
        if owner in fallbacks.absent:
            fallbacks.absent.remove(owner)
        return self._send_hints(id, put) if node == self._state.me else []

    def _replace_node(self, id: int, put: _PendingPut, node: NodeId) -> list[Decision]:
        """Send a failed node's copy to the next fallback, as a hint.

        No fallback is added while another node's response for the same owner is pending.
        """
        if node == self._state.me or not self._ensure_fallbacks(put):
            return []
        fallbacks = put.fallbacks
        assert fallbacks is not None
        owner = fallbacks.slot(node)
        if owner not in fallbacks.absent and not fallbacks.in_slot(owner, put.pending):
            fallbacks.absent.append(owner)
        return self._send_hints(id, put)

    def _ensure_fallbacks(self, put: _PendingPut) -> bool:
        """Create the fallback list of a sloppy write if needed; return whether there is one."""
        state = self._state
        if put.fallbacks is None and put.sloppy:
            table = state.tables[table_of_key(put.key)]
            put.fallbacks = Fallbacks(state.fallbacks(partition_of_key(put.key), table))
        return put.fallbacks is not None

    def _send_hints(self, id: int, put: _PendingPut) -> list[Decision]:
        """Send a hint for each absent owner, provided that the local copy is durable."""
        fallbacks, state = put.fallbacks, self._state
        decisions: list[Decision] = []
        if fallbacks is None or not fallbacks.absent or state.me in put.pending:
            return decisions
        absent, fallbacks.absent = fallbacks.absent, []
        for owner in absent:
            if (fallback := fallbacks.next(state.peers.up, state.peers.silent)) is None:
                break
            fallbacks.owner_of[fallback] = owner
            put.pending.append(fallback)
            put.asked += 1
            record, base = put.built.data, put.built.base
            decisions.append(Send(fallback, HintPut(HINT_PUT, id, put.key, record, base, owner)))
        return decisions

    def _possible_acks(self, put: _PendingPut) -> int:
        if put.fallbacks is None:
            return len(put.pending)
        return put.fallbacks.possible(put.pending, self._state.peers.up)

    def _fail_if_unreachable(self, id: int, put: _PendingPut, now_ms: float) -> list[Decision]:
        """Fail the write if it can no longer get W acknowledgements."""
        if put.joint is not None:
            return self._advance_joint(id, put, put.joint, [], now_ms)
        if put.acknowledged + self._possible_acks(put) >= put.needed:
            return []
        return self._fail(id, put, quorum_error_code(put.causes), now_ms)

    def _advance_joint(
        self, id: int, put: _PendingPut, joint: JointWrite, last: list[NodeId], now_ms: float
    ) -> list[Decision]:
        """Acknowledge a write to a moving partition, send extra hints, or else fail it."""
        if not joint.count_missing():
            if self._state.load.time(WRITE, put.key, put.started_ms, now_ms):
                self._log_slow(put, last, now_ms)
            self._forget_extra_hints(joint)
            return self._respond(id, put, now_ms)
        if put.sloppy and put.acknowledged + self._possible_acks(put) >= put.needed:
            is_stalled = self._state.peers.silent.issuperset(put.pending)
            hint_puts = self._send_extra_hints(id, put, joint) if is_stalled else []
            if put.pending or joint.extra_hints:
                return hint_puts
        elif not put.sloppy and joint.can_complete_with(put.pending):
            return []
        return self._fail(id, put, quorum_error_code(put.causes), now_ms)

    def _send_extra_hints(self, id: int, put: _PendingPut, joint: JointWrite) -> list[Decision]:
        """Send the hints that complete both rings, provided that the local copy is durable."""
        state, built = self._state, put.built
        decisions: list[Decision] = []
        if joint.extra_hints or state.me in put.pending:
            return decisions
        on_other_epoch = [node for node, cause in put.causes if cause in EPOCH_MISMATCH]
        for node, owner in joint.plan_extra_hints({state.me, *state.peers.up}, on_other_epoch):
            hint = HintPut(HINT_PUT, self._ids.next(), put.key, built.data, built.base, owner)
            joint.extra_hints[hint.id], self._extra_hints[hint.id] = (node, owner), id
            decisions.append(Send(node, hint))
        return decisions

    def _count_extra_hint(
        self, node: NodeId, hint_id: int, now_ms: float, *, is_stored: bool
    ) -> list[Decision]:
        """Handle a response that no put awaits under its own id."""
        id = self._extra_hints.get(hint_id)
        if id is None:
            return []
        put = self._open[id]
        joint = put.joint
        if joint is None or joint.extra_hints[hint_id][0] != node:
            return []
        del self._extra_hints[hint_id]
        joint.finish_extra_hint(hint_id, is_stored=is_stored)
        return self._advance_joint(id, put, joint, [node], now_ms)

    def _forget_extra_hints(self, joint: JointWrite) -> None:
        for hint_id in joint.extra_hints:
            del self._extra_hints[hint_id]

    def _check_slow_owners(self, now_ms: float) -> list[Decision]:
        """Track owners that delay writes. Relies on both dicts being ordered oldest first."""
        decisions: list[Decision] = []
        for puts in (self._open, self._answered):
            for id, put in list(puts.items()):
                if now_ms - put.started_ms < NOTICED_AFTER_MS:
                    break
                for node in put.pending:
                    if node != self._state.me:
                        self._state.peers.note_slow_write(node, now_ms)
                if now_ms - put.started_ms >= SILENT_AFTER_MS:
                    decisions += self._hint_for_slow_owners(id, put)
        self._slow_check_ms = now_ms + NOTICED_AFTER_MS if self._open or self._answered else None
        return decisions

    def _hint_for_slow_owners(self, id: int, put: _PendingPut) -> list[Decision]:
        """Add fallbacks for slow owners, whose own acknowledgements still count."""
        state = self._state
        if not self._ensure_fallbacks(put) or state.me in put.pending:
            return []
        fallbacks = put.fallbacks
        assert fallbacks is not None
        lagging = fallbacks.lagging(put.pending, state.peers.silent)
        fallbacks.absent += [owner for owner in lagging if owner not in fallbacks.absent]
        hint_puts = self._send_hints(id, put)
        if hint_puts or put.joint is None or put.answered:
            return hint_puts
        return self._send_extra_hints(id, put, put.joint)

    def _respond(self, id: int, put: _PendingPut, now_ms: float) -> list[Decision]:
        """Acknowledge the write to the client and keep tracking the remaining replicas."""
        put.answered = True
        del self._open[id]
        self._state.load.visibility.note_acknowledged(id, now_ms)
        self._state.admission.leave(put.source)
        self._state.metrics.put_ok.observe(now_ms - put.started_ms)
        if self._state.region is not None:
            self._state.note_latency(table_of_key(put.key), now_ms - put.started_ms)
            self._ship(put, now_ms)
        built = put.built
        response = put_response(put.request_id, built.context, built.stamp, built.expires_ms)
        decisions: list[Decision] = [send(put.source, response)]
        for node, cause in put.causes:
            if cause in EPOCH_MISMATCH:  # Send the hints that `refused` deferred.
                decisions += self._replace_node(id, put, node)
        if not put.pending:
            return decisions + self._settle(id, put)
        if len(self._answered) >= SETTLING_MAX:
            del self._answered[next(iter(self._answered))]
        self._answered[id] = put
        return decisions

    def _fail(self, id: int, put: _PendingPut, code: Code, now_ms: float) -> list[Decision]:
        """Report an unknown outcome: some replicas may hold the write."""
        del self._open[id]
        self._state.admission.leave(put.source)
        self._state.metrics.put_unknown.observe(now_ms - put.started_ms)
        if self._state.load.time(WRITE, put.key, put.started_ms, now_ms):
            self._log_slow(put, [], now_ms)
        causes = (*put.causes, *((node, TIMED_OUT) for node in put.pending))
        if put.joint is not None:
            self._forget_extra_hints(put.joint)
        needed = put.acknowledged + put.count_missing()
        failure = Failure(code, "", needed, put.acknowledged, put.asked, causes, unknown=True)
        answer = Send(put.source, failed(put.request_id, failure))
        if put.is_non_owner(self._state.me):
            return [answer]
        self._ship(put, now_ms)
        return [answer, NeedsRepair(put.key)]

    def _log_slow(self, put: _PendingPut, last: list[NodeId], now_ms: float) -> None:
        """`last` has the node that completed the quorum. If it is a fallback, it was not slow."""
        replaced = [node for node, cause in put.causes if cause == "slow"]
        is_hinted = put.fallbacks is not None and bool(last) and last[0] in put.fallbacks.owner_of
        wait = Wait("write", tuple((replaced if is_hinted and replaced else last) + put.pending))
        sender = put.source, put.request_id
        self._state.load.log_slow(
            WRITE, put.key, sender, put.started_ms, now_ms, wait, failed=not last
        )

    def _ship(self, put: _PendingPut, now_ms: float) -> None:
        outbox, built = self._state.outbox, put.built
        if outbox is not None:
            has_gaps = built.gaps >= GAPS_MAX
            outbox.add(put.key, built.data, built.base, now_ms, built.counted, has_gaps)

    def _ship_again(self, request: Put, now_ms: float) -> None:
        """Ship a document whose increments await other regions; a backlog may have dropped it."""
        state = self._state
        _, key = state.place(request.table, request.key, request.sort_key)
        if state.outbox is not None and (data := state.store.get(key)) is not None:
            newest = decode_record(data).history.vector.get(state.identity.actor, 0)
            state.confirmations.track(key, 0, newest)
            state.outbox.add(key, data, b"", now_ms, newest)

    def _settle(self, id: int, put: _PendingPut) -> list[Decision]:
        """After the last replica responds or fails, request read repair or gap compaction."""
        self._answered.pop(id, None)
        state, built, is_complete = self._state, put.built, put.whole and not put.causes
        if built.counted and is_complete and not put.holds_more:
            table, region = state.tables[table_of_key(put.key)], state.region
            if region is not None and state.is_shipped(put.key):
                state.confirmations.confirm_in(put.key, built.counted, region.slot, table.placement)
            else:
                state.confirmations.confirm(put.key, built.counted)
        if put.differs:
            return [NeedsRepair(put.key)]
        if built.gaps >= GAPS_MAX and is_complete and not state.is_shipped(put.key):
            return [AllAgree(put.key, built.data)]
        return []


def _count_joint_needed(quorum: OwnerQuorum, present: list[NodeId], sloppy: bool) -> int:
    """Return how many members a write to a moving partition needs, given its `present` owners."""
    missing = quorum.needed - count_nodes(present) if sloppy else quorum.count_missing(present)
    return len(present) + missing
