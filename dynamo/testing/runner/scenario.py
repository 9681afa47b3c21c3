"""One simulated run, determined by a seed and a `ScenarioConfig`.

Clients work under faults. Then the cluster heals, replicas must converge without reads, and the
final checks run.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from traceback import walk_tb
from typing import NamedTuple

from dynamo.config import ClusterConfig, Limits, NodeConfig, NodeLimits, TableConfig, Timing
from dynamo.coordination.state import CoordinatorState
from dynamo.messages.kv import OutcomeRequest, Put
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.records.idempotency import write_identity
from dynamo.storage.port import EngineOptions
from dynamo.testing.checkers.convergence import check_trees, list_corrupt_records, replicas_agree
from dynamo.testing.checkers.final import FinalChecks
from dynamo.testing.checkers.guarantees import check_durable, check_fenced, check_gone
from dynamo.testing.checkers.history import KeyHistory
from dynamo.testing.checkers.watermarks import WatermarkChecker
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.network import WAN_MS
from dynamo.testing.cluster.store import OPTIONS, Violation
from dynamo.testing.cluster.world import Trace, World
from dynamo.testing.faults.scheduler import GAP_MS, KINDS, FaultScheduler
from dynamo.testing.faults.schema import SchemaChanges, has_dropped_records
from dynamo.testing.runner.script import Script
from dynamo.testing.workloads import documents
from dynamo.testing.workloads.client import Client
from dynamo.testing.workloads.crossed import CROSSED_TABLES, CrossedClient
from dynamo.testing.workloads.document_ttl import DOCUMENT_TTL_TABLE, DocumentTtlClient
from dynamo.testing.workloads.documents import DocumentWorkload
from dynamo.testing.workloads.queries import QUERY_ITEMS, QueryClient
from dynamo.testing.workloads.replays import Replays
from dynamo.testing.workloads.touching_reads import TouchingReadClient
from dynamo.testing.workloads.ttl import TTL_TABLE, TtlClient, TtlWorkload
from dynamo.testing.workloads.watch import Watcher
from dynamo.testing.workloads.weak_touches import WEAK_TOUCH_TABLES, WeakTouchClient
from dynamo.testing.workloads.workload import DEFAULT_MIX, Mix, Workload

TIMING = Timing(
    request_timeout_ms=300,
    hedge_delay_ms_max=50,
    repair_delay_ms=20,
    exchange_interval_ms=1000,
    reconnect_delay_ms_min=10,
    reconnect_delay_ms_max=200,
    ping_interval_ms=100,
    idle_timeout_ms=400,
    probe_interval_ms=200,
    patience_ms_min=40,
    patience_ms_max=150,
    suspicion_ms=300,
    hold_ms_max=500,
    drain_timeout_ms=200,
)
TABLES = (
    TableConfig("cart", TableId(1), 3, 2, 2, "siblings", sloppy=False),
    TableConfig("session", TableId(2), 3, 2, 2, "lww", sloppy=False),
    TableConfig("basket", TableId(3), 3, 2, 2, "siblings", sloppy=True),
    TableConfig("visit", TableId(4), 3, 2, 2, "lww", sloppy=True),
)
QUORUMS = ((3, 2, 2), (3, 2, 2), (3, 1, 3), (3, 2, 3), (3, 3, 2), (2, 1, 2), (4, 3, 2), (5, 3, 3))
"""(N, R, W) with R + W > N, so reads see acknowledged writes, and W > 1, so a disk may be lost."""
LIMIT_MS = 120_000.0
STEP_MS = 50.0


class ScenarioConfig(NamedTuple):
    """The cluster, workloads and faults of a run."""

    operations: int = 2000
    clients: int = 12
    keys: int = 20
    nodes: int = 0
    """Initial members; 0 draws 3 to 5 from the seed."""
    tracks: int = 3
    """Number of concurrent fault sequences."""
    early_outcomes: float = 0.05
    """The fraction of writes whose outcome is requested while they are still in flight."""
    kinds: tuple[str, ...] = KINDS
    mix: Mix = DEFAULT_MIX
    gap_ms: float = GAP_MS
    tables: tuple[TableConfig, ...] = TABLES
    partitions: int = 32
    limits: Limits = Limits()
    node_limits: NodeLimits = NodeLimits()
    timing: Timing = TIMING
    options: EngineOptions = OPTIONS
    cold_disks: bool = False
    """Whether reads miss the page cache, so that requests are parked and overtaken."""
    deaths: int = 0
    """Nodes that die permanently and are replaced, one at a time; at most `spares`."""
    spares: int = 2
    """Nodes that start outside the ring."""
    ttl_clients: int = 0
    """Clients that each write and touch one expiring item."""
    expiries: int = 2
    """Expiries that each TTL client waits for."""
    touching_read_clients: int = 0
    """Like `ttl_clients`, with `GetAndTouch` and deletes."""
    weak_touch_clients: int = 0
    crossed_clients: int = 0
    """Clients that draw every option of each write, on `expiries` partition keys each."""
    document_ttl_clients: int = 0
    """Clients that each update one expiring CRDT document."""
    wrong_clock: bool = False
    """Whether one clock is minutes or years off while the TTL clients run. No other node may
    restart meanwhile: two nodes that start together cannot tell which of them is right."""
    script: Script | None = None
    """Faults and operations to replay instead of drawing them."""
    query_clients: int = 0
    """Clients that run range queries."""
    documents: int = 0
    """Clients that update CRDT counters and sets."""
    document_operations: int = 80
    """Operations per CRDT client."""
    watchers: int = 0
    """Change stream consumers on the first table."""
    schema_changes: int = 0
    """Admin commands that alter, create or drop tables."""
    duplicates: float = 0.0
    """The fraction of writes that clients send twice, without marking the copy as a retry."""
    strong_batches: float = 0.0
    """The fraction of a strong client's turns in which it changes several items in one request."""
    replays: bool = False
    """Whether writes reported as not applied are delivered again."""
    rest_ms: float = 0.0
    """The longest time for which clients leave a deleted strong item alone, so it is collected."""
    limit_ms: float = LIMIT_MS
    """Virtual time after which an unfinished run fails."""
    regions: tuple[str, ...] = ()
    """The nodes, then the spares, are dealt to these regions in turn: eu1, us1, eu2 and so on."""
    wan_ms: float = WAN_MS
    """The one-way delay between regions."""
    workers: int = 1
    """The workers of each node. Each is a machine, which can also fail alone."""
    zones: tuple[str, ...] = ("",)
    """The nodes of each region are dealt to these zones in turn."""
    clone_after_ms: float = 0.0
    """When `Scenario` clones disks, beside the tracks of faults; 0 for never."""


DEFAULT = ScenarioConfig()


class RunResult(NamedTuple):
    """The outcome and statistics of a run."""

    seed: int
    violation: str
    """Empty if the run passed."""
    operations: int
    faults: dict[str, int]
    overlapping_max: int
    outcomes: dict[str, int]
    events: int
    virtual_ms: float
    check: str = ""
    """The name of the function that raised."""
    crashed: bool = False
    """Whether the run ended with an unexpected exception rather than a failed check."""


class Scenario:
    """A run against eventually consistent tables."""

    def __init__(
        self, seed: int, config: ScenarioConfig = DEFAULT, trace: Trace | None = None
    ) -> None:
        self.seed, self.config = seed, config
        self.world = World(seed, trace)
        self.world.has_cold_disks = config.cold_disks
        rng = self.world.rng("shape")
        nodes = config.nodes or rng.choice((3, 3, 4, 5))
        cluster_config = build_cluster_config(config, nodes + config.spares)
        self.cluster = Cluster(self.world, cluster_config, self, config.options, config.spares)
        self.cluster.network.wan_ms = config.wan_ms
        self.counts: Counter[str] = Counter()
        self._watermarks = WatermarkChecker(self.cluster, self.counts)
        self.histories = [
            KeyHistory(
                table.id,
                table.conflict_rule,
                b"k%d" % (i // len(config.tables)),
                sloppy=table.sloppy,
            )
            for i in range(config.keys)
            for table in (config.tables[i % len(config.tables)],)
        ]
        self.query_histories = (
            _build_query_histories(config.tables[0]) if config.query_clients else []
        )
        documents = config.documents, config.document_operations, config.duplicates
        self.documents = DocumentWorkload(self.cluster, self.counts, *documents)
        histories = (*self.histories, *self.query_histories, *self.documents.histories)
        self._by_key = {(each.table, each.key, each.sort_key): each for each in histories}
        self.ttl_workload = TtlWorkload(
            self.cluster, _build_ttl_clients(self.cluster, config, self.counts), config.wrong_clock
        )
        self.clients = [
            Client(self.cluster, i + 1, self.counts, config.early_outcomes, config.duplicates)
            for i in range(config.clients)
        ]
        script = config.script
        self.workload = Workload(
            self.clients,
            self.histories,
            config.operations,
            config.mix,
            script=None if script is None else script.operations,
        )
        self.query_clients = [
            QueryClient(
                Client(self.cluster, config.clients + i + 1, self.counts),
                self.query_histories,
                lambda: self.workload.done,
            )
            for i in range(config.query_clients)
        ]
        first = [history for history in histories if history.table == config.tables[0].id]
        self.watchers = [
            Watcher(
                Client(self.cluster, config.clients + config.query_clients + i + 1, self.counts),
                first,
                lambda: self.workload.done,
            )
            for i in range(config.watchers)
        ]
        quorums = [each for each in QUORUMS if not config.deaths or min(each[1:]) > 1]
        self.schema_changes = SchemaChanges(
            self.cluster, config.schema_changes, config.tables, quorums
        )
        unwatched = config.tables[1:] if config.watchers else config.tables
        self.replays = Replays(self.cluster, unwatched, self.counts)
        self.faults = FaultScheduler(
            self.cluster, config.tracks, config.kinds, config.gap_ms, config.deaths
        )

    def script(self) -> Script:
        """Return the faults and operations started so far."""
        return Script(tuple(self.faults.begun), tuple(self.workload.planned))

    def run(self) -> RunResult:
        """Run to completion or to the first violation."""
        violation = check = ""
        crashed = False
        try:
            self._run()
        except Exception as error:
            crashed = not isinstance(error, AssertionError)
            kind = "" if isinstance(error, Violation) else f"{type(error).__name__}: "
            violation = f"at {self.world.now:.1f} ms: {kind}{error}"
            check = _find_raiser(error)
        return RunResult(
            seed=self.seed,
            violation=violation,
            operations=self.workload.begun,
            faults=dict(self.faults.counts),
            overlapping_max=self.faults.overlapping_max,
            outcomes=dict(self.counts),
            events=self.world.events,
            virtual_ms=self.world.now,
            check=check,
            crashed=crashed,
        )

    def check_reported_outcome(
        self, state: CoordinatorState, request: Put | OutcomeRequest, applied: bool
    ) -> None:
        """Check a write outcome against the disks at the moment a node reports it."""
        history = self._by_key.get((request.table, request.key, request.sort_key))
        if history is None:
            return  # the TTL, replay and schema workloads keep no history
        if applied:
            self._watermarks.note_acknowledged(state, request)
        identity = write_identity(request.operation)
        write = next(w for w in reversed(history.writes) if w.operation.endswith(identity))
        key, machines = self.item(history), self.cluster.machines
        node, table, partition = state.me, state.tables[request.table], partition_of_key(key)
        for ring in state.rings.counted:
            owners = ring.preference_list(partition, table.placement)
            if applied:
                copies = (
                    machine.disk.copies_since(key, owners, write.invoked_ms)
                    for machine in machines.values()
                )
                needed = table.w + table.extra
                check_durable(history, write.operation, copies, needed, f"{node}")
            else:
                fences = [
                    machines[owner].disk.records_since(key, write.invoked_ms) for owner in owners
                ]
                check_fenced(history, write.operation, fences, f"{node}")
                kept = [m.disk.kept(key, owners) for m in self.cluster.members()]
                check_gone(history, write.operation, kept, f"{node}")

    def _run(self) -> None:
        for machine in self.cluster.machines.values():
            machine.start()
        self._run_until(self.cluster.is_quiet, "the cluster never starts")
        if self.config.regions:
            self._watermarks.begin()
        script = self.config.script
        names = [client.name for client in (*self.clients, *self.documents.clients)]
        self.faults.begin(names, None if script is None else script.faults)
        if script is None and (delay_ms := self.config.clone_after_ms):
            self.world.at(delay_ms, self.faults.inject, 0, "cloned disk")
        self.workload.begin()
        for query_client in self.query_clients:
            query_client.begin()
        self.documents.begin()
        self.ttl_workload.begin()
        for watcher in self.watchers:
            watcher.begin()
        self.schema_changes.begin()
        if self.config.replays:
            self.replays.run()
        self._run_until(
            lambda: self.workload.done and self.documents.done, "the clients never finish"
        )
        self._run_until(
            lambda: all(each.done for each in self.query_clients), "queries never finish"
        )
        self._run_until(lambda: all(each.done for each in self.watchers), "a watcher never stops")
        # Their global tables may have no majority for as long as faults of regions go on.
        self._run_until(
            lambda: self.ttl_workload.done or self.world.now > self.config.limit_ms / 2,
            "the TTL clients never finish",
        )
        self.schema_changes.stop()
        self.replays.stop()
        self.faults.stop()
        if not self.ttl_workload.done:
            self._run_until(lambda: self.ttl_workload.done, "the TTL clients never finish")
        self._run_until(self.cluster.is_quiet, "the cluster never heals")
        self._run_until(self._probe_corruption, "a damaged value is never repaired")
        histories = [*self.histories, *self.query_histories, *self.documents.histories]
        items = [self.item(history) for history in histories]
        self._run_until(lambda: replicas_agree(self.cluster, items), "the owners never agree")
        written = [history for history in histories if history.writes]
        self._run_until(self.ttl_workload.all_deleted, "expired values are never deleted")
        self._run_until(self.ttl_workload.keeps_touched, "an acknowledged touch is lost")
        final_checks = FinalChecks(self.cluster, self.clients, written)
        final_checks.begin()
        self._run_until(lambda: final_checks.done, "the final requests never complete")
        self._run_until(self.cluster.is_quiet, "the cluster never becomes idle")
        if self.config.regions:  # reads repair one region only
            self._run_until(lambda: replicas_agree(self.cluster, items), "regions never agree")
        dropped = "a dropped table's records are never removed"
        self._run_until(lambda: not has_dropped_records(self.cluster), dropped)
        final_checks.check(self.item)
        expiring = {self.item(history): history for history in self.ttl_workload.histories}
        self._run_until(lambda: replicas_agree(self.cluster, expiring), "expiries never agree")
        final_checks.check_lifetimes(expiring)
        check_trees(self.cluster)
        for watcher in self.watchers:
            watcher.end()
        self._run_until(
            lambda: all(each.done for each in self.watchers), "a watcher never catches up"
        )
        for watcher in self.watchers:
            for history in written:
                item = self.item(history)
                watcher.check(history, item, final_checks.records(history, item))

    def _probe_corruption(self) -> bool:
        """Read every corrupt record to trigger its repair; return True once none is left.

        Runs are too short for the background sweep to find them.
        """
        left = list_corrupt_records(self.cluster)
        for node, key in left:
            self.clients[0].probe_replica(node, key)
        return not left

    def item(self, history: KeyHistory) -> ItemKey:
        """Return the item's storage key."""
        return self.cluster.item(TableId(history.table), history.key, history.sort_key)

    def _run_until(self, condition: Callable[[], bool], failure: str) -> None:
        while not condition():
            if self.world.now > self.config.limit_ms:
                raise Violation(failure)
            self.world.run_until(self.world.now + STEP_MS)


def _build_query_histories(table: TableConfig) -> list[KeyHistory]:
    """Return histories for the items of one partition key, in sort key order."""
    names = [b"%02d" % number for number in range(QUERY_ITEMS)]
    return [
        KeyHistory(table.id, table.conflict_rule, b"shelf", name, sloppy=table.sloppy)
        for name in names
    ]


def _find_raiser(error: Exception) -> str:
    *_, (frame, _) = walk_tb(error.__traceback__)
    return frame.f_code.co_name


def _build_ttl_clients(
    cluster: Cluster, config: ScenarioConfig, counts: Counter[str]
) -> list[TtlClient]:
    values = [TtlClient(i, cluster, counts, config.expiries) for i in range(config.ttl_clients)]
    values += [
        TouchingReadClient(i, cluster, counts, config.expiries)
        for i in range(config.touching_read_clients)
    ]
    crdts = [
        DocumentTtlClient(i, cluster, counts, config.expiries)
        for i in range(config.document_ttl_clients)
    ]
    weak = [
        WeakTouchClient(i, cluster, counts, config.expiries)
        for i in range(config.weak_touch_clients)
    ]
    crossed = [
        CrossedClient(i, cluster, counts, config.expiries) for i in range(config.crossed_clients)
    ]
    return [*values, *crdts, *weak, *crossed]


def _spread_table(table: TableConfig, regions: tuple[str, ...]) -> TableConfig:
    """Put a workload's table in every region. The checks of expiry need fresh reads."""
    if table.regions:
        return table
    if table in (TTL_TABLE, DOCUMENT_TTL_TABLE):
        return replace(table, regions=tuple((region, 2) for region in regions), quorum="global")
    return replace(table, regions=tuple((region, table.n) for region in regions))


def build_cluster_config(config: ScenarioConfig, nodes: int) -> ClusterConfig:
    """Build the cluster configuration for `nodes` machines, including spares."""
    regions = config.regions or ("",)
    members = tuple(
        NodeConfig(
            NodeId(f"{regions[i % len(regions)] or 'n'}{i // len(regions) + 1}"),
            7400 + i,
            address="127.0.0.1" if config.workers == 1 else f"10.0.0.{i + 1}",
            workers=config.workers,
            durability=config.options.durability,
            limits=config.node_limits,
            region=regions[i % len(regions)],
            zone=config.zones[i // len(regions) % len(config.zones)],
        )
        for i in range(nodes)
    )
    tables = config.tables if not config.documents else (*config.tables, *documents.TABLES)
    tables += ((TTL_TABLE,) if config.ttl_clients or config.touching_read_clients else ()) + (
        (DOCUMENT_TTL_TABLE,) if config.document_ttl_clients else ()
    )
    tables += WEAK_TOUCH_TABLES if config.weak_touch_clients else ()
    tables += CROSSED_TABLES if config.crossed_clients else ()
    if config.regions:
        tables = tuple(_spread_table(table, config.regions) for table in tables)
    return ClusterConfig(
        "simulated",
        "local",
        members,
        tables,
        config.partitions,
        limits=config.limits,
        timing=config.timing,
    )
