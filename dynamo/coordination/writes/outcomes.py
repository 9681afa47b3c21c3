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
from functools import partial
from typing import NamedTuple

from dynamo.component import Decision
from dynamo.config import TableConfig
from dynamo.coordination.failures import RING_CHANGED
from dynamo.coordination.peers import SUSPECT_AFTER_MS
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.request_ids import OUTCOMES, RequestIds
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.non_owner import is_old
from dynamo.coordination.writes.put_checks import check_operation_id
from dynamo.errors import CorruptData
from dynamo.exchanges import Ask, Exchanges, Interrupted, Reply, Steps, Task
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
from dynamo.model.keys import partition_of_key
from dynamo.model.types import Instant, ItemKey, NodeId, OperationId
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

APPLIED, NOT_APPLIED, UNKNOWN = "applied", "not applied", "unknown"


class _Lookup(NamedTuple):
    key: ItemKey
    operation: OperationId
    owners: tuple[NodeId, ...]
    others: tuple[NodeId, ...]
    until_ms: float


class OutcomeCoordinator(Exchanges):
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
        super().__init__(state.alarm)
        self._state, self._read_all_copies, self._holds_epoch = state, read_all_copies, holds_epoch
        self._ids = RequestIds(OUTCOMES, state.identity.first_request())

    def begin(
        self, source: Source, request: OutcomeRequest, now: Instant, ready: bool
    ) -> list[Decision]:
        """Start a lookup. `ready`: whether the local copy counts for reads."""
        state = self._state
        failure = state.refusal(request.table, request.key, request.sort_key, 0)
        failure = failure or check_operation_id(state, request, now.wall_ms)
        if (failure := failure or state.admission.enter(source)) is not None:
            state.metrics.outcome_failed.observe(0.0)
            state.count_refusal(failure)
            return [Send(source, failed(request.id, failure))]
        return self.start(self._serve(source, request, now, ready), now.monotonic_ms)

    def admitted(self) -> int:
        return len(self.tasks)

    def _serve(self, source: Source, request: OutcomeRequest, now: Instant, ready: bool) -> Task:
        metrics = self._state.metrics
        try:
            status = yield from self._look_up(request, now, ready)
        except Interrupted:
            histogram = metrics.outcome_failed
            yield Send(source, failed(request.id, RING_CHANGED))
        else:
            histogram = metrics.outcome_unknown if status == UNKNOWN else metrics.outcome_ok
            yield Send(source, OutcomeResponse(OUTCOME_RESPONSE, request.id, status))
        self._state.admission.leave(source)
        histogram.observe(self.now_ms - now.monotonic_ms)

    def _look_up(self, request: OutcomeRequest, now: Instant, ready: bool) -> Steps[str]:
        state, operation = self._state, request.operation
        partition, key = state.place(request.table, request.key, request.sort_key)
        state.fenced.note(key, now.wall_ms)
        table, until_ms = (
            state.tables[request.table],
            self.now_ms + state.timeout_ms(request.deadline_ms),
        )
        owners = state.all_owners(partition, table)
        others = state.rings.non_owners(partition, table.placement)
        lookup = _Lookup(key, operation, owners, others, until_ms)
        read = yield from self._read(lookup, (*owners, *others), state.me in owners and ready)
        if read is None or not read.answers:
            return UNKNOWN
        try:
            record, _ = read.merged(table.conflict_rule, state.window)
        except CorruptData:
            return UNKNOWN
        status = _find_status(record, operation)
        if status not in (FENCED, None):
            # Like a put: a quorum of this region, and shipped to the others.
            local, quorum = state.owners(partition, table), state.quorum(partition, table, table.w)
            if not (yield from self._replicate(lookup, record, APPLIED, local, quorum)):
                return UNKNOWN
            if state.outbox is not None:
                state.outbox.add(key, encode_record(record), b"", self.now_ms)
            return APPLIED
        # Nodes without the fence recognize fenced ids by their age, which a future id lacks.
        if not (read.reached and is_old(operation, now.wall_ms + state.timing.skew_ms_max)):
            return UNKNOWN
        fence = record if status == FENCED else self._add_fence(lookup, table, record)
        quorum = OwnerQuorum(len(owners))
        if fence is None or not (
            yield from self._replicate(lookup, fence, NOT_APPLIED, owners, quorum)
        ):
            return UNKNOWN
        read = yield from self._read(lookup, others, False)
        if read is None or not read.reached:
            return UNKNOWN
        kept = [record for _, record in read.answers if record is not None]
        return UNKNOWN if any(_may_have(each, operation) for each in kept) else NOT_APPLIED

    def _read(
        self, lookup: _Lookup, members: tuple[NodeId, ...], is_local: bool
    ) -> Steps[QuorumRead | None]:
        """Read the live members that hold the current epoch. Return None at the deadline."""
        state, has_write = self._state, partial(_has_write, lookup.operation)
        peers = tuple(
            node for node in members if node in state.peers.up and self._holds_epoch(node)
        )
        late_ms = self.now_ms + SUSPECT_AFTER_MS + state.peers.round_trips.longest_ms
        get = Broadcast(peers, ReplicaGet(REPLICA_GET, self._ids.next(), lookup.key, None))
        ask = Ask([get], lookup.until_ms - self.now_ms, lambda reply: has_write(reply.record))
        if not (is_local and has_write(self._read_all_copies(lookup.key)[0])):
            yield ask
            if ask.pending and not any(has_write(reply.record) for reply in ask.replies):
                return None
        # The remaining responses cannot undo an applied write.
        yield ask.extend(min(late_ms, lookup.until_ms) - self.now_ms)
        read = QuorumRead(OwnerQuorum(len(members)))
        for node, _, record, cause, *_ in ask.replies:
            read.ask(node)
            read.count(node, record, "" if cause == NO_HINT and node in lookup.others else cause)
        if is_local:  # Read last: the fence's dot claims to cover all dots this node has issued.
            read.ask(state.me)
            read.count(state.me, *self._read_all_copies(lookup.key))
        return read

    def _add_fence(self, lookup: _Lookup, table: TableConfig, record: Record) -> Record | None:
        """Return None if the write may have been forgotten, or the fence cannot be stored."""
        state, identity, operation = self._state, self._state.identity, lookup.operation
        # While the owners change, one may not know the watermark of collected tombstones.
        if table.sides[0] != table.sides[1] or state.store.refusal():
            return None
        if any(may_be_forgotten(each, operation) for each in (state.nothing(lookup.key), record)):
            return None
        partition = partition_of_key(lookup.key)
        dot = identity.next_dot(partition, record.history.vector.get(identity.actor, 0))
        forgotten_up_to = identity.forgotten_up_to(partition)
        return add_fence(record, operation, dot.actor, dot.counter, state.window, forgotten_up_to)

    def _replicate(
        self,
        lookup: _Lookup,
        record: Record,
        verdict: str,
        owners: tuple[NodeId, ...],
        quorum: OwnerQuorum,
    ) -> Steps[bool]:
        """Return whether a quorum has stored the record that proves the verdict."""
        state = self._state
        nodes = tuple(node for node in owners if node in state.peers.up or node == state.me)
        if not quorum.is_met(nodes):
            return False
        put = ReplicaPut(REPLICA_PUT, self._ids.next(), lookup.key, encode_record(record), b"")
        stored: list[NodeId] = []

        def is_decided(reply: Reply) -> bool:
            if _contradicts(reply.record, lookup.operation, verdict):
                return True
            if not reply.cause:
                stored.append(reply.node)
            return quorum.is_met(stored) or not quorum.is_met(stored + ask.list_silent())

        ask = Ask([Broadcast(nodes, put)], lookup.until_ms - self.now_ms, is_decided)
        yield ask
        return quorum.is_met(stored)


def _has_write(operation: OperationId, data: bytes | None) -> bool:
    try:
        return data is not None and _find_status(decode_record(data), operation) not in (
            FENCED,
            None,
        )
    except CorruptData:
        return False


def _may_have(data: bytes, operation: OperationId) -> bool:
    """Return whether a non-owner's record has the write or may have forgotten it."""
    try:
        return _has_write(operation, data) or may_be_forgotten(decode_record(data), operation)
    except CorruptData:
        return True


def _contradicts(merged: bytes | None, operation: OperationId, verdict: str) -> bool:
    """Return whether an owner's merged record rules the verdict out."""
    try:
        status = None if merged is None else _find_status(decode_record(merged), operation)
    except CorruptData:
        return True  # An unreadable record may contain the write.
    return verdict == NOT_APPLIED and status in (0, OVERWRITTEN)


def _find_status(record: Record, operation: OperationId) -> int | None:
    return operation_state(record, resolve_operation(record, operation))
