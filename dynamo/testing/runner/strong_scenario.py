"""P7 in one run from one seed: clients of strong items under faults, and a verdict on each item.

clients work under faults ─▶ all healed ─▶ every member reads every item ─▶ linearizable?
followers are told meanwhile ──────────────────────────────────────────────▶ all of its versions?
"""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.messages.kv import OutcomeRequest, Put
from dynamo.model.types import NodeId, TableId
from dynamo.testing.checkers.convergence import damaged
from dynamo.testing.checkers.linearizability import is_linearizable
from dynamo.testing.checkers.register_model import NEVER_CHANGED, step
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import Trace, World
from dynamo.testing.faults.scheduler import Faults
from dynamo.testing.runner.scenario import STEP_MS, ScenarioConfig, config_of
from dynamo.testing.runner.swarm import drawn
from dynamo.testing.workloads.strong import ItemHistory, StrongClient
from dynamo.testing.workloads.strong_watch import StrongWatcher

CLIENTS, WATCHERS, KEYS = 8, 2, 2
LEDGER = TableId(1)
TABLES = (TableConfig("ledger", LEDGER, 3, conflict_rule="strong"),)
CLOCKS_MS, CLOCKS_RATE = 1000.0, 40.0
"""Nodes' clocks are wrong by so much at most, and run so much faster than all else, that values end
while clients are at work: they cannot live for less than a second."""
READS_MAX, RETRY_MS = 20, 100.0


class StrongResult(NamedTuple):
    """What a run was like."""

    seed: int
    violation: str
    """Empty when all items were linearizable."""
    calls: int
    faults: dict[str, int]
    outcomes: dict[str, int]


def strong_shape(seed: int) -> ScenarioConfig:
    """A cluster as any seed has it, with strong tables and disks that sync."""
    shape = drawn(seed, ScenarioConfig(tables=TABLES, keys=KEYS))
    options = shape.options._replace(durability="fsync")
    return shape._replace(options=options, watchers=WATCHERS)


class StrongScenario:
    """A seed's run."""

    def __init__(
        self, seed: int, shape: ScenarioConfig | None = None, trace: Trace | None = None
    ) -> None:
        self.seed = seed
        self._shape = shape = shape or strong_shape(seed)
        self._world = World(seed, trace)
        nodes = shape.nodes or 3
        config = config_of(shape, nodes + shape.spares)
        self._cluster = Cluster(self._world, config, self, shape.options, shape.spares)
        self.histories = [ItemHistory(LEDGER, b"k%d" % number) for number in range(shape.keys)]
        self._counts: Counter[str] = Counter()
        self._clients = [
            StrongClient(self._cluster, number, self.histories, self._counts, shape.duplicates)
            for number in range(CLIENTS)
        ]
        self._watchers = [
            StrongWatcher(self._cluster, number, self.histories, self._counts)
            for number in range(shape.watchers)
        ]
        self._faults = Faults(self._cluster, shape.tracks, shape.kinds, shape.gap_ms)

    def told(self, scope: CoordinatorState, asked: Put | OutcomeRequest, applied: bool) -> None:
        """Nobody writes records here."""
        raise Violation(f"{scope.me} answers {asked}, which nobody asked")

    def run(self) -> StrongResult:
        """Everything, from the first start to the verdicts."""
        violation = ""
        try:
            self._run()
        except Exception as error:  # whatever a node raises ends it, which no fault asked for
            violation = f"at {self._world.now:.1f} ms: {type(error).__name__}: {error}"
        calls = sum(len(history.calls) for history in self.histories)
        faults, outcomes = dict(self._faults.counts), dict(self._counts)
        return StrongResult(self.seed, violation, calls, faults, outcomes)

    def _run(self) -> None:
        rng = self._world.rng("strong clocks")
        for machine in self._cluster.machines.values():
            machine.clock.offset_ms = rng.uniform(-CLOCKS_MS, CLOCKS_MS)
            machine.clock.rate = CLOCKS_RATE
            machine.start()
        self._until(self._cluster.is_quiet, "the cluster never starts")
        self._faults.begin([client.name for client in self._clients])
        for client in self._clients:
            client.work()
        for watcher in self._watchers:
            watcher.begin()
        self._until(lambda: all(each.done for each in self._clients), "the clients never finish")
        self._faults.stop()
        self._until(self._cluster.is_quiet, "the cluster never heals")
        while damaged(self._cluster):
            self._read_all()
        self._read_all()
        for history in self.histories:
            if not is_linearizable([*history.calls, *history.endings], NEVER_CHANGED, step):
                raise Violation(f"the history of {history.key!r} is not linearizable")
        for watcher in self._watchers:
            watcher.end()
        self._until(lambda: all(each.done for each in self._watchers), "changes never end")
        for watcher in self._watchers:
            watcher.check()

    def _read_all(self) -> None:
        """Every member tells every item."""
        waiting = len(self.histories) * len(self._cluster.topology.members)

        def ask(history: ItemHistory, node: NodeId, left: int) -> None:
            def answered(is_done: bool) -> None:
                nonlocal waiting
                if is_done:
                    waiting -= 1
                elif left:
                    self._world.at(RETRY_MS, ask, history, node, left - 1)
                else:
                    raise Violation(f"a healed cluster does not tell {history.key!r} at {node}")

            self._clients[0].read(history, answered, node)

        for node in self._cluster.topology.members:
            for history in self.histories:
                ask(history, node, READS_MAX)
        self._until(lambda: not waiting, "the last reads are never answered")

    def _until(self, happened: Callable[[], bool], else_: str) -> None:
        while not happened():
            if self._world.now > self._shape.limit_ms:
                raise Violation(else_)
            self._world.run_until(self._world.now + STEP_MS)
