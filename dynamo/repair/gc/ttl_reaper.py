"""Turns expired values into tombstones (decision 028).

The tombstone sweep finds expired values. Once all owners have matched at a time after the expiry,
the owner with the lowest name deletes the value and replicates the delete.

A touch is acknowledged before the old expiry by every clock, so owners that match later all know of
it. The delete has its own dot and is collected like any other tombstone. On a full disk, any
owner confirms the expiry item by item instead (`expiry_check`).
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Protocol

from dynamo.config import TableConfig
from dynamo.errors import CorruptData
from dynamo.messages.events import Broadcast, Effect
from dynamo.messages.kv import REPLICA_PUT, ReplicaPut
from dynamo.metrics import Metrics
from dynamo.model.causal_history import Dot
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import Actor, ItemKey, NodeId, OperationId, PartitionId, TableId
from dynamo.ports import DISK_FULL, MEMORY_FULL
from dynamo.records.codec import DIGEST_BYTES, EXPIRING_FORMAT, decode_record, encode_record
from dynamo.records.expiry import align_expiries, delete_expired, expired_operations
from dynamo.records.record import Record, RetryWindow, adds_values, merge, operation_id
from dynamo.repair.anti_entropy.sync_status import SyncStatus
from dynamo.repair.anti_entropy.trees import MerkleStore, TreeName
from dynamo.repair.gc.expiry_check import ExpiryCheck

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


class TtlReaper:
    def __init__(
        self,
        trees: MerkleStore,
        in_sync: SyncStatus,
        issuer: DotIssuer,
        tables: Mapping[TableId, TableConfig],
        window: RetryWindow,
        over_ms: Callable[[], int],
        metrics: Metrics,
        may_delete: Callable[[], bool],
        check: ExpiryCheck,
    ) -> None:
        """`over_ms` returns a wall-clock time that has passed on every node. `may_delete` is false
        during a ring change or restore, which could still deliver a touch."""
        self._trees, self._in_sync, self._issuer = trees, in_sync, issuer
        self._tables, self._window = tables, window
        self._over_ms, self._metrics = over_ms, metrics
        self.may_delete, self._check = may_delete, check
        self._mine = frozenset([name for name in trees.names() if self._is_responsible(name)])
        self.awaiting_match: set[TreeName] = set()
        """Trees with a value that expired after the owners last matched."""
        self._matched_ms: dict[TreeName, int] = {}
        self.round_started_ms = 0
        self._effects: list[Effect] = []

    def start_round(self) -> set[TreeName]:
        """Return the trees whose roots this round must compare."""
        self.round_started_ms = self._over_ms()
        for name in [name for name in self.awaiting_match if not self._in_sync.co_owners_of(name)]:
            self.mark_matched(name)
        return self.awaiting_match

    def mark_matched(self, name: TreeName, over_ms: int | None = None) -> None:
        """Record that all owners matched in this round, or after the wall-clock time `over_ms`."""
        self._matched_ms[name] = self.round_started_ms if over_ms is None else over_ms
        self.awaiting_match.discard(name)

    def reap(self, key: ItemKey, data: bytes, up: set[NodeId]) -> None:
        """Delete a swept record's expired values, or request the match that allows it."""
        if data[DIGEST_BYTES + 1] != EXPIRING_FORMAT:
            return
        name, cause = self._trees.name_of(key), self._trees.refusal()
        if name is None or cause == MEMORY_FULL or not self.may_delete():
            return  # deletes need memtable space too
        co_owners = tuple(self._in_sync.co_owners_of(name))
        checks_item = cause == DISK_FULL and bool(co_owners) and up.issuperset(co_owners)
        if not (checks_item or name in self._mine):
            return
        try:
            record = self._align(key, decode_record(data))
        except CorruptData:
            return
        if expired := expired_operations(record, self._matched_ms.get(name, 0)):
            after = self._delete(key, record, expired)
            put = ReplicaPut(REPLICA_PUT, NO_REQUEST_ID, key, after, data[:DIGEST_BYTES])
            self._effects.append(Broadcast(tuple(node for node in co_owners if node in up), put))
        elif expired_operations(record, over_ms := self._over_ms()):
            if checks_item:
                reap = partial(self._reap_merged, co_owners)
                digest = data[:DIGEST_BYTES]
                self._effects.append(self._check.begin(key, digest, co_owners, over_ms, reap))
            else:
                self.awaiting_match.add(name)

    def take_effects(self) -> list[Effect]:
        """Return and clear the deletes to replicate."""
        effects, self._effects = self._effects, []
        return effects

    def _reap_merged(
        self, co_owners: tuple[NodeId, ...], key: ItemKey, others: list[bytes], over_ms: int
    ) -> list[Effect]:
        """Delete what had expired at `over_ms`, unless a live value would have to be stored."""
        table, data = self._tables.get(table_of_key(key)), self._trees.held(key)
        if table is None or data is None or not self.may_delete():
            return []
        try:
            local = record = decode_record(data)
            for other in others:
                record = merge(record, decode_record(other), table.conflict_rule, self._window)
        except CorruptData:
            return []
        record = self._align(key, record)
        expired = expired_operations(record, over_ms)
        kept = record._replace(values=tuple(v for v in record.values if v.operation not in expired))
        if not expired or adds_values(local, kept) or self._trees.refusal() == MEMORY_FULL:
            return []
        after = self._delete(key, record, expired)
        return [Broadcast(co_owners, ReplicaPut(REPLICA_PUT, NO_REQUEST_ID, key, after, b""))]

    def _align(self, key: ItemKey, record: Record) -> Record:
        is_document = self._tables[table_of_key(key)].conflict_rule == "crdt"
        return align_expiries(record) if is_document else record

    def _delete(self, key: ItemKey, record: Record, expired: frozenset[OperationId]) -> bytes:
        """Store and return the record without the expired values."""
        partition, issuer = partition_of_key(key), self._issuer
        dot = issuer.next_dot(partition, record.history.vector.get(issuer.actor, 0))
        stamp = self._over_ms() << LOGICAL_BITS
        operation = operation_id(stamp, NO_SESSION, dot.counter & 0xFFFFFFFF)
        rule = self._tables[table_of_key(key)].conflict_rule
        forgotten = issuer.forgotten_up_to(partition)
        after = encode_record(
            delete_expired(record, expired, dot, operation, rule, self._window, forgotten)
        )
        self._trees.put(key, after, None)
        self._metrics.values_expired += len(expired)
        return after

    def _is_responsible(self, name: TreeName) -> bool:
        """Whether this node deletes for all owners."""
        return all(self._issuer.node < other for other in self._in_sync.co_owners_of(name))
