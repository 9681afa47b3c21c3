"""Outcome lookup: determine whether a write whose response was lost took effect.

    read the item's records and hints from all members (design/retries.md#outcome-lookups)
      one has the write     -> replicate the merge; `applied` once W owners have it durably
                               (a member that is late is then not waited for)
      all respond, none has -> write a fence to all N owners, then read the non-owners again;
                               `not applied` if they still lack it
      otherwise             -> `unknown`; the client can retry later

Invariant: `applied` and `not applied` are final. A fence is an entry in the record's operation list
that makes an owner reject the write if it arrives later. If the write arrives first it wins,
because the value it replaced is already gone, and this lookup returns `unknown`. Non-owners hold no
fence; the second read catches a hint that was in transit during the first.

A member counts only after it has confirmed the current epoch. Until then it may still accept writes
from a removed node, which the lookup does not read.
"""

from collections.abc import Callable
from contextlib import suppress

from dynamo.component import Component, Decision
from dynamo.coordination.failures import RING_CHANGED
from dynamo.coordination.peers import SUSPECT_AFTER_MS
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.request_ids import OUTCOMES, RequestIds
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
from dynamo.coordination.writes.non_owner import is_old
from dynamo.coordination.writes.record_builder import check_operation_id
from dynamo.errors import CorruptData
from dynamo.messages.events import Broadcast, Send, Source
from dynamo.messages.kv import (
    OUTCOME_RESPONSE,
    REPLICA_GET,
    REPLICA_PUT,
    OutcomeRequest,
    OutcomeResponse,
    ReplicaGet,
    ReplicaPut,
    failed,
)
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import NO_HINT
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import (
    FENCED,
    OVERWRITTEN,
    Record,
    add_fence,
    may_be_forgotten,
    operation_state,
    resolve_operation,
)
from dynamo.ring.quorums import OwnerQuorum
from dynamo.util.timers import TimerWheel

APPLIED, NOT_APPLIED, UNKNOWN = "applied", "not applied", "unknown"


class _PendingLookup:
    """A lookup in flight: it reads first, then replicates the record that proves its verdict."""

    def __init__(
        self,
        source: Source,
        request: OutcomeRequest,
        partition: PartitionId,
        key: ItemKey,
        owners: tuple[NodeId, ...],
        others: tuple[NodeId, ...],
    ) -> None:
        self.source, self.request, self.key, self.owners = source, request, key, owners
        self.partition, self.others = partition, others
        self.read = QuorumRead(OwnerQuorum(len(owners) + len(others)))
        self.started_ms = self.until_ms = 0.0
        self.verdict = ""
        self.record = b""
        """The record that proves the verdict."""
        self.quorum = OwnerQuorum(len(owners))
        """The owners that must store that record: all of them, unless the write is applied."""
        self.acknowledged: list[NodeId] = []
        self.may_fence = False
        self.pending: list[NodeId] = []


class OutcomeCoordinator(Component):
    """Coordinates outcome lookups."""

    tag = OUTCOMES

    def __init__(
        self,
        state: CoordinatorState,
        read_all_copies: Callable[[ItemKey], tuple[bytes | None, str]],
        holds_epoch: Callable[[NodeId], bool],
    ) -> None:
        """`read_all_copies` merges an item's local record and hints, or returns an error text.
        `holds_epoch` tells whether a peer has confirmed the current epoch."""
        self._state, self._read_all_copies, self._holds_epoch = state, read_all_copies, holds_epoch
        self._ids = RequestIds(OUTCOMES, state.identity.first_request())
        self._open: dict[int, _PendingLookup] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS, state.alarm)
        self._late_timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS, state.alarm)
        self._found: set[int] = set()
        """The lookups that have found their write, and still await other members."""
        self._now_ms = 0.0
        """Time of the current call, for latency metrics."""

    def begin(
        self, source: Source, request: OutcomeRequest, now: Instant, ready: bool
    ) -> list[Decision]:
        """Start a lookup. `ready`: whether the local copy counts for reads."""
        state = self._state
        failure = state.refusal(request.table, request.key, request.sort_key, 0)
        failure = failure or check_operation_id(state, request, now.wall_ms)
        failure = failure or state.admission.enter(source)
        self._now_ms = now.monotonic_ms
        if failure is not None:
            state.metrics.outcome_failed.observe(0.0)
            state.count_refusal(failure)
            return [Send(source, failed(request.id, failure))]
        partition, key = state.place(request.table, request.key, request.sort_key)
        state.fenced.note(key, now.wall_ms)
        table = state.tables[request.table]
        owners = state.all_owners(partition, table)
        others = state.rings.non_owners(partition, table.placement)
        lookup = _PendingLookup(source, request, partition, key, owners, others)
        lookup.started_ms = now.monotonic_ms
        # Nodes without the fence recognize fenced ids by their age, which a future id lacks.
        lookup.may_fence = is_old(request.operation, now.wall_ms + state.timing.skew_ms_max)
        lookup.until_ms = now.monotonic_ms + state.timeout_ms(request.deadline_ms)
        asked = self._send_reads(lookup, (*owners, *others))
        if state.me in owners and ready:
            lookup.read.ask(state.me)
            self._note_if_found(self._ids.last, lookup, self._read_all_copies(key)[0])
        return asked + self._decide(self._ids.last, lookup)

    def answered(
        self, node: NodeId, id: int, record: bytes | None, now_ms: float
    ) -> list[Decision]:
        self._now_ms = now_ms
        lookup = self._open.get(id)
        if lookup is None or lookup.pending:
            return []
        lookup.read.answer(node, record)
        self._note_if_found(id, lookup, record)
        return self._decide(id, lookup)

    def acknowledged(
        self, node: NodeId, id: int, record: bytes | None, whole: bool, now_ms: float
    ) -> list[Decision]:
        self._now_ms = now_ms
        lookup = self._open.get(id)
        if lookup is None or node not in lookup.pending:
            return []
        lookup.pending.remove(node)
        lookup.acknowledged.append(node)
        if record is not None and self._was_applied(lookup, record):
            return self._close(id, UNKNOWN)
        is_stored = lookup.quorum.is_met(lookup.acknowledged)
        return self._finish_replication(id, lookup) if is_stored else []

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        """Stop waiting for a member. NO_HINT from a non-owner counts as an empty response."""
        self._now_ms = now_ms
        lookup = self._open.get(id)
        if lookup is None:
            return []
        if not lookup.pending:
            if cause == NO_HINT and node in lookup.others:
                lookup.read.answer(node, None)
            else:
                lookup.read.refuse(node, cause)
            return self._decide(id, lookup)
        if node in lookup.pending:
            lookup.pending.remove(node)
            if not lookup.quorum.is_met(lookup.acknowledged + lookup.pending):
                return self._close(id, UNKNOWN)
        return []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        waiting = list(self._open)
        return [each for id in waiting for each in self.refused(node, id, "link lost", now_ms)]

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        decisions: list[Decision] = []
        for lookup in self._open.values():
            self._state.admission.leave(lookup.source)
            self._state.metrics.outcome_failed.observe(now_ms - lookup.started_ms)
            decisions.append(Send(lookup.source, failed(lookup.request.id, RING_CHANGED)))
        self._open.clear()
        self._found.clear()
        return decisions

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Respond `unknown` to lookups that timed out."""
        self._now_ms = now_ms
        due = [id for id in self._timers.due(now_ms) if id in self._open]
        decisions = [each for id in due for each in self._close(id, UNKNOWN)]
        for id in self._late_timers.due(now_ms):
            if id in self._found:
                decisions += self._stop_waiting(id, self._open[id])
        return decisions

    def deadline(self) -> float | None:
        due_ms = self._timers.deadline()
        if not self._found:
            return due_ms
        self._late_timers.skip_to(self._found)
        deadlines = due_ms, self._late_timers.deadline()
        return min([each for each in deadlines if each is not None], default=None)

    def admitted(self) -> int:
        return len(self._open)

    def _send_reads(self, lookup: _PendingLookup, members: tuple[NodeId, ...]) -> list[Decision]:
        """Read from the live members that hold the current epoch, under a new request id."""
        id, up = self._ids.next(), self._state.peers.up
        self._open[id] = lookup
        self._timers.add(lookup.until_ms, id)
        peers = tuple(node for node in members if node in up and self._holds_epoch(node))
        for node in peers:
            lookup.read.ask(node)
        return [Broadcast(peers, ReplicaGet(REPLICA_GET, id, lookup.key, None))]

    def _note_if_found(self, id: int, lookup: _PendingLookup, record: bytes | None) -> None:
        """Limit the wait for the other members, whose responses cannot undo an applied write."""
        if record is None or lookup.verdict or id in self._found:
            return
        operation = lookup.request.operation
        with suppress(CorruptData):
            held = decode_record(record)
            if operation_state(held, resolve_operation(held, operation)) not in (FENCED, None):
                wait_ms = SUSPECT_AFTER_MS + self._state.peers.round_trips.longest_ms
                self._late_timers.add(min(lookup.started_ms + wait_ms, lookup.until_ms), id)
                self._found.add(id)

    def _stop_waiting(self, id: int, lookup: _PendingLookup) -> list[Decision]:
        for node in [node for node in lookup.read.pending if node != self._state.me]:
            lookup.read.refuse(node, "no answer in time")
        return self._decide(id, lookup)

    def _read_local(self, lookup: _PendingLookup) -> None:
        record, error = self._read_all_copies(lookup.key)
        if error:
            lookup.read.refuse(self._state.me, error)
        else:
            lookup.read.answer(self._state.me, record)

    def _decide(self, id: int, lookup: _PendingLookup) -> list[Decision]:
        """Choose the verdict once every member has responded or failed."""
        if lookup.verdict:
            return self._confirm_not_applied(id, lookup)
        read = lookup.read
        if read.pending == [self._state.me]:
            # Read last, because the fence's dot claims to cover all dots this node has issued.
            self._read_local(lookup)
        if read.pending:
            return []
        self._found.discard(id)
        if not read.answers:
            return self._close(id, UNKNOWN)
        state, operation = self._state, lookup.request.operation
        table = state.tables[lookup.request.table]
        try:
            record, _ = read.merged(table.conflict_rule, state.window)
        except CorruptData:
            return self._close(id, UNKNOWN)
        status = operation_state(record, resolve_operation(record, operation))
        if status == FENCED and read.reached and lookup.may_fence:
            return self._replicate(id, lookup, record, NOT_APPLIED, lookup.quorum)
        if status not in (FENCED, None):
            quorum = state.quorum(lookup.partition, table, table.w)
            return self._replicate(id, lookup, record, APPLIED, quorum)
        # While the owners change, one may not know the watermark of collected tombstones.
        is_moving = table.sides[0] != table.sides[1]
        removed = is_moving or may_be_forgotten(state.nothing(lookup.key), operation)
        if (
            removed
            or not lookup.may_fence
            or may_be_forgotten(record, operation)
            or not read.reached
            or state.store.refusal()
        ):
            return self._close(id, UNKNOWN)
        above = record.history.vector.get(state.identity.actor, 0)
        dot = state.identity.next_dot(lookup.partition, above)
        forgotten_up_to = state.identity.forgotten_up_to(lookup.partition)
        fence = add_fence(record, operation, dot.actor, dot.counter, state.window, forgotten_up_to)
        return self._replicate(id, lookup, fence, NOT_APPLIED, lookup.quorum)

    def _replicate(
        self, id: int, lookup: _PendingLookup, record: Record, verdict: str, quorum: OwnerQuorum
    ) -> list[Decision]:
        """Replicate the record that proves the verdict; `quorum` must acknowledge it."""
        state = self._state
        lookup.verdict, lookup.quorum = verdict, quorum
        owners = lookup.owners
        if verdict == APPLIED:  # like a put: a quorum of this region, and shipped to the others
            owners = state.owners(lookup.partition, state.tables[lookup.request.table])
        lookup.pending = [n for n in owners if n in state.peers.up or n == state.me]
        if not quorum.is_met(lookup.pending):
            return self._close(id, UNKNOWN)
        lookup.record = encode_record(record)
        message = ReplicaPut(REPLICA_PUT, id, lookup.key, lookup.record, b"")
        return [Broadcast(tuple(lookup.pending), message)]

    def _finish_replication(self, id: int, lookup: _PendingLookup) -> list[Decision]:
        """Respond, or after a fence read the non-owners a second time."""
        lookup.pending = []
        if lookup.verdict == APPLIED and self._state.outbox is not None:
            self._state.outbox.add(lookup.key, lookup.record, b"", self._now_ms)
        if lookup.verdict == APPLIED or not lookup.others:
            return self._close(id, lookup.verdict)
        del self._open[id]
        lookup.read = QuorumRead(OwnerQuorum(len(lookup.others)))
        return self._send_reads(lookup, lookup.others) + self._decide(self._ids.last, lookup)

    def _confirm_not_applied(self, id: int, lookup: _PendingLookup) -> list[Decision]:
        """Respond once the second read shows whether the non-owners still lack the write."""
        read = lookup.read
        if read.pending:
            return []
        kept = [record for _, record in read.answers if record is not None]
        absent = read.reached and not any(self._may_have(lookup, record) for record in kept)
        return self._close(id, lookup.verdict if absent else UNKNOWN)

    def _may_have(self, lookup: _PendingLookup, record: bytes) -> bool:
        """Return whether a non-owner's record has the write or may have forgotten it."""
        operation = lookup.request.operation
        try:
            kept = decode_record(record)
        except CorruptData:
            return True
        status = operation_state(kept, resolve_operation(kept, operation))
        return status not in (None, FENCED) or may_be_forgotten(kept, operation)

    def _was_applied(self, lookup: _PendingLookup, record: bytes) -> bool:
        """Return whether an owner's merged record contradicts a `not applied` verdict."""
        try:
            held = decode_record(record)
        except CorruptData:
            return True  # An unreadable record may contain the write.
        known = operation_state(held, resolve_operation(held, lookup.request.operation))
        return lookup.verdict == NOT_APPLIED and known in (0, OVERWRITTEN)

    def _close(self, id: int, status: str) -> list[Decision]:
        lookup = self._open.pop(id)
        self._found.discard(id)
        self._state.admission.leave(lookup.source)
        metrics, took_ms = self._state.metrics, self._now_ms - lookup.started_ms
        (metrics.outcome_unknown if status == UNKNOWN else metrics.outcome_ok).observe(took_ms)
        response = OutcomeResponse(OUTCOME_RESPONSE, lookup.request.id, status)
        return [Send(lookup.source, response)]
