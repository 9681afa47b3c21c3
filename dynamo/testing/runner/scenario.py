"""One whole run from one seed: a cluster, clients, faults, healing, and the last questions.

    clients work under faults ─▶ all healed ─▶ owners agree by themselves ─▶ what became of the
      unknown? ─▶ every key read of all its owners ─▶ repaired ─▶ owners alike, the maximal set
      everywhere, records bounded

A run is decided by its seed and its `ScenarioConfig`; `dynamo.testing.runner.swarm` draws the latter from the seed
as well.
"""

from collections import Counter
from collections.abc import Callable
from traceback import walk_tb
from typing import NamedTuple

from dynamo.config import ClusterConfig, Limits, NodeConfig, NodeLimits, TableConfig, Timing
from dynamo.coordination.state import CoordinatorState
from dynamo.messages.kv import OutcomeRequest, Put
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.records.idempotency import write_identity
from dynamo.storage.port import EngineOptions
from dynamo.testing.checkers.convergence import agree, check_trees, damaged
from dynamo.testing.checkers.final import FinalChecks
from dynamo.testing.checkers.guarantees import check_durable, check_fenced, check_gone
from dynamo.testing.checkers.history import KeyHistory
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import OPTIONS, Violation
from dynamo.testing.cluster.world import Trace, World
from dynamo.testing.faults.scheduler import GAP_MS, KINDS, Faults
from dynamo.testing.faults.schema import TableOrders, holds_dropped
from dynamo.testing.runner.script import Script
from dynamo.testing.workloads import documents
from dynamo.testing.workloads.client import Client
from dynamo.testing.workloads.document_ttl import LIFE_PAGE, PageKeeper
from dynamo.testing.workloads.documents import Documents
from dynamo.testing.workloads.queries import SHELF_ITEMS, Browser
from dynamo.testing.workloads.replays import Replays
from dynamo.testing.workloads.ttl import LIFE, Keeper, Lives
from dynamo.testing.workloads.watch import Watcher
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
"""N, R, W with R + W > N, so that reads see every acknowledged write; W > 1, so that a disk may be
lost."""
LIMIT_MS = 120_000.0
"""No run takes longer in virtual time; else something never ends."""
STEP_MS = 50.0


class ScenarioConfig(NamedTuple):
    """The size of a run."""

    operations: int = 2000
    clients: int = 12
    keys: int = 20
    nodes: int = 0
    """0: 3 to 5, from the seed."""
    tracks: int = 3
    hasty: float = 0.05
    """How often a client asks what became of a write that is still on its way."""
    kinds: tuple[str, ...] = KINDS
    mix: Mix = DEFAULT_MIX
    gap_ms: float = GAP_MS
    tables: tuple[TableConfig, ...] = TABLES
    partitions: int = 32
    limits: Limits = Limits()
    node_limits: NodeLimits = NodeLimits()
    timing: Timing = TIMING
    options: EngineOptions = OPTIONS
    deaths: int = 0
    """So many nodes die for good, one after the other, and are replaced; at most `spares`."""
    spares: int = 2
    """Nodes that are no members at first."""
    lives: int = 0
    """Items whose values end and are touched, each in the hands of one client more."""
    ends: int = 2
    """So many values of each, one after the other."""
    pages: int = 0
    """The same of documents (dynamo.testing.workloads.document_ttl)."""
    script: Script | None = None
    """What is done and befalls, instead of what the seed would draw."""
    browsers: int = 0
    """Clients who read items in order (dynamo.testing.workloads.queries)."""
    documents: int = 0
    """So many clients more, which count and collect in documents (dynamo.testing.workloads.documents)."""
    document_operations: int = 80
    """Of each of them."""
    watchers: int = 0
    """Clients who follow the changes of the first table (dynamo.testing.workloads.watch)."""
    table_orders: int = 0
    """Orders of an operator who alters, creates and drops tables (dynamo.testing.faults.schema)."""
    duplicates: float = 0.0
    """The fraction of writes that clients send twice, without marking the copy as a retry."""
    replays: bool = False
    """Whether writes reported as not applied are delivered again (dynamo.testing.workloads.replays)."""
    limit_ms: float = LIMIT_MS
    """Virtual time after which a cluster that has not healed never will."""


DEFAULT = ScenarioConfig()


class Result(NamedTuple):
    """What a run was like."""

    seed: int
    violation: str
    """Empty when every promise held."""
    operations: int
    faults: dict[str, int]
    overlapping_max: int
    outcomes: dict[str, int]
    events: int
    virtual_ms: float
    check: str = ""
    """Which function found the violation."""


class Scenario:
    """A seed's run."""

    def __init__(
        self, seed: int, shape: ScenarioConfig = DEFAULT, trace: Trace | None = None
    ) -> None:
        self.seed, self.shape = seed, shape
        self.world = World(seed, trace)
        rng = self.world.rng("shape")
        nodes = shape.nodes or rng.choice((3, 3, 4, 5))
        config = config_of(shape, nodes + shape.spares)
        self.cluster = Cluster(self.world, config, self, shape.options, shape.spares)
        self.counts: Counter[str] = Counter()
        self.histories = [
            KeyHistory(
                table.id,
                table.conflict_rule,
                b"k%d" % (i // len(shape.tables)),
                sloppy=table.sloppy,
            )
            for i in range(shape.keys)
            for table in (shape.tables[i % len(shape.tables)],)
        ]
        self.shelf = _shelf(shape.tables[0]) if shape.browsers else []
        documents = shape.documents, shape.document_operations, shape.duplicates
        self.documents = Documents(self.cluster, self.counts, *documents)
        everything = (*self.histories, *self.shelf, *self.documents.histories)
        self._by_key = {(each.table, each.key, each.sort_key): each for each in everything}
        self.lives = Lives(self.cluster, _keepers(self.cluster, shape, self.counts))
        self.clients = [
            Client(self.cluster, i + 1, self.counts, shape.hasty, shape.duplicates)
            for i in range(shape.clients)
        ]
        script = shape.script
        self.workload = Workload(
            self.clients,
            self.histories,
            shape.operations,
            shape.mix,
            script=None if script is None else script.operations,
        )
        self.browsers = [
            Browser(
                Client(self.cluster, shape.clients + i + 1, self.counts),
                self.shelf,
                lambda: self.workload.done,
            )
            for i in range(shape.browsers)
        ]
        first = [history for history in everything if history.table == shape.tables[0].id]
        self.watchers = [
            Watcher(
                Client(self.cluster, shape.clients + shape.browsers + i + 1, self.counts),
                first,
                lambda: self.workload.done,
            )
            for i in range(shape.watchers)
        ]
        quorums = [each for each in QUORUMS if not shape.deaths or min(each[1:]) > 1]
        self.orders = TableOrders(self.cluster, shape.table_orders, shape.tables, quorums)
        unwatched = shape.tables[1:] if shape.watchers else shape.tables
        self.replays = Replays(self.cluster, unwatched, self.counts)
        self.faults = Faults(self.cluster, shape.tracks, shape.kinds, shape.gap_ms, shape.deaths)

    def script(self) -> Script:
        """All that was begun so far, written down."""
        return Script(tuple(self.faults.begun), tuple(self.workload.planned))

    def run(self) -> Result:
        """Everything, from the first start to the last check."""
        violation = check = ""
        try:
            self._run()
        except Exception as error:  # whatever a node raises ends it, which no fault asked for
            kind = "" if isinstance(error, Violation) else f"{type(error).__name__}: "
            violation = f"at {self.world.now:.1f} ms: {kind}{error}"
            check = _raiser(error)
        return Result(
            self.seed,
            violation,
            self.workload.begun,
            dict(self.faults.counts),
            self.faults.overlapping_max,
            dict(self.counts),
            self.world.events,
            self.world.now,
            check,
        )

    def told(self, scope: CoordinatorState, asked: Put | OutcomeRequest, applied: bool) -> None:
        """A node says what became of a write: are there as many disks that would remember?"""
        history = self._by_key.get((asked.table, asked.key, asked.sort_key))
        if history is None:
            return  # a life, or the operator's, in a table that no client uses
        identity = write_identity(asked.operation)
        write = next(w for w in reversed(history.writes) if w.operation.endswith(identity))
        key, machines = self.item(history), self.cluster.machines
        node, table, partition = scope.me, scope.tables[asked.table], partition_of_key(key)
        for ring in scope.rings.both:
            owners = ring.preference_list(partition, table.n)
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
        self._until(self.cluster.is_quiet, "the cluster never starts")
        script = self.shape.script
        names = [client.name for client in (*self.clients, *self.documents.clients)]
        self.faults.begin(names, None if script is None else script.faults)
        self.workload.begin()
        for browser in self.browsers:
            browser.begin()
        self.documents.begin()
        self.lives.begin()
        for watcher in self.watchers:
            watcher.begin()
        self.orders.begin()
        if self.shape.replays:
            self.replays.run()
        self._until(lambda: self.workload.done and self.documents.done, "the clients never finish")
        self._until(lambda: all(each.done for each in self.browsers), "a browser never finishes")
        self._until(lambda: all(each.done for each in self.watchers), "a watcher never rests")
        self._until(lambda: self.lives.done, "some lives never end")
        self.orders.stop()
        self.replays.stop()
        self.faults.stop()
        self._until(self.cluster.is_quiet, "the cluster never heals")
        self._until(self._mended, "a damaged value is never repaired")
        histories = [*self.histories, *self.shelf, *self.documents.histories]
        items = [self.item(history) for history in histories]
        self._until(lambda: agree(self.cluster, items), "the owners never agree")
        written = [history for history in histories if history.writes]
        self._until(self.lives.are_over, "what has ended is never deleted")
        finale = FinalChecks(self.cluster, self.clients, written)
        finale.begin()
        self._until(lambda: finale.done, "the last questions are never answered")
        self._until(self.cluster.is_quiet, "the cluster never rests")
        dropped = "something of a dropped table is never removed"
        self._until(lambda: not holds_dropped(self.cluster), dropped)
        finale.check(self.item)
        check_trees(self.cluster)
        for watcher in self.watchers:
            watcher.end()
        self._until(lambda: all(each.done for each in self.watchers), "changes never end")
        for watcher in self.watchers:
            for history in written:
                item = self.item(history)
                watcher.check(history, item, finale.records(history, item))

    def _mended(self) -> bool:
        """Whether no damaged value is left. A sweep comes round too late: a client looks, again and
        again, for it may find its connection broken."""
        left = damaged(self.cluster)
        for node, key in left:
            self.clients[0].look_at(node, key)
        return not left

    def item(self, history: KeyHistory) -> ItemKey:
        """Under which key nodes hold an item."""
        return self.cluster.item(TableId(history.table), history.key, history.sort_key)

    def _until(self, happened: Callable[[], bool], else_: str) -> None:
        while not happened():
            if self.world.now > self.shape.limit_ms:
                raise Violation(else_)
            self.world.run_until(self.world.now + STEP_MS)


def _shelf(table: TableConfig) -> list[KeyHistory]:
    """Items of one partition key, in their order."""
    names = [b"%02d" % number for number in range(SHELF_ITEMS)]
    return [
        KeyHistory(table.id, table.conflict_rule, b"shelf", name, sloppy=table.sloppy)
        for name in names
    ]


def _raiser(error: Exception) -> str:
    """The function that raised."""
    *_, (frame, _) = walk_tb(error.__traceback__)
    return frame.f_code.co_name


def _keepers(cluster: Cluster, shape: ScenarioConfig, counts: "Counter[str]") -> list[Keeper]:
    """Who has an item each that ends."""
    made = cluster, counts, shape.ends
    pages = [PageKeeper(number, *made) for number in range(shape.pages)]
    return [*[Keeper(number, *made) for number in range(shape.lives)], *pages]


def config_of(shape: ScenarioConfig, nodes: int) -> ClusterConfig:
    """That of a run with so many machines."""
    members = tuple(
        NodeConfig(
            NodeId(f"n{i + 1}"),
            7400 + i,
            durability=shape.options.durability,
            limits=shape.node_limits,
        )
        for i in range(nodes)
    )
    tables = shape.tables if not shape.documents else (*shape.tables, *documents.TABLES)
    tables += ((LIFE,) if shape.lives else ()) + ((LIFE_PAGE,) if shape.pages else ())
    return ClusterConfig(
        "simulated",
        "local",
        members,
        tables,
        shape.partitions,
        limits=shape.limits,
        timing=shape.timing,
    )
