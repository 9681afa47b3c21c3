"""Turns expired values into tombstones (decision 028).

An owner confirms each expiry with all co-owners (`expiry_check`), deletes the value and replicates
the delete. That has its own dot, and is collected like any other tombstone.

A partition's first owner is in charge. The others follow later, for values that only they have.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Protocol

from dynamo.config import TableConfig
from dynamo.due.queue import NEVER_MS
from dynamo.due_job import DueJob, Place, Progress, Rows
from dynamo.errors import CorruptData
from dynamo.messages.batch import BYTES_AT_ONCE_TARGET, REPLICA_PUTS, ReplicaPuts
from dynamo.messages.events import Broadcast, Effect
from dynamo.metrics import Metrics
from dynamo.model.causal_history import Dot
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.table_config import ConflictRule
from dynamo.model.types import Actor, ItemKey, NodeId, OperationId, PartitionId, TableId
from dynamo.ports import MEMORY_FULL
from dynamo.records.codec import DIGEST_BYTES, decode_record, encode_record
from dynamo.records.expiry import align_expiries, delete_expired, expired_operations
from dynamo.records.record import Record, RetryWindow, adds_values, merge, operation_id
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.repair.gc.expiry_check import ExpiryCheck
from dynamo.ring.ring import Ring

NO_REQUEST_ID = 0
"""Acknowledgements are ignored; anti-entropy repairs a lost delete."""
NO_SESSION = 0
"""The session in operation ids that no client issued."""


class DotIssuer(Protocol):
    """Implemented by `dynamo.coordination.identity`."""

    node: NodeId
    actor: Actor

    def next_dot(self, partition: PartitionId, above: int = 0) -> Dot:
        """Issue a new dot."""

    def forgotten_up_to(self, partition: PartitionId, *, non_owner: bool = False) -> int:
        """Return the highest counter that this node may have issued and forgotten."""


class TtlReaper(DueJob):
    def __init__(
        self,
        trees: MerkleStore,
        ring: Ring,
        issuer: DotIssuer,
        tables: Mapping[TableId, TableConfig],
        window: RetryWindow,
        interval_ms: int,
        over_ms: Callable[[], int],
        metrics: Metrics,
        may_delete: Callable[[Place], bool],
        check: ExpiryCheck,
    ) -> None:
        """`over_ms` returns a wall-clock time that has passed on every node. `may_delete` is false
        during a ring change, a rebuild or a restore, which could still deliver a touch."""
        self._trees, self._ring, self._issuer = trees, ring, issuer
        self._tables, self._window, self._interval_ms = tables, window, interval_ms
        self._over_ms, self._metrics = over_ms, metrics
        self._may_delete, self._check = may_delete, check

    def find_cutoff_ms(self) -> int:
        return self._over_ms()

    def find_delay_ms(self, place: Place, up: set[NodeId], now_ms: float) -> int | None:
        owners, me = self._list_owners(place), self._issuer.node
        if me not in owners or not self._may_delete(place):
            return None
        delay_ms = owners.index(me) * self._interval_ms
        # After an outage, the first owner also gets a head start on the backlog.
        may_ask = self._check.may_ask(self._list_co_owners(place), now_ms - delay_ms)
        return delay_ms if may_ask else None

    def adjust_time_ms(self, place: Place, data: bytes, time_ms: int) -> int:
        if self._tables[place.table].conflict_rule != "crdt":
            return time_ms
        try:
            return min(align_expiries(decode_record(data)).expiries.values(), default=NEVER_MS)
        except CorruptData:
            return NEVER_MS

    def count_in_flight(self, now_ms: float) -> int:
        return self._check.count_items(now_ms)

    def process(self, place: Place, rows: Rows, up: set[NodeId], now_ms: float) -> Progress:
        keys, reap = tuple([key for key, _ in rows]), partial(self._reap, place, self._over_ms())
        if not (co_owners := self._list_co_owners(place)):
            return Progress(reap({key: [] for key in keys}), started=keys)
        digests = [data[:DIGEST_BYTES] for _, data in rows]
        return Progress([self._check.begin(keys, digests, co_owners, reap, now_ms)], started=keys)

    def _list_owners(self, place: Place) -> tuple[NodeId, ...]:
        return self._ring.preference_list(place.partition, self._tables[place.table].placement)

    def _list_co_owners(self, place: Place) -> tuple[NodeId, ...]:
        return tuple([node for node in self._list_owners(place) if node != self._issuer.node])

    def _reap(self, place: Place, over_ms: int, items: dict[ItemKey, list[bytes]]) -> list[Effect]:
        """Delete what had expired at `over_ms`, given the co-owners' differing records."""
        if place.table not in self._tables or not self._may_delete(place):
            return []
        if self._trees.refusal() == MEMORY_FULL:
            return []  # deletes need memtable space too
        deletes: list[tuple[ItemKey, bytes, bytes]] = []
        size, rule = 0, self._tables[place.table].conflict_rule
        delete = partial(self._delete, place.partition, rule, self._over_ms() << LOGICAL_BITS)
        for key, others in items.items():
            try:
                if (data := self._trees.get(key)) is None:
                    continue
                record, expired = self._find_expired(rule, data, others, over_ms)
            except CorruptData:
                continue
            if expired:
                after = delete(key, record, expired)
                deletes.append((key, after, data[:DIGEST_BYTES]))
                if (size := size + len(after)) >= BYTES_AT_ONCE_TARGET:
                    break
        if not deletes or not (co_owners := self._list_co_owners(place)):
            return []
        return [Broadcast(co_owners, ReplicaPuts(REPLICA_PUTS, NO_REQUEST_ID, tuple(deletes)))]

    def _find_expired(
        self, rule: ConflictRule, data: bytes, others: list[bytes], over_ms: int
    ) -> tuple[Record, frozenset[OperationId]]:
        """Return the owners' merged record, and the values to delete. Raises CorruptData.

        An item with a live value that this node lacks is left to repair.
        """
        local = record = decode_record(data)
        for other in others:
            record = merge(record, decode_record(other), rule, self._window)
        if rule == "crdt":
            record = align_expiries(record)
        expired = expired_operations(record, over_ms)
        if others:
            kept = tuple([value for value in record.values if value.operation not in expired])
            if adds_values(local, record._replace(values=kept)):
                return record, frozenset()
        return record, expired

    def _delete(
        self,
        partition: PartitionId,
        rule: ConflictRule,
        stamp: int,
        key: ItemKey,
        record: Record,
        expired: frozenset[OperationId],
    ) -> bytes:
        """Store and return the record without the expired values."""
        issuer = self._issuer
        dot = issuer.next_dot(partition, record.history.vector.get(issuer.actor, 0))
        operation = operation_id(stamp, NO_SESSION, dot.counter & 0xFFFFFFFF)
        forgotten = issuer.forgotten_up_to(partition)
        after = encode_record(
            delete_expired(record, expired, dot, operation, rule, self._window, forgotten)
        )
        self._trees.put(key, after, None)
        self._metrics.values_expired += len(expired)
        return after
