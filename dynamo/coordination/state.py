"""What all coordination machines of one node share: who I am, the ring, the tables, the store."""

from dataclasses import astuple
from typing import Final, Protocol

from dynamo.config import ClusterConfig, TableConfig
from dynamo.coordination.admission import AdmissionControl
from dynamo.coordination.identity import Identity
from dynamo.coordination.peers import Peers
from dynamo.coordination.writes.counters import CounterConfirmations
from dynamo.coordination.writes.non_owner import FencedKeys
from dynamo.coordination.writes.record_cache import RecordCache
from dynamo.errors import Code, Failure
from dynamo.messages.kv import CLUSTER_RESPONSE, ClusterResponse
from dynamo.metrics import Metrics
from dynamo.model.keys import item_key, parse_item_key, partition_of_key, table_of_key
from dynamo.model.schema import table_as_value
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import RecordStore
from dynamo.protocol import ProtocolVersions
from dynamo.records.record import NOTHING, Record, RetryWindow
from dynamo.ring.hashing import partition_of, token_of
from dynamo.ring.joint import Rings

DEADLINE_MS_MAX: Final = 60_000
"""A request that asks for more time gets this much. Raising it: timers of requests long answered
are kept for longer (about 40 bytes each); lowering it: patient callers hear of failure sooner."""


class Removed(Protocol):
    """The tombstones that this node has removed (dynamo.repair.gc.stable_vectors)."""

    def floor(self, key: ItemKey) -> int:
        """The stamp of the newest operation that went with one of the item's partition."""


class CoordinatorState:
    """The surroundings of one coordinator; mutable only in `peers` and `identity`."""

    __slots__ = (
        "_removed",
        "config",
        "confirmations",
        "denied",
        "gate",
        "identity",
        "limits",
        "me",
        "metrics",
        "peers",
        "recent",
        "ring",
        "rings",
        "store",
        "tables",
        "timing",
        "versions",
        "window",
    )

    def __init__(
        self,
        config: ClusterConfig,
        rings: Rings,
        identity: Identity,
        store: RecordStore,
        metrics: Metrics,
        removed: Removed,
        before: "CoordinatorState | None" = None,
    ) -> None:
        """`removed` knows what went with removed tombstones. `before`: that of the ring before,
        whose links and gate this one takes over."""
        self.config, self.identity, self.store = config, identity, store
        self.rings, self.ring = rings, rings.ring
        self.me, self.metrics, self._removed = identity.node, metrics, removed
        limits, timing = config.node(self.me).limits, config.timing
        self.peers: Peers = (
            Peers(timing.hedge_delay_ms_min, timing.hedge_delay_ms_max, timing.hedge_budget)
            if before is None
            else before.peers
        )
        self.gate: AdmissionControl = (
            AdmissionControl(
                limits.operations_in_flight_max, limits.operations_per_client_max, self.me
            )
            if before is None
            else before.gate
        )
        self.denied: FencedKeys = FencedKeys() if before is None else before.denied
        self.recent = RecordCache()
        self.confirmations = CounterConfirmations()
        self.versions = ProtocolVersions()
        self.limits, self.timing = config.limits, config.timing
        self.tables: dict[TableId, TableConfig] = {table.id: table for table in config.tables}
        self.window = RetryWindow(config.limits.operations_max, config.limits.retry_window_ms)

    @property
    def protocol(self) -> int:
        """The cluster's active protocol version; newer formats must not be written."""
        return self.versions.active

    def place(self, table: TableId, key: bytes, sort_key: bytes) -> tuple[PartitionId, ItemKey]:
        """Where an item lives."""
        partition = partition_of(token_of(table, key), self.ring.partitions)
        return partition, item_key(partition, table, key, sort_key)

    def nothing(self, key: ItemKey) -> Record:
        """The record of an item of which this node holds none: it was never written, or removed
        after operations of which nobody can tell any more."""
        floor = self._removed.floor(key)
        return NOTHING._replace(floor=floor) if floor else NOTHING

    def owners(self, partition: PartitionId, table: TableConfig) -> tuple[NodeId, ...]:
        """The preference list's first N; while the partition moves, those before and after."""
        return self.rings.owners(partition, table.n)

    def owns(self, key: ItemKey) -> bool:
        """Whether this node is one of the owners of an item key's table and partition."""
        table = self.tables.get(table_of_key(key))
        return table is not None and self.me in self.owners(partition_of_key(key), table)

    def is_mine(self, key: ItemKey) -> bool:
        """The same of bytes that somebody says to be an item's key."""
        try:
            _, table, partition_key, sort_key = parse_item_key(key)
        except ValueError:
            return False
        return self.place(table, partition_key, sort_key)[1] == key and self.owns(key)

    def needed(self, partition: PartitionId, table: TableConfig, quorum: int) -> int:
        """How many of the owners must answer so that `quorum` do, before and after a change."""
        return quorum + self.rings.extra(partition, table.n) + table.extra

    def cluster(
        self, id: int, addresses: dict[NodeId, tuple[str, int]], wall_ms: int
    ) -> ClusterResponse:
        """The answer to who asks which cluster this is."""
        target = self.rings.target
        return ClusterResponse(
            CLUSTER_RESPONSE,
            id,
            self.ring.as_value(),
            tuple(map(table_as_value, self.config.tables)),
            astuple(self.limits),
            {str(node): address for node, address in addresses.items()},
            wall_ms,
            () if target is None else target.as_value(),
        )

    def stand_ins(self, partition: PartitionId, table: TableConfig) -> tuple[NodeId, ...]:
        """All other members, in the order in which they stand in for an owner."""
        return self.rings.fallbacks(partition, table.n)

    def timeout_ms(self, deadline_ms: int) -> int:
        """How long a request may take that came with `deadline_ms` (0: the configured time)."""
        return min(deadline_ms, DEADLINE_MS_MAX) or self.timing.request_timeout_ms

    def misses(self, deadline_ms: int, epoch: int) -> Failure | None:
        """Why a request that came with these is not begun: too late, or by another ring."""
        if deadline_ms < 0:
            return Failure(Code.DEADLINE_EXCEEDED, "its time was over when it arrived")
        if epoch and epoch != self.ring.epoch:
            return Failure(Code.WRONG_RING, f"the ring has epoch {self.ring.epoch}")
        return None

    def count_refusal(self, failure: Failure) -> None:
        """Note a refusal at a bound in its own meter."""
        if failure.code is Code.OVERLOADED:
            self.metrics.overloaded += 1
        elif failure.code is Code.TOO_MANY_SIBLINGS:
            self.metrics.too_many_siblings += 1

    def refusal(
        self, table: TableId, key: bytes, sort_key: bytes, quorum: int, *, strong: bool = False
    ) -> Failure | None:
        """Why a request for an item is wrong by itself, or None. `strong`: it is one for strong
        tables."""
        limits = self.limits
        if not key or len(key) > limits.key_bytes_max:
            return Failure(
                Code.KEY_TOO_LARGE,
                f"the key has {len(key)} bytes, it must have 1 to {limits.key_bytes_max}",
            )
        if len(sort_key) > limits.sort_key_bytes_max:
            return Failure(
                Code.KEY_TOO_LARGE,
                f"the sort key has {len(sort_key)} bytes, at most {limits.sort_key_bytes_max}",
            )
        return self.no_quorum(table, quorum, strong=strong)

    def no_quorum(self, table: TableId, quorum: int, *, strong: bool = False) -> Failure | None:
        """Why there is no such table, or no such R or W (0: its own) of it; None if there is."""
        config = self.tables.get(table)
        if config is None:
            known = ", ".join(f"{table.name} ({table.id})" for table in self.config.tables)
            return Failure(Code.UNKNOWN_TABLE, f"no table has id {table}; there are {known}")
        if config.is_strong != strong:
            rule = "is" if config.is_strong else "is not"
            wrong = f"the table {config.name} {rule} strong; ask accordingly"
            return Failure(Code.INVALID_REQUEST, wrong)
        n = config.n - config.extra
        if not 0 <= quorum <= n:
            return Failure(Code.INVALID_QUORUM, f"a quorum of {quorum} is not within 1 to N={n}")
        return None
