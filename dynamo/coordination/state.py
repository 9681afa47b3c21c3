"""State and request validation shared by all coordinators of a node."""

from dataclasses import astuple
from typing import Any, Final, Protocol

from dynamo.config import ClusterConfig, TableConfig
from dynamo.coordination.admission import AdmissionControl
from dynamo.coordination.failures import ARRIVED_LATE
from dynamo.coordination.identity import Identity
from dynamo.coordination.load_meter import LoadMeter
from dynamo.coordination.peers import Peers
from dynamo.coordination.reads.freshness import Freshness
from dynamo.coordination.request_ids import SHARED, RequestIds
from dynamo.coordination.tables import Tables
from dynamo.coordination.writes.counters import CounterConfirmations
from dynamo.coordination.writes.non_owner import FencedKeys
from dynamo.coordination.writes.record_cache import RecordCache
from dynamo.errors import Code, Failure
from dynamo.messages.kv import CLUSTER_RESPONSE, ClusterResponse
from dynamo.metrics import Metrics
from dynamo.model.cursor_progress import OldMajorities
from dynamo.model.keys import item_key, parse_item_key, partition_of_key, table_of_key
from dynamo.model.placements import restrict
from dynamo.model.rewinds import NO_REWINDS, Rewinds
from dynamo.model.types import Actor, ItemKey, NodeId, PartitionId, TableId
from dynamo.model.watermarks import HeldHints, Watermarks
from dynamo.model.workers import count_nodes, node_of
from dynamo.ports import RecordStore
from dynamo.protocol import ProtocolVersions
from dynamo.records.record import EMPTY_RECORD, Record, RetryWindow
from dynamo.ring.hashing import partition_of, token_of
from dynamo.ring.joint import Rings
from dynamo.ring.quorums import OwnerQuorum
from dynamo.ring.ring import Region
from dynamo.util.timers import Alarm

TIMER_GRAIN_MS: Final = 5.0
DEADLINE_MS_MAX: Final = 60_000
"""Cap on request timeouts. Raising it: timers of finished requests are kept longer (about 40 bytes
each), and dead gRPC clients hold call slots longer; lowering it: requests with long deadlines fail
sooner, and streams reconnect more often."""

_CALLER_FAULTS: Final = (
    Code.INVALID_REQUEST,
    Code.UNKNOWN_TABLE,
    Code.KEY_TOO_LARGE,
    Code.VALUE_TOO_LARGE,
    Code.TOO_MANY_SIBLINGS,
    Code.INVALID_CONTEXT,
    Code.INVALID_QUORUM,
    Code.WRONG_RING,
)


class GcWatermarks(Protocol):
    """The record of collected tombstones (dynamo.repair.gc.stable_vectors)."""

    def floor(self, key: ItemKey) -> int:
        """Return the latest operation stamp collected in the item's partition."""


class Outbox(Protocol):
    """The writes that other regions lack (dynamo.regions.outbox)."""

    def add(
        self,
        key: ItemKey,
        record: bytes,
        base: bytes,
        now_ms: float,
        counted: int = 0,
        has_gaps: bool = False,
    ) -> None:
        """Queue a record for the other regions of a local table; ignore any other record."""


class CoordinatorState:
    """The ring, tables, store and peer state of one node during one base epoch."""

    __slots__ = (
        "_collected",
        "_described",
        "admission",
        "alarm",
        "config",
        "confirmations",
        "epoch",
        "evicted",
        "fenced",
        "freshness",
        "held_hints",
        "identity",
        "is_paused",
        "limits",
        "load",
        "me",
        "metrics",
        "outbox",
        "peers",
        "recent",
        "region",
        "resized",
        "rewinds",
        "ring",
        "ring_since",
        "rings",
        "shared_ids",
        "store",
        "survivors_since",
        "tables",
        "timing",
        "versions",
        "watermarks",
        "window",
    )

    def __init__(
        self,
        config: ClusterConfig,
        rings: Rings,
        identity: Identity,
        store: RecordStore,
        metrics: Metrics,
        collected: GcWatermarks,
        previous: CoordinatorState | None = None,
    ) -> None:
        """Peer state, counts and fenced keys carry over from the `previous` epoch."""
        self.config, self.identity, self.store = config, identity, store
        self.rings, self.ring = rings, rings.ring
        self.is_paused = False
        """Whether requests must wait for a joining node (dynamo.membership.join_pause)."""
        self.me, self.metrics, self._collected = identity.node, metrics, collected
        self.region: Region | None = rings.region_of(self.me)
        """This node's region; None if the cluster has none, or the node is no member."""
        limits, timing = config.node(self.me).limits, config.timing
        self.peers: Peers = (
            Peers(timing.hedge_delay_ms_min, timing.hedge_delay_ms_max, timing.hedge_budget)
            if previous is None
            else previous.peers
        )
        self.peers.members = rings.members
        self.peers.locate(_list_remote_members(rings, self.region))
        self.admission: AdmissionControl = (
            AdmissionControl(
                limits.operations_in_flight_max, limits.operations_per_client_max, self.me
            )
            if previous is None
            else previous.admission
        )
        self.alarm: Alarm = Alarm() if previous is None else previous.alarm
        """Every timer of a component outside the scheduler must be noted here."""
        self.load: LoadMeter = LoadMeter(self.me) if previous is None else previous.load
        self.freshness: Freshness = (
            previous.freshness if previous else Freshness(self.me, self.peers)
        )
        self.fenced: FencedKeys = FencedKeys() if previous is None else previous.fenced
        self.watermarks: Watermarks = Watermarks() if previous is None else previous.watermarks
        self.held_hints: dict[NodeId, HeldHints] = {}
        """The latest report of each member of this region; empty without other regions."""
        self.outbox: Outbox | None = None
        """Takes every acknowledged write; None without regions."""
        self.shared_ids = RequestIds(SHARED, identity.first_request())
        self.recent = RecordCache(limits.memory_table_bytes_max)
        self.confirmations = CounterConfirmations()
        self.versions = ProtocolVersions()
        self.limits, self.timing = config.limits, config.timing
        self.tables: dict[TableId, TableConfig] = Tables(config.tables)
        self._described: tuple[int, tuple[Any, ...]] | None = None
        """An epoch, and its ring as clients get it."""
        self.resized: dict[int, OldMajorities] = {}
        """The earlier majorities of strong tables whose N has changed, by id."""
        self.ring_since: int = rings.epoch
        """A stream that was drained in this epoch or later needs only the owners in `ring`."""
        self.evicted: frozenset[NodeId] = frozenset()
        self.survivors_since: dict[int, int] = {}
        """By strong table, an epoch since which only one eviction has changed its owners."""
        self.rewinds: Rewinds = NO_REWINDS
        self.epoch: int = rings.epoch
        """The epoch that clients see. `ring` keeps the base epoch across revisions."""
        self.window = RetryWindow(config.limits.operations_max, config.limits.retry_window_ms)

    @property
    def protocol(self) -> int:
        """The cluster's active protocol version; newer formats must not be written."""
        return self.versions.active

    def place(self, table: TableId, key: bytes, sort_key: bytes) -> tuple[PartitionId, ItemKey]:
        """Return an item's partition and storage key."""
        partition = partition_of(token_of(table, key), self.ring.partitions)
        return partition, item_key(partition, table, key, sort_key)

    def nothing(self, key: ItemKey) -> Record:
        """Return the empty record for an absent item, with its partition's GC watermark."""
        floor = self._collected.floor(key)
        return EMPTY_RECORD._replace(floor=floor) if floor else EMPTY_RECORD

    def owners(self, partition: PartitionId, table: TableConfig) -> tuple[NodeId, ...]:
        """Return the partition's N owners that serve this region; in a ring change, old and new."""
        return self.rings.owners(partition, table.serving)

    def all_owners(self, partition: PartitionId, table: TableConfig) -> tuple[NodeId, ...]:
        """Return the partition's owners in every region."""
        return self.rings.owners(partition, table.placement)

    def is_shipped(self, key: ItemKey) -> bool:
        """Return whether the item has owners in other regions, outside this node's quorums."""
        table = self.tables[table_of_key(key)]
        return table.serving != table.placement

    def owns(self, key: ItemKey) -> bool:
        """Return whether this node owns a replica of the item."""
        table = self.tables.get(table_of_key(key))
        return table is not None and self.me in self.all_owners(partition_of_key(key), table)

    def owns_untrusted(self, key: ItemKey) -> bool:
        """Like `owns`, for an untrusted key: also check its encoding and partition."""
        try:
            _, table, partition_key, sort_key = parse_item_key(key)
        except ValueError:
            return False
        return self.place(table, partition_key, sort_key)[1] == key and self.owns(key)

    def quorum(self, partition: PartitionId, table: TableConfig, size: int) -> OwnerQuorum:
        """Return which of `owners` must respond to meet an R or W of `size`."""
        return self.rings.quorum(partition, table, table.serving, size)

    def choose_ttl_ms(self, table: TableConfig, requested_ms: int) -> int:
        """Return the TTL of a write, counted from the cluster time; 0 or less for none."""
        ttl_ms = requested_ms or table.ttl_ms
        if ttl_ms <= 0:
            return ttl_ms
        return ttl_ms + self.peers.clocks.measure_ttl_margin_ms(ttl_ms)

    def describe_cluster(
        self,
        id: int,
        tables: tuple[object, ...],
        addresses: dict[NodeId, tuple[str, int]],
        wall_ms: int,
    ) -> ClusterResponse:
        """Build the response to a ClusterRequest."""
        target, described = self.rings.target, self._described
        if described is None or described[0] != self.epoch:
            described = self._described = self.epoch, self.ring.at(self.epoch).as_value()
        return ClusterResponse(
            CLUSTER_RESPONSE,
            id,
            described[1],
            tables,
            astuple(self.limits),
            {str(node): address for node, address in addresses.items()},
            wall_ms,
            () if target is None else target.as_value(),
        )

    def fallbacks(self, partition: PartitionId, table: TableConfig) -> tuple[NodeId, ...]:
        """Return the non-owner members of the serving regions, in fallback order."""
        return self.rings.fallbacks_for(self.me, partition, table.serving)

    def is_in_own_region(self, node: NodeId) -> bool:
        """Return whether a member, even a joining one, is in this node's region.

        Only names are compared: the two rings of a change list different members for one region.
        """
        own, other = self.region, self.rings.region_of(node)
        return own is not None and other is not None and own.name == other.name

    def can_vouch(self, peer: NodeId) -> bool:
        """Return whether a peer would know of a later boot.

        One that shares the disk may not, nor one that is waiting to join.
        """
        members = self.rings.members
        return (peer in members and node_of(peer) != node_of(self.me)) or count_nodes(members) == 1

    def is_cut_off(self) -> bool:
        """Return whether this node has no link to another member, its own workers aside."""
        return not any(map(self.can_vouch, self.peers.up))

    def crosses_regions(self, table: TableId) -> bool:
        """Return whether this node's requests for a table wait for another region."""
        region = self.region
        config = None if region is None else self.tables.get(table)
        if region is None or config is None:
            return False
        return restrict(config.serving, region.slot) != config.serving

    def timeout_ms(self, deadline_ms: int) -> int:
        """Return a request's effective timeout; 0 selects the configured default."""
        return min(deadline_ms, DEADLINE_MS_MAX) or self.timing.request_timeout_ms

    @property
    def stream_actor(self) -> Actor:
        """This node's name in watch cursors. A rewind changes it, and so voids their positions."""
        actor, time_ms = self.identity.actor, self.rewinds.time_ms
        return Actor(f"{actor}@{time_ms:x}") if time_ms else actor

    def is_current(self, epoch: int) -> bool:
        """Return whether a client's epoch has this node's ring, now usable. 0 stands for any."""
        return (epoch == 0 or self.ring.epoch <= epoch <= self.epoch) and not self.is_paused

    def check_deadline_and_epoch(self, deadline_ms: int, epoch: int) -> Failure | None:
        """Return a failure if the request is late or was routed by another ring."""
        if deadline_ms < 0:
            return ARRIVED_LATE
        if self.is_paused:
            return Failure(Code.WRONG_RING, "a joining node is connecting; retry")
        if epoch != self.epoch and not self.is_current(epoch):
            message = f"the ring has epoch {self.epoch}, not {epoch}; refresh it and retry"
            return Failure(Code.WRONG_RING, message)
        return None

    def count_refusal(self, failure: Failure) -> None:
        """Count a rejection at a limit, or one that is the caller's fault, in its metric."""
        if failure.code in _CALLER_FAULTS:
            self.metrics.invalid_requests += 1
        if failure.code is Code.OVERLOADED:
            self.metrics.overloaded += 1
        elif failure.code is Code.TOO_MANY_SIBLINGS:
            self.metrics.too_many_siblings += 1

    def refusal(
        self, table: TableId, key: bytes, sort_key: bytes, quorum: int, *, strong: bool = False
    ) -> Failure | None:
        """Validate a request's keys, table and quorum. `strong`: it is a strong-table request."""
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
        return self.check_table(table, quorum, strong=strong)

    def check_table(self, table: TableId, quorum: int, *, strong: bool = False) -> Failure | None:
        """Validate a request's table and its R or W (0 selects the table's)."""
        config = self.tables.get(table)
        if config is None:
            known = ", ".join(f"{table.name} ({table.id})" for table in self.config.tables)
            return Failure(Code.UNKNOWN_TABLE, f"no table has id {table}; known tables: {known}")
        if config.is_strong != strong:
            verb, api = ("is", "strong") if config.is_strong else ("is not", "key-value")
            message = f"the table {config.name} {verb} strong; use the {api} API"
            return Failure(Code.INVALID_REQUEST, message)
        if quorum and not 0 < quorum <= config.n_least:
            message = f"a quorum of {quorum} is not within 1 to N={config.n_least}"
            return Failure(Code.INVALID_QUORUM, message)
        return None


def _list_remote_members(rings: Rings, own: Region | None) -> dict[NodeId, str]:
    """Return the region of each member outside `own`."""
    others = [each for ring in rings.both for each in ring.regions]
    name = "" if own is None else own.name
    return {node: each.name for each in others if each.name != name for node in each.members}
