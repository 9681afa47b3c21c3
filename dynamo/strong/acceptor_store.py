"""The acceptor role for strong tables. A response reflects only what would survive a crash.

A vote must never be forgotten or cast twice, so an owner abstains if:

  - the request is from another base epoch, which has its own voter set, or for an unknown table;
  - its incarnation has no vote yet: it lost its promises with its disk, and an old round may
    still complete until the other owners have an epoch that names the new incarnation;
  - it has not finished copying the partition;
  - it syncs only at intervals, so a power loss could erase votes within one incarnation. An
    in-memory node may vote, because each of its boots is a new incarnation.

No epoch names the incarnation of a joining node, so it may have forgotten votes of its joint epoch.
It therefore accepts only values that a majority of the old owners has accepted. Their promises
alone order the rounds, and the partition copy of any later incarnation finds the value there.

Each acknowledged value has its own log entry, from which `chain` recovers old versions. A register
copied from another owner is reported to proposers but is not a vote for reads.

An absent register has its table's floor (`gc.floors`), and promises without a sync (`promises`).
In a joint epoch, a new owner does not report values of earlier epochs: they may have been
collected since, and the old owners decide.

The requests of a batch pass the same checks one by one, and share a sync and a response (`outbox`).

For a corrupt register the owner refuses reads and prepares. It still knows the *fence*, a ballot
above all its promises, and may accept a value at or above it. That repairs the register, provided a
majority of the other owners completed the prepare phase.
"""

from bisect import bisect_right
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Protocol

import msgpack

from dynamo.component import Component, Decision, Handler, OnDurable
from dynamo.config import TableConfig
from dynamo.errors import CorruptData
from dynamo.messages.events import Send, Source
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.messages.registry import Message
from dynamo.messages.strong import (
    ACCEPTOR_STATE_RESPONSE,
    AWAITS_OLD_OWNERS,
    BALLOT_REJECTED,
    JOINER_ACCEPT,
    RESERVE_ACCEPT,
    RESERVE_PREPARE,
    AcceptBatch,
    AcceptorStateRequest,
    AcceptorStateResponse,
    AcceptRequest,
    BallotFields,
    BallotRejected,
    PrepareBatch,
    PrepareRequest,
    Tombstone,
)
from dynamo.messages.versions import (
    REPLICA_VERSIONS_RESPONSE,
    LinkFields,
    ReplicaVersionsRequest,
    ReplicaVersionsResponse,
)
from dynamo.model.keys import partition_of_key, register_key, table_of_key
from dynamo.model.rewinds import Rewinds
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import BARRIER, BEHIND, COPIED, CORRUPT, DISK_FULL, MEMORY_FULL, RecordStore
from dynamo.ring.joint import Rings
from dynamo.strong.acceptor import INITIAL_ACCEPTOR, NO_BALLOT, Acceptor, Ballot, hash_ballot
from dynamo.strong.chain import build_link
from dynamo.strong.gc.due_times import find_previous_due, find_register_due
from dynamo.strong.gc.floors import NO_FLOOR, Floor, Floors
from dynamo.strong.outbox import send_acceptances, send_promises
from dynamo.strong.promises import Promises
from dynamo.strong.register import decode_register
from dynamo.strong.reserve import fits_full_disk
from dynamo.util.tuples import new_tuple

ONLY_COPIED = "has copied it, and not voted for it"
LINKS_BYTES_MAX = 1 << 20
"""Bytes of old versions per response, exceeded only to make progress. Raising it lengthens event
loop pauses; lowering it makes lagging consumers send more requests."""
_NO_VALUE_SUFFIX = INITIAL_ACCEPTOR.encoded()[1 + len(msgpack.packb(NO_BALLOT)) :]

Retry = Callable[[], Sequence[Decision]]
AdmitPrepares = Callable[[Source, list[PrepareRequest], float], list[PrepareRequest]]


class AcceptorView(Protocol):
    """The parts of `dynamo.coordination.state` that an acceptor uses."""

    me: NodeId
    rings: Rings
    epoch: int
    tables: dict[TableId, TableConfig]
    rewinds: Rewinds


class AcceptorStore(Component):
    def __init__(
        self,
        state: AcceptorView,
        actor: Actor,
        store: RecordStore,
        abstains: Callable[[PartitionId], str],
        damaged: list[ItemKey],
        floors: Floors,
        holds: Callable[[TableConfig, float], str] = lambda table, now_ms: "",
        delay: Callable[[str, Retry], Sequence[Decision] | None] = lambda cause, retry: None,
        announce: Callable[[ItemKey, bytes | None], None] = lambda key, record: None,
        announce_delta: Callable[[ItemKey, int], None] = lambda key, delta: None,
        *,
        is_joining: bool = False,
        on_accept: Callable[[AcceptRequest, Sequence[Decision]], None],
        admit_prepares: AdmitPrepares,
    ) -> None:
        """`abstains` returns why this node cannot vote in a partition, or an empty string. Corrupt
        register keys are appended to `damaged` for repair. `holds` returns why a table must accept
        no value at that time, or an empty string. The accept is then refused, unless `delay`
        returns decisions and calls it again later. `announce` tells the Merkle trees of a write,
        and so does `announce_delta`, which takes the XOR of the old and the new hash."""
        self._delay, self._announce, self._is_joining = delay, announce, is_joining
        self._announce_delta = announce_delta
        self.on_accept = on_accept
        """Called with each accept request and its refusal, which is empty if it is stored."""
        self.admit_prepares = admit_prepares
        """Returns the prepares to answer now. It passes the others to `answer_prepares` later."""
        self.removals: dict[PartitionId, int] = {}
        """The number of registers removed in each partition."""
        self._state, self._epoch, self._holds = state, state.rings.epoch, holds
        self._actor, self._store, self.abstains = actor, store, abstains
        self._damaged, self.floors = damaged, floors
        self._unsynced: dict[ItemKey, BallotFields] = {}
        """Each item's last accepted ballot, until it is durable."""
        self._promises = Promises(store)

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            PrepareRequest: self._on_prepare,
            PrepareBatch: self._on_prepare_batch,
            AcceptRequest: self._on_accept,
            AcceptBatch: self._on_accept_batch,
            AcceptorStateRequest: self._on_read,
            ReplicaVersionsRequest: self._on_versions,
        }

    def held(self, key: ItemKey) -> Acceptor:
        """Return the newest state, durable or not. A corrupt register has promised the fence."""
        return self._read(key) or self._build_fenced(key)

    def is_durable(self, key: ItemKey) -> bool:
        return self._store.is_durable(register_key(key))

    def find_tombstones(
        self, epoch: int, tombstones: Iterable[Tombstone]
    ) -> dict[ItemKey, Acceptor]:
        """Return the given tombstones that are this node's last votes and are durable."""
        found: dict[ItemKey, Acceptor] = {}
        if epoch != self._epoch or self._store.refusal() == MEMORY_FULL:
            return found
        for key, ballot in tombstones:
            state = None if self.abstains(partition_of_key(key)) else self._read(key)
            if state is None or state.accepted != ballot or not state.is_vote:
                continue
            if _is_deleted(state) and self._store.is_durable(register_key(key)):
                found[key] = state
        return found

    def remove(self, registers: Mapping[ItemKey, Acceptor]) -> None:
        """Delete registers, after raising their tables' floors over them."""
        floors: dict[TableId, Floor] = {}
        for key, state in registers.items():
            table = table_of_key(key)
            floors[table] = floors.get(table, NO_FLOOR).merged(Floor.covering(state))
        if floors:
            self.floors.raise_to(floors)
        for key in registers:
            partition = partition_of_key(key)
            self.removals[partition] = self.removals.get(partition, 0) + 1
            self._announce(key, None)
            self._store.delete(register_key(key), None)

    def copy(self, key: ItemKey, data: bytes) -> bool:
        """Merge a register from a partition copy, and return whether it was newer."""
        state = self._read(key)
        if state is None:
            return False  # the corrupt state may have been newer
        after = state.copied(Acceptor.decoded(data))
        if after is not state:
            self._promises.hand_over(key)
            self._write(key, after, COPIED)
        return after is not state

    def catch_up(self, key: ItemKey, data: bytes) -> bool:
        """Like `copy`, at a voter. It must not replace a vote that awaits its own log entry."""
        if not self.is_durable(key) or self._store.refusal() is not None:
            return False
        self._promises.raise_fence_over(Acceptor.decoded(data).accepted)
        return self.copy(key, data)

    def _write(self, key: ItemKey, state: Acceptor, token: Hashable) -> None:
        record = state.encoded()
        if (due := find_register_due(state.value)) is not None:
            self._store.due_index.record_write(key, None, due)
        self._announce(key, record)
        self._store.put(register_key(key), record, token)

    def _read(self, key: ItemKey) -> Acceptor | None:
        """Return the stored state, or None if it is corrupt."""
        try:
            data = self._store.get(register_key(key))
            if data is None:
                floor = self.floors.of(table_of_key(key)).promised
                promised = max(floor, self._promises.of_absent(key))
                return new_tuple(Acceptor, (promised, NO_BALLOT, b"", True))
            return Acceptor.decoded(data)
        except CorruptData:
            self._damaged.append(register_key(key))
            return None

    def _build_fenced(self, key: ItemKey) -> Acceptor:
        """Return the state assumed for a corrupt register."""
        return Acceptor(max(self._promises.fence, self.floors.of(table_of_key(key)).promised))

    def _may_be_collected(self, key: ItemKey, state: Acceptor) -> bool:
        """Return whether this is an old value at a node that is only becoming its owner."""
        rings = self._state.rings
        if rings.target is None or state.accepted.epoch == self._epoch:
            return False
        n, _ = self._state.tables[table_of_key(key)].sides
        return self._state.me not in rings.ring.preference_list(partition_of_key(key), n)

    def answer_prepares(self, source: Source, requests: list[PrepareRequest]) -> list[Decision]:
        """Answer prepares that `admit_prepares` has kept."""
        return self._prepare(source, requests)

    def _on_prepare(self, source: Source, message: PrepareRequest, now: Instant) -> list[Decision]:
        return self._prepare(source, self.admit_prepares(source, [message], now.monotonic_ms))

    def _on_prepare_batch(
        self, source: Source, message: PrepareBatch, now: Instant
    ) -> list[Decision]:
        requests = [new_tuple(PrepareRequest, raw) for raw in message.requests]
        return self._prepare(source, self.admit_prepares(source, requests, now.monotonic_ms))

    def _prepare(self, source: Source, requests: list[PrepareRequest]) -> list[Decision]:
        """Promises in memory are sent at once, and the others after the sync."""
        decisions: list[Decision] = []
        in_memory: list[AcceptorStateResponse] = []
        logged: list[AcceptorStateResponse] = []
        for request in requests:
            key, ballot = request.key, new_tuple(Ballot, request.ballot)
            cause = self._find_abstention(key, ballot.epoch, self._epoch) or self._store.refusal()
            if cause and (cause != DISK_FULL or request.kind != RESERVE_PREPARE):
                decisions += _refuse(source, request.id, cause)
            elif (state := self._read(key)) is None:
                decisions += _refuse(source, request.id, CORRUPT)
            elif (after := state.promise(ballot)) is None:
                decisions += self._reject_ballot(source, request.id, state)
            elif state.accepted == NO_BALLOT and self._promise_in_memory(key, ballot):
                in_memory.append(self._build_promise(request, state))
            else:
                logged.append(self._build_promise(request, state))
                self._keep(key, state, after, COPIED)
        if in_memory:
            decisions += send_promises(source, in_memory)
        if not logged:
            return decisions
        # Compiled, a nested function would be in a reference cycle with its variables.
        respond = partial(self._send_logged, source, logged, self._promises.fence)
        return [*decisions, *self._respond_after_sync(OnDurable(respond))]

    def _send_logged(
        self, source: Source, promises: list[AcceptorStateResponse], fence: Ballot, now_ms: float
    ) -> Sequence[Decision]:
        self._promises.record_durable(fence)
        return send_promises(source, promises)

    def _build_promise(self, request: PrepareRequest, state: Acceptor) -> AcceptorStateResponse:
        key, accepted, value, is_vote = request.key, state.accepted, state.value, state.is_vote
        if accepted == NO_BALLOT or self._may_be_collected(key, state):
            accepted, value, is_vote = NO_BALLOT, self.floors.of(table_of_key(key)).as_value(), True
        fields = ACCEPTOR_STATE_RESPONSE, request.id, accepted[:], value, is_vote
        return new_tuple(AcceptorStateResponse, fields)

    def _promise_in_memory(self, key: ItemKey, ballot: Ballot) -> bool:
        store_key = register_key(key)
        return (
            self._store.get(store_key) is None
            and self._store.is_durable(store_key)
            and self._promises.keep_in_memory(key, ballot)
        )

    def _on_accept(self, source: Source, message: AcceptRequest, now: Instant) -> list[Decision]:
        on_durable = OnDurable(partial(self._acknowledge, source, [message]))
        refused = self._accept(source, message, now, on_durable) or []
        self.on_accept(message, refused)
        return refused

    def _on_accept_batch(
        self, source: Source, message: AcceptBatch, now: Instant
    ) -> list[Decision]:
        """A stored request clears its table and epoch for those that follow it."""
        decisions: list[Decision] = []
        stored: list[AcceptRequest] = []
        cleared_table, cleared_epoch = b"", 0
        for raw in message.requests:
            request = new_tuple(AcceptRequest, raw)
            key, epoch = request.key, request.ballot[0]
            is_cleared = key[2:6] == cleared_table and epoch == cleared_epoch
            if is_cleared and not self.abstains(partition_of_key(key)):
                refused = self._vote(source, request, None)
            else:
                refused = self._accept(source, request, now, None)
                if refused is None and self._store.refusal() is None:
                    cleared_table, cleared_epoch = key[2:6], epoch
            if refused is None:
                stored.append(request)
            else:
                decisions += refused
            self.on_accept(request, refused or ())
        if stored:
            on_durable = OnDurable(partial(self._acknowledge, source, stored))
            decisions += self._respond_after_sync(on_durable)
        return decisions

    def _accept(
        self, source: Source, request: AcceptRequest, now: Instant, token: OnDurable | None
    ) -> list[Decision] | None:
        """Store the value and return None, or return the decisions that refuse or delay it."""
        key = request.key
        cause = self._find_abstention(key, request.ballot[0], self._epoch) or self._store.refusal()
        if cause and (cause != DISK_FULL or not self._may_use_reserve(request)):
            return _refuse(source, request.id, cause)
        if self._is_joining and request.kind != JOINER_ACCEPT:
            return _refuse(source, request.id, AWAITS_OLD_OWNERS)
        if cause := self._holds(self._state.tables[table_of_key(key)], now.monotonic_ms):
            delayed = self._delay(cause, partial(self._on_accept, source, request, now))
            return _refuse(source, request.id, cause) if delayed is None else list(delayed)
        return self._vote(source, request, token)

    def _vote(
        self, source: Source, request: AcceptRequest, token: OnDurable | None
    ) -> list[Decision] | None:
        _, id, key, fields, value, next_counter = request
        state = self._read(key) or self._build_fenced(key)
        after = state.accept(new_tuple(Ballot, fields), value, next_counter)
        if after is None:
            return self._reject_ballot(source, id, state)
        self._unsynced[key] = fields
        self._keep(key, state, after, token)
        return None

    def _acknowledge(
        self, source: Source, requests: list[AcceptRequest], now_ms: float
    ) -> list[Decision]:
        """Acknowledge each durable value, unless another replaced it before the sync."""
        decisions: list[Decision] = []
        ids: list[int] = []
        for request in requests:
            key = request.key
            if self._unsynced.get(key) == request.ballot:
                del self._unsynced[key]
                ids.append(request.id)
            else:
                decisions += self._reject_ballot(source, request.id, self.held(key))
        decisions += send_acceptances(source, ids)
        return decisions

    def _on_read(
        self, source: Source, message: AcceptorStateRequest, now: Instant
    ) -> list[Decision]:
        if cause := self._find_abstention(message.key, message.epoch, self._state.epoch):
            return _refuse(source, message.id, cause)
        state = self._read(message.key)
        if state is None or not state.is_vote:
            return _refuse(source, message.id, CORRUPT if state is None else ONLY_COPIED)
        value = None if state.accepted == message.known else state.value
        fields = ACCEPTOR_STATE_RESPONSE, message.id, state.accepted[:], value, True
        answer = new_tuple(Send, (source, new_tuple(AcceptorStateResponse, fields)))
        if self._store.is_durable(register_key(message.key)):
            return [answer]
        self._store.put_meta(BARRIER, b"", _send_when_durable(answer))
        return []

    def _on_versions(
        self, source: Source, message: ReplicaVersionsRequest, now: Instant
    ) -> list[Decision]:
        abstains = self._find_abstention(message.key, message.epoch, self._state.epoch)
        state = None if abstains else self._read(message.key)
        is_absent = state is not None and state.accepted == NO_BALLOT
        state = state or Acceptor()
        held = state.accepted if state.is_vote else NO_BALLOT
        if is_absent:
            held = self._find_collected_vote(message.key)
        promised = NO_BALLOT if self._is_joining else state.promised
        if state.accepted == NO_BALLOT:  # the fence may not be durable yet
            promised = min(promised, self.floors.of(table_of_key(message.key)).promised)
        promised = max(promised, Ballot(self._epoch, 0, ""))  # older epochs are rejected
        on_durable = OnDurable(
            lambda _: _reply(source, self._read_versions(message, held, promised))
        )
        return self._once_durable(message.key, on_durable, now)

    def _find_collected_vote(self, key: ItemKey) -> Ballot:
        """Return the ballot of an absent register's tombstone, or NO_BALLOT if it is unknown.

        It is still this node's last vote. Without it a change stream needs a no-op round, which
        recreates the tombstone and is reported as another change. A vote of an earlier epoch does
        not count, because the item may have had other owners since.
        """
        for record in reversed(self._store.written(register_key(key), 0).records):
            if not _is_only_promise(record):
                last = Acceptor.decoded(record)
                is_current = last.is_vote and last.accepted.epoch == self._epoch
                return last.accepted if is_current and _is_deleted(last) else NO_BALLOT
        return NO_BALLOT

    def _read_versions(
        self, message: ReplicaVersionsRequest, held: Ballot, promised: Ballot
    ) -> ReplicaVersionsResponse:
        """Return the values accepted here in order, even if this node is no longer an owner.

        A truncated response ends with a base above `known`, so the consumer makes progress.
        """
        actor = self._state.rewinds.name_actor(self._actor, table_of_key(message.key))
        same_actor = not message.actor or message.actor == actor
        store_key, known = register_key(message.key), Ballot(*message.known)
        records, reaches = self._store.written(store_key, message.position if same_actor else 0)
        if known > NO_BALLOT:  # a known ballot takes precedence over the cursor
            records = self._store.written(store_key, 0).records
        # Log replay adds promises. One that follows a collection would break the ballot order.
        values = [record for record in records if not _is_only_promise(record)]
        links: list[LinkFields] = []
        truncated, size = False, 0
        for record in values[bisect_right(values, known, key=_accepted_under) :]:
            if truncated := size > LINKS_BYTES_MAX and links[-1][-1] > known:
                break
            state = Acceptor.decoded(record)
            if state.is_vote:  # copies cannot be recovered from the log after a restart
                links.append(build_link(state))
                size += len(state.value)
        return ReplicaVersionsResponse(
            REPLICA_VERSIONS_RESPONSE,
            message.id,
            held[:],
            promised[:],
            tuple(links),
            same_actor and reaches,
            truncated,
        )

    def _once_durable(self, key: ItemKey, answer: OnDurable, now: Instant) -> list[Decision]:
        if self._store.is_durable(register_key(key)):
            return list(answer.then(now.monotonic_ms))
        self._store.put_meta(BARRIER, b"", answer)
        return []

    def _find_abstention(self, key: ItemKey, epoch: int, newest: int) -> str:
        """Return why this node has no vote on an item, or an empty string.

        `newest` is the base epoch for a ballot. A read may also name one of its revisions.
        """
        if self._epoch <= epoch <= newest and table_of_key(key) in self._state.tables:
            return self.abstains(partition_of_key(key))
        return BEHIND

    def _may_use_reserve(self, message: AcceptRequest) -> bool:
        uses_reserve = message.kind == RESERVE_ACCEPT
        if uses_reserve and self._store.has_reserve():
            return True  # even a value that this owner missed, or the quorum could not form
        table, held = self._state.tables[table_of_key(message.key)], self.held(message.key)
        return fits_full_disk(table.name, held.value, message.value, uses_reserve=uses_reserve)

    def _reject_ballot(self, source: Source, id: int, state: Acceptor) -> list[Decision]:
        return _reply(source, BallotRejected(BALLOT_REJECTED, id, state.promised.counter))

    def _keep(self, key: ItemKey, before: Acceptor, after: Acceptor, token: Hashable) -> None:
        """Log the fence if it must rise, and then the state."""
        if after.promised >= self._promises.fence:
            self._promises.raise_fence_over(after.promised)
        if not before.value:  # only an absent register has a promise in memory
            self._promises.hand_over(key)
        if self._damaged:  # `before` may stand for a corrupt register, whose hash is unknown
            self._write(key, after, token)
            return
        if (due := find_register_due(after.value)) is not None:
            previous = find_previous_due(before.value, due) if before.value else None
            self._store.due_index.record_write(key, previous, due)
        delta = 0
        if after.accepted != before.accepted:
            delta = hash_ballot(key, before.accepted) ^ hash_ballot(key, after.accepted)
        self._announce_delta(key, delta)
        self._store.put(register_key(key), after.encoded(), token)

    def _respond_after_sync(self, answer: OnDurable) -> Sequence[Decision]:
        """Respond once everything that has been logged so far is durable."""
        self._store.put_meta(BARRIER, b"", answer)
        return ()


def _is_deleted(state: Acceptor) -> bool:
    try:
        return bool(state.value) and decode_register(state.value).payload is None
    except CorruptData:
        return False


def _is_only_promise(record: bytes) -> bool:
    return record.endswith(_NO_VALUE_SUFFIX) and _accepted_under(record) == NO_BALLOT


def _accepted_under(record: bytes) -> Ballot:
    return Acceptor.decoded(record).accepted


def _send_when_durable(answer: Send) -> OnDurable:
    return OnDurable(lambda _: [answer])


def _refuse(source: Source, id: int, cause: str) -> list[Decision]:
    return _reply(source, ReplicaRefused(REPLICA_REFUSED, id, cause))


def _reply(source: Source, message: Message) -> list[Decision]:
    return [new_tuple(Send, (source, message))]
