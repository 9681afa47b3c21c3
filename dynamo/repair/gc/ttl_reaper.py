"""Values that have ended become tombstones: one delete for all owners (decision 028).

    the sweep finds an end that is over ─▶ are all owners alike? (dynamo.repair.gc.tombstones asks)
      alike since later than the end    ─▶ the first owner deletes it, and sends that to the others
      from then on a tombstone like any other

A touch is acknowledged before the old end by any clock, so W owners know it by then. Owners that
are found alike later than that all know it, or there was none. What is deleted has therefore ended
for everybody, and nothing of it can come back: the delete has a dot, which the proof of decision
012 waits for before the last trace is removed.
"""

from collections.abc import Callable, Mapping
from typing import Protocol

from dynamo.config import TableConfig
from dynamo.errors import CorruptData
from dynamo.messages.events import Broadcast, Effect
from dynamo.messages.kv import REPLICA_PUT, ReplicaPut
from dynamo.metrics import Metrics
from dynamo.model.causal_history import Dot
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import Actor, ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import MEMORY_FULL
from dynamo.records.codec import DIGEST_BYTES, EXPIRING_FORMAT, decode_record, encode_record
from dynamo.records.expiry import buried, ended, ending_together
from dynamo.records.record import RetryWindow, operation_id
from dynamo.repair.anti_entropy.sync_status import InSync
from dynamo.repair.anti_entropy.trees import TreeName, Trees

NOBODY = 0
"""The request id of what is sent: its acknowledgement is not waited for, the exchange tells."""
NO_SESSION = 0
"""In operation ids that no client has made."""


class Issuer(Protocol):
    """Who issues this node's dots (dynamo.coordination.identity)."""

    node: NodeId
    actor: Actor

    def next_dot(self, partition: PartitionId, above: int = 0) -> Dot:
        """One that was never issued before."""

    def forgotten_up_to(self, partition: PartitionId, *, away: bool = False) -> int:
        """What its records may not know of."""


class TtlReaper:
    """What has ended in the partitions whose first owner this node is."""

    def __init__(
        self,
        trees: Trees,
        in_sync: InSync,
        issuer: Issuer,
        tables: Mapping[TableId, TableConfig],
        window: RetryWindow,
        over_ms: Callable[[], int],
        metrics: Metrics,
        may_delete: Callable[[], bool],
    ) -> None:
        """`over_ms`: the wall-clock time that is over for every node. `may_delete`: whether neither
        a change of owners nor a restore is under way, which may bring a touch that was missed."""
        self._trees, self._in_sync, self._issuer = trees, in_sync, issuer
        self._tables, self._window = tables, window
        self._over_ms, self._metrics = over_ms, metrics
        self.may_delete = may_delete
        self._mine = frozenset([name for name in trees.names() if self._is_first(name)])
        self.wanted: set[TreeName] = set()
        """Where something has ended since all owners were last known to be alike."""
        self._alike_ms: dict[TreeName, int] = {}
        self._asked_ms = 0
        self._made: list[Effect] = []

    def ask(self) -> set[TreeName]:
        """A round of questions begins: of which trees must be known whether all owners have them
        alike."""
        self._asked_ms = self._over_ms()
        for name in [name for name in self.wanted if not self._in_sync.co_owners_of(name)]:
            self.alike(name)
        return self.wanted

    def alike(self, name: TreeName) -> None:
        """All owners were found alike in this round."""
        self._alike_ms[name] = self._asked_ms
        self.wanted.discard(name)

    def look(self, key: ItemKey, data: bytes, up: set[NodeId]) -> None:
        """A record that the sweep has come to."""
        if data[DIGEST_BYTES + 1] != EXPIRING_FORMAT:
            return
        name = self._trees.name_of(key)
        if name not in self._mine or not self.may_delete():
            return
        if self._trees.refusal() == MEMORY_FULL:  # a delete takes room as well
            return
        assert name is not None, "it is one of this node's"
        try:
            record = decode_record(data)
        except CorruptData:
            return
        rule = self._tables[table_of_key(key)].conflict_rule
        if rule == "crdt":
            record = ending_together(record)
        if over := ended(record, self._alike_ms.get(name, 0)):
            partition, issuer = partition_of_key(key), self._issuer
            dot = issuer.next_dot(partition, record.history.vector.get(issuer.actor, 0))
            stamp = self._over_ms() << LOGICAL_BITS
            grave = operation_id(stamp, NO_SESSION, dot.counter & 0xFFFFFFFF)
            rest = rule, self._window, issuer.forgotten_up_to(partition)
            after = encode_record(buried(record, over, dot, grave, *rest))
            self._trees.put(key, after, None)
            self._metrics.values_expired += len(over)
            owners = tuple(node for node in self._in_sync.co_owners_of(name) if node in up)
            put = ReplicaPut(REPLICA_PUT, NOBODY, key, after, data[:DIGEST_BYTES])
            self._made.append(Broadcast(owners, put))
        elif ended(record, self._over_ms()):
            self.wanted.add(name)

    def made(self) -> list[Effect]:
        """What is to be sent of the deletes since the last call."""
        made, self._made = self._made, []
        return made

    def _is_first(self, name: TreeName) -> bool:
        """Whether this node deletes for all owners."""
        return all(self._issuer.node < other for other in self._in_sync.co_owners_of(name))
