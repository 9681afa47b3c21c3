"""Many requests of a client in one message, answered together.

    BatchPut ─┬▶ items with the same owners, composed and counted together (`grouped`)
              └▶ others: Put, Put … ─▶ this node itself ─▶ puts · forwards
    BatchGet ──▶ Get, Get, Get …    ─▶ this node itself ─▶ gets · forwards
    BatchResponse ◀─ PutResponse, Failed, PutResponse …, when all are there

Law: a batch is its single operations. Whatever is amiss with an item is dealt with by the machines
that serve single ones: then this node is the client, and the answers come back here. What a batch
shares is what a single operation spends most on (decision 027).
"""

from collections.abc import Callable
from typing import Any, Final, Protocol, TypeAlias

from dynamo.coordination.decisions import BATCHES, RequestIds
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.grouped import Alone, Batch, GroupedPuts, Outcome
from dynamo.errors import Code, Failure
from dynamo.messages.batch import (
    ANSWERS_BYTES_MAX,
    BATCH_RESPONSE,
    BYTES_AT_ONCE_TARGET,
    REPLICA_RECORDS,
    BatchGet,
    BatchPut,
    BatchResponse,
    ReplicaGets,
    ReplicaPutsStored,
    ReplicaRecords,
)
from dynamo.messages.events import Send, Source
from dynamo.messages.factories import put_of
from dynamo.messages.kv import (
    DIGEST_ONLY,
    GET,
    REPLICA_GET,
    Failed,
    Get,
    GetResponse,
    ReplicaDigest,
    ReplicaGet,
    ReplicaRecord,
    failed,
)
from dynamo.messages.registry import Message
from dynamo.model.keys import table_of_key
from dynamo.model.types import Instant, NodeId

RETRY_AFTER_MS: Final = 50


class Copies(Protocol):
    """What this node says as a replica."""

    def __call__(self, source: Source, message: ReplicaGet) -> Message:
        """Its answer to a reader."""


Owned: TypeAlias = Callable[[ReplicaGets], list[bytes | None] | None]
"""What it says of many items that it owns; None if it has to be asked for each."""


class BatchCoordinator:
    """All batches that this node works on."""

    def __init__(self, scope: CoordinatorState, copies: Copies, owned: Owned) -> None:
        self._scope, self._copies, self._owned = scope, copies, owned
        self._narrow = {id for id, table in scope.tables.items() if table.n < scope.ring.n_max}
        """Tables of which this node may be no owner in a partition that it holds."""
        self._groups = GroupedPuts(scope, self._decided)
        self._ids = RequestIds(BATCHES, scope.identity.first_request())
        self._open: dict[tuple[Source, int], Batch] = {}
        self._items: dict[int, tuple[Batch, int]] = {}
        """By the id of an item that goes alone: its batch, and where in that it stands."""
        self._doubtful: set[int] = set()
        """Items that replicas may hold whatever their own request is told."""
        self._of: dict[Source, int] = {}
        """How many items of each client are not answered."""

    def settled(self, answer: Any) -> list[Send]:
        """An item's own request is answered; with the last one the client is."""
        id = answer[1]
        found = self._items.pop(id, None)
        if found is None:
            return []  # it went on after its client had been told
        batch, place = found
        if self._doubtful and id in self._doubtful:
            self._doubtful.discard(id)
            if type(answer) is Failed:
                answer = answer._replace(unknown=True)
        if type(answer) is GetResponse:
            size = sum(map(len, answer.payloads))
            if batch.bytes + size > ANSWERS_BYTES_MAX:
                answer = failed(id, _TOO_MUCH)
            else:
                batch.bytes += size
        return [self._done(batch)] if batch.take(place, answer) else []

    def validate(self) -> None:
        """Assert that every batch waits for as many items as it lacks answers."""
        left = sum(batch.left for batch in self._open.values())
        assert left == len(self._items) + self.in_flight(), "an item's answer has no place"
        assert all(batch.left for batch in self._open.values()), "an answered batch still waits"
        assert self._doubtful <= self._items.keys(), "an answered item is still in doubt"
        self._groups.validate()

    def put(self, source: Source, message: BatchPut, now: Instant, alone: bool) -> list[Any]:
        """A client's puts; `alone`: each by itself."""
        writes = message.writes
        batch = self._begun(source, message.id, len(writes))
        if batch is None or isinstance(batch, Send):
            return [] if batch is None else [batch]
        puts = [put_of(message, place, write) for place, write in enumerate(writes)]
        if alone:
            return [self._alone(Alone(batch, put, False, True)) for put in puts]
        return self._decided(self._groups.begin(batch, puts, now))

    def stored(self, node: NodeId, message: ReplicaPutsStored, now: Instant) -> list[Any]:
        """A replica has a group durably."""
        _, id, whole, merged, refused = message
        now_ms = now.monotonic_ms
        return self._decided(self._groups.stored(node, id, whole, merged, refused, now_ms))

    def missed(self, node: NodeId, id: int, now_ms: float) -> list[Any]:
        """A replica refuses a whole group."""
        return self._decided(self._groups.missed(node, id, now_ms))

    def lost(self, node: NodeId, now_ms: float) -> list[Any]:
        """The link to a replica is gone."""
        return self._decided(self._groups.lost(node, now_ms))

    def give_up(self, now_ms: float) -> list[Any]:
        """Another ring is in force."""
        return self._decided(self._groups.give_up(now_ms))

    def expire(self, now_ms: float) -> list[Any]:
        """Go on where somebody is silent, end what is over."""
        return self._decided(self._groups.expire(now_ms))

    def deadline(self) -> float | None:
        """When `expire` has something to do."""
        return self._groups.deadline()

    def in_flight(self) -> int:
        """Items that no other machine counts."""
        return self._groups.in_flight()

    def _decided(self, outcomes: list[Outcome]) -> list[Any]:
        """Answers to their clients, items to the machines of single puts, the rest as it is."""
        decisions: list[Any] = []
        for outcome in outcomes:
            if isinstance(outcome, Batch):
                decisions.append(self._done(outcome))
            elif isinstance(outcome, Alone):
                decisions.append(self._alone(outcome))
            else:
                decisions.append(outcome)
        return decisions

    def _alone(self, alone: Alone) -> Send:
        """An item as a request of its own."""
        batch, put, is_open, is_awaited = alone
        id = self._item(batch, put.id) if is_awaited else self._ids.next()
        if is_open and is_awaited:
            self._doubtful.add(id)
        return Send(self._scope.me, put._replace(id=id))

    def get(self, source: Source, message: BatchGet) -> list[Send]:
        """A client's gets."""
        _, id, deadline_ms, epoch, table, items, r, strict, repair = message
        batch = self._begun(source, id, len(items))
        if batch is None or isinstance(batch, Send):
            return [] if batch is None else [batch]
        me, decisions = self._scope.me, []
        for place, item in enumerate(items):
            asked = (table, *item, r, strict, repair)
            decisions.append(
                Send(me, Get(GET, self._item(batch, place), deadline_ms, epoch, *asked))
            )
        return decisions

    def read(self, source: Source, message: ReplicaGets) -> list[Send]:
        """What this replica has of many items, as far as one message goes."""
        narrow, scope = self._narrow, self._scope
        doubtful = [key for key in message.keys if table_of_key(key) in narrow] if narrow else []
        found = self._owned(message) if all(scope.owns(key) for key in doubtful) else None
        if found is None:
            return self._read_each(source, message)
        return [Send(source, ReplicaRecords(REPLICA_RECORDS, message.id, tuple(found), ()))]

    def _read_each(self, source: Source, message: ReplicaGets) -> list[Send]:
        """The same where some are damaged, not rebuilt yet, or kept for others."""
        _, id, brief, keys = message
        found: list[bytes | None] = []
        refused: list[int] = []
        size = 0
        for place, key in enumerate(keys):
            known = DIGEST_ONLY if place < brief else None
            asked = ReplicaGet(REPLICA_GET, id, key, known)
            answer = self._copies(source, asked)
            if type(answer) is ReplicaRecord:
                found.append(answer.record)
                size += len(answer.record or b"")
            elif type(answer) is ReplicaDigest:
                found.append(answer.digest)
            else:
                found.append(None)
                refused.append(place)
            if size > BYTES_AT_ONCE_TARGET:
                break
        records = ReplicaRecords(REPLICA_RECORDS, id, tuple(found), tuple(refused))
        return [Send(source, records)]

    def _begun(self, source: Source, id: int, items: int) -> Batch | Send | None:
        """A new batch, why it is refused, or None: it came twice, and one answer will do."""
        if (source, id) in self._open:
            return None
        most = self._scope.config.node(self._scope.me).limits.operations_per_client_max
        held = self._of.get(source, 0)
        if held + items > most:
            message = f"{held} items of batches in flight from this client, at most {most}"
            full = Failure(Code.OVERLOADED, message, retry_after_ms=RETRY_AFTER_MS)
            self._scope.count_refusal(full)
            return Send(source, failed(id, full))
        batch = Batch(source, id, items)
        if not items:
            return Send(source, BatchResponse(BATCH_RESPONSE, id, ()))
        self._open[source, id] = batch
        self._of[source] = held + items
        return batch

    def _item(self, batch: Batch, place: int) -> int:
        """The id of an item's own request."""
        id = self._ids.next()
        self._items[id] = batch, place
        return id

    def _done(self, batch: Batch) -> Send:
        """All that the client is told."""
        source = batch.source
        del self._open[source, batch.id]
        self._of[source] -= len(batch.answers)
        if not self._of[source]:
            del self._of[source]
        return Send(source, BatchResponse(BATCH_RESPONSE, batch.id, tuple(batch.answers)))  # type: ignore[arg-type]


_TOO_MUCH: Final = Failure(
    Code.VALUE_TOO_LARGE,
    f"the values of one batch have more than {ANSWERS_BYTES_MAX} bytes; read this item alone",
)
"""So that an answer fits in a frame."""
