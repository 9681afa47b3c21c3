"""Coordinates puts and deletes (Dynamo paper, sections 4.5 and 5).

The coordinator is one of the item's N owners. It merges the client's value into its own record,
stores the result and sends it to the other owners. It answers the client once W of them have it on
disk. It then waits for the rest, and repairs the item if one of them had something else.

`begin` and `acknowledge` are that algorithm, and `record_builder` makes the new record. The rare
cases are steps in other files:

    an owner is down, full or slow      sloppy: another node stores a hint for it
    the partition is moving             joint_write, extra_hints: W copies in each ring
    counters and other regions          follow_up

A put that is rejected has written nothing. One that fails later has an unknown outcome, which is
reported as soon as W copies have become impossible.
"""

from dynamo.component import AllAgree, Component, Decision, NeedsRepair
from dynamo.coordination.failures import EPOCH_MISMATCH, quorum_error_code
from dynamo.coordination.peers import NOTICED_AFTER_MS, SILENT_AFTER_MS
from dynamo.coordination.request_ids import PUTS, RequestIds
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
from dynamo.coordination.writes import follow_up, sloppy
from dynamo.coordination.writes.building.future_stamps import report_future_stamp
from dynamo.coordination.writes.extra_hints import ExtraHints
from dynamo.coordination.writes.follow_up import GAPS_MAX
from dynamo.coordination.writes.joint_write import JointWrite
from dynamo.coordination.writes.non_owner import HintStore
from dynamo.coordination.writes.pending_put import PendingPut
from dynamo.coordination.writes.put_checks import check_put
from dynamo.coordination.writes.record_builder import build_record
from dynamo.errors import Code, Failure
from dynamo.messages.events import Send, Source
from dynamo.messages.factories import broadcast, put_response, replica_put, send
from dynamo.messages.kv import Put, failed
from dynamo.model.keys import partition_of_key
from dynamo.model.load import WRITE
from dynamo.model.types import Instant, NodeId
from dynamo.ports import OTHER_BASE, UNSURE
from dynamo.util.timers import TimerWheel

SETTLING_MAX = 8192
"""Acknowledged puts that still track slow replicas. Beyond this the oldest is dropped: its late
acknowledgements are ignored, and read repair fills in what is missing."""


class PutCoordinator(Component):
    """Coordinates single puts and deletes. The kernel calls `acknowledge` directly."""

    tag = PUTS

    def __init__(self, state: CoordinatorState, hints: HintStore) -> None:
        """`hints` stores the local copy of a write coordinated while no owner is reachable."""
        self._state = state
        self._hints = hints
        self._visibility = state.load.visibility
        self._ids = RequestIds(PUTS, state.identity.first_request())
        self._open: dict[int, PendingPut] = {}
        self._answered: dict[int, PendingPut] = {}
        self._extra_hints = ExtraHints(state, self._ids)
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS, state.alarm)
        self._slow_check_ms: float | None = None

    def begin(self, source: Source, request: Put, now: Instant) -> list[Decision]:
        """Store a client's write and send it to the other owners, or reject it."""
        state = self._state
        now_ms, wall_ms = now
        if failure := check_put(state, request, wall_ms):
            return self._reject(source, request, failure, now_ms)
        table = state.tables[request.table]
        partition, key = state.place(table.id, request.key, request.sort_key)
        owners = state.rings.owners(partition, table.serving)
        quorum = state.rings.quorum(partition, table, table.serving, request.w or table.w)
        is_sloppy = table.sloppy and not request.strict
        put = PendingPut(source, request.id, key, owners, quorum.needed, is_sloppy, now_ms)
        if quorum.sides:
            put.joint = JointWrite(quorum, state.rings.outsiders)
        if state.me not in owners:
            return self._begin_as_fallback(put, request, now)
        others = list(owners)
        others.remove(state.me)
        if state.peers.silent or not state.peers.up.issuperset(others) or put.asked < put.needed:
            failure = sloppy.skip_absent_owners(state, put)
            others = [node for node in put.pending if node != state.me]
        if failure := failure or state.admission.enter(source):
            return self._reject(source, request, failure, now_ms)
        built = build_record(state, request, partition, key, wall_ms)
        if isinstance(built, Failure):
            state.admission.leave(source)
            return self._reject(source, request, built, now_ms)
        put.built = built
        id = self._track(put, request)
        # When the local copy is durable, the kernel passes `id` to `acknowledge`, as for a replica.
        state.store.put(key, built.data, id)
        # A document may travel as a patch. A replica whose digest is `base` needs no merge.
        message = replica_put(id, key, built.patch or built.data, built.base)
        return [broadcast(tuple(others), message)] if others else []

    def acknowledge(
        self, node: NodeId, id: int, now_ms: float, identical: bool = True, whole: bool = True
    ) -> list[Decision]:
        """Count one durable copy, and respond to the client at the W-th.

        `identical`: the replica holds exactly the bytes sent. `whole`: it is not rebuilding, so it
        holds everything it ever acknowledged.
        """
        if id in self._visibility.tracked:
            self._visibility.note_stored(id, node, now_ms)
        put = self._open.get(id) or self._answered.get(id)
        if put is None or node not in put.pending:
            return self._count_extra_hint(node, id, now_ms, is_stored=True)
        put.pending.remove(node)
        put.acknowledged += 1
        if not identical:
            put.differs = True
        if not whole:
            put.is_whole = False
        if put.fallbacks or put.joint:
            return sloppy.fill_slot(self._state, put, node) + self._proceed(put, node, now_ms)
        if put.acknowledged == put.needed:
            return self._respond(put, node, now_ms)
        return [] if put.pending else self._settle(put)

    def _respond(self, put: PendingPut, last: NodeId | None, now_ms: float) -> list[Decision]:
        """Acknowledge the write to the client and keep tracking the remaining replicas."""
        state = self._state
        built = put.built
        put.is_answered = True
        self._close(put, last, now_ms)
        state.metrics.put_ok.observe(now_ms - put.started_ms)
        if put.id in self._visibility.tracked:
            self._visibility.note_acknowledged(put.id, now_ms)
        if state.region is not None:
            follow_up.ship(state, put.key, built, now_ms)
        response = put_response(put.request_id, built.context, built.stamp, built.expires_ms)
        decisions: list[Decision] = [send(put.source, response)]
        for node, cause in put.causes:
            if cause in EPOCH_MISMATCH:  # Send the hints that `refused` deferred.
                decisions += sloppy.replace_failed(state, put, node)
        if not put.pending:
            return decisions + self._settle(put)
        if len(self._answered) >= SETTLING_MAX:
            del self._answered[next(iter(self._answered))]
        self._answered[put.id] = put
        return decisions

    def _settle(self, put: PendingPut) -> list[Decision]:
        """After the last replica responds or fails, request read repair or gap compaction."""
        self._answered.pop(put.id, None)
        built = put.built
        is_complete = put.is_whole and not put.causes
        if built.counted and is_complete and not put.holds_more:
            follow_up.confirm_increments(self._state, put.key, built.counted)
        if put.differs:
            return [NeedsRepair(put.key)]
        if built.gaps >= GAPS_MAX and is_complete and not self._state.is_shipped(put.key):
            return [AllAgree(put.key, built.data)]
        return []

    def note_merged(self, id: int, record: bytes, wall_ms: int) -> None:
        """Inspect a replica's merged record before its acknowledgement is counted.

        A write that this node lacks may be a duplicate, so the increment stays unconfirmed."""
        if (put := self._open.get(id) or self._answered.get(id)) is None:
            return
        if not put.is_answered:
            report_future_stamp(self._state, put.key, put.built, record, wall_ms)
        if put.built.counted and not follow_up.has_all_writes(self._state, put.key, record):
            put.holds_more = True

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        """Resend a rejected patch in full, or replace the replica with a fallback.

        An UNSURE replica has stored the record, which is enough for a sloppy write.
        """
        put = self._open.get(id) or self._answered.get(id)
        if put is None or node not in put.pending:
            return self._count_extra_hint(node, id, now_ms, is_stored=cause == UNSURE)
        if cause == OTHER_BASE:
            return [send(node, replica_put(id, put.key, put.built.data, base=b""))]
        if cause == UNSURE and put.is_sloppy:
            return self.acknowledge(node, id, now_ms, whole=False)
        put.pending.remove(node)
        put.causes.append((node, cause))
        # A node on another epoch is about to serve reads, so a hint for it must not count toward W.
        defer_hint = cause in EPOCH_MISMATCH and not put.is_answered
        hints = [] if defer_hint else sloppy.replace_failed(self._state, put, node)
        return hints + self._proceed(put, last=None, now_ms=now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        self._visibility.note_lost(node, now_ms)
        decisions: list[Decision] = []
        for id, put in (self._open | self._answered).items():
            if node in put.pending:
                decisions += self.refused(node, id, reason, now_ms)
            elif put.fallbacks is not None and put.fallbacks.absent and not put.is_answered:
                decisions += self._proceed(put, last=None, now_ms=now_ms)  # One fallback fewer.
        for id in list(self._extra_hints.puts):
            decisions += self._count_extra_hint(node, id, now_ms, is_stored=False)
        return decisions

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        puts = list(self._open.values())
        return [each for put in puts for each in self._fail(put, Code.WRONG_RING, now_ms)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Add fallbacks for slow owners and fail writes that timed out."""
        decisions: list[Decision] = []
        if self._slow_check_ms is not None and self._slow_check_ms <= now_ms:
            decisions += self._check_slow_owners(now_ms)
        for id in self._timers.due(now_ms):
            if (put := self._open.get(id)) is not None:
                decisions += self._fail(put, Code.DEADLINE_EXCEEDED, now_ms)
            self._answered.pop(id, None)
        return decisions

    def deadline(self) -> float | None:
        due = self._timers.deadline()
        check = self._slow_check_ms
        return due if check is None else check if due is None else min(due, check)

    def drop_finished_timers(self) -> None:
        """Move the deadline past the timeouts of puts that have finished."""
        if not self._answered:
            self._timers.skip_to(self._open)

    def admitted(self) -> int:
        return len(self._open)

    def validate(self) -> None:
        for put in self._open.values():
            assert not put.is_answered, "an answered put is still open"
            assert put.count_missing() > 0, "a put at W acknowledgements was not answered"
            assert put.can_reach_w(self._state.peers.up), "W is unreachable"
        assert all(put.id in self._open for put in self._extra_hints.puts.values()), "a stray hint"
        assert len(self._answered) <= SETTLING_MAX, "too many answered puts are watched"

    def _reject(
        self, source: Source, request: Put, failure: Failure, now_ms: float
    ) -> list[Decision]:
        state = self._state
        if source != state.me and any(  # Batch items are never duplicated.
            put.request_id == request.id and put.source == source for put in self._open.values()
        ):
            return []  # A duplicate: only the original's response is accurate.
        state.metrics.put_failed.observe(0.0)
        state.count_refusal(failure)
        unknown = failure.unknown or follow_up.is_applied_locally(state, request)
        response = Send(source, failed(request.id, failure._replace(unknown=unknown)))
        return [response, *follow_up.prepare_retry(state, request, failure, now_ms)]

    def _begin_as_fallback(self, put: PendingPut, request: Put, now: Instant) -> list[Decision]:
        built = sloppy.build_as_fallback(self._state, self._hints, put, request, now.wall_ms)
        if isinstance(built, Failure):
            return self._reject(put.source, request, built, now.monotonic_ms)
        put.built = built
        id = self._track(put, request)
        assert put.fallbacks is not None
        owner = put.fallbacks.slot(self._state.me)
        self._hints.keep_own(owner, put.key, built.data, built.base, id)
        return []

    def _track(self, put: PendingPut, request: Put) -> int:
        """Give an admitted put its id and its timers, and sample it for the visibility meter."""
        state = self._state
        now_ms = put.started_ms
        put.id = id = self._ids.next()
        self._open[id] = put
        self._timers.add(now_ms + state.timeout_ms(request.deadline_ms), id)
        if self._slow_check_ms is None:
            self._slow_check_ms = now_ms + NOTICED_AFTER_MS
            state.alarm.note_timer(self._slow_check_ms)
        if put.joint is None and (weight := self._visibility.draw(request.table, 1)):
            table = state.tables[request.table]
            owners = state.owners(partition_of_key(put.key), table)
            reachable = [node for node in owners if node in state.peers.up or node == state.me]
            self._visibility.track(id, table, weight, reachable, now_ms)
        return id

    def _proceed(self, put: PendingPut, last: NodeId | None, now_ms: float) -> list[Decision]:
        """Respond, wait or fail, for a put that has met a failure or whose partition is moving."""
        if put.is_answered:
            return [] if put.pending else self._settle(put)
        if not put.count_missing():
            return self._respond(put, last, now_ms)
        peers = self._state.peers
        joint = put.joint
        if joint is not None and not put.is_sloppy:
            if joint.can_complete_with(put.pending):
                return []
        elif put.can_reach_w(peers.up):
            hints = self._extra_hints.send(put) if peers.silent.issuperset(put.pending) else []
            if joint is None or put.pending or joint.extra_hints:
                return hints
        return self._fail(put, quorum_error_code(put.causes), now_ms)

    def _count_extra_hint(
        self, node: NodeId, id: int, now_ms: float, *, is_stored: bool
    ) -> list[Decision]:
        """Handle a response that no put awaits under its own id."""
        put = self._extra_hints.finish(node, id, is_stored=is_stored)
        return [] if put is None else self._proceed(put, node, now_ms)

    def _check_slow_owners(self, now_ms: float) -> list[Decision]:
        """Track owners that delay writes. Relies on both dicts being ordered oldest first."""
        state = self._state
        decisions: list[Decision] = []
        for puts in (self._open, self._answered):
            for put in puts.values():
                if now_ms - put.started_ms < NOTICED_AFTER_MS:
                    break
                for node in put.pending:
                    if node != state.me:
                        state.peers.note_slow_write(node, now_ms)
                if put.is_sloppy and now_ms - put.started_ms >= SILENT_AFTER_MS:
                    hints = sloppy.replace_slow(state, put)
                    decisions += hints if hints or put.is_answered else self._extra_hints.send(put)
        self._slow_check_ms = now_ms + NOTICED_AFTER_MS if self._open or self._answered else None
        return decisions

    def _fail(self, put: PendingPut, code: Code, now_ms: float) -> list[Decision]:
        """Report an unknown outcome: some replicas may hold the write."""
        self._close(put, last=None, now_ms=now_ms)
        self._state.metrics.put_unknown.observe(now_ms - put.started_ms)
        response = Send(put.source, failed(put.request_id, put.describe_failure(code)))
        if not put.is_owner:
            return [response]
        follow_up.ship(self._state, put.key, put.built, now_ms)
        return [response, NeedsRepair(put.key)]

    def _close(self, put: PendingPut, last: NodeId | None, now_ms: float) -> None:
        """`last` has completed the quorum; None if the put has failed."""
        del self._open[put.id]
        self._state.admission.leave(put.source)
        if put.joint is not None:
            for id in put.joint.extra_hints:
                del self._extra_hints.puts[id]
        if self._state.load.time(WRITE, put.key, put.started_ms, now_ms):
            sender = (put.source, put.request_id)
            wait = put.describe_wait(last)
            self._state.load.log_slow(
                WRITE, put.key, sender, put.started_ms, now_ms, wait, failed=last is None
            )
