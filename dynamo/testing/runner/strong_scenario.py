"""One simulated run against a strong table (P7).

Clients and watchers work under faults. After healing, the owners' stores must agree without any
read (P3). Then every member reads every item. Each item's history must be linearizable, and the
watchers must have received every version. With `rest_ms`, all items are finally deleted, must be
collected, and are written again.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.messages.kv import OutcomeRequest, Put
from dynamo.model.keys import item_key
from dynamo.model.types import NodeId, TableId
from dynamo.ring.hashing import partition_of, token_of
from dynamo.testing.checkers.convergence import list_corrupt_records
from dynamo.testing.checkers.linearizability import is_linearizable
from dynamo.testing.checkers.register_model import INITIAL_STATE, step, step_with_collection
from dynamo.testing.checkers.registers import (
    collects_tombstones,
    has_deleted_registers,
    registers_agree,
)
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import Trace, World
from dynamo.testing.faults.disk import LOSES_DISKS
from dynamo.testing.faults.scheduler import FaultScheduler
from dynamo.testing.runner.scenario import STEP_MS, ScenarioConfig, build_cluster_config
from dynamo.testing.runner.swarm import draw_config
from dynamo.testing.workloads.strong.items import ItemHistory, StrongClient
from dynamo.testing.workloads.strong.watch import StrongWatcher

CLIENTS, WATCHERS, KEYS = 8, 2, 2
LEDGER = TableId(1)
TABLES = (TableConfig("ledger", LEDGER, 3, conflict_rule="strong"),)
CLOCK_OFFSET_MS_MAX, CLOCK_RATE = 1000.0, 40.0
"""Wall clocks run fast so that values expire during a run; the minimum TTL is one second."""
READS_MAX, RETRY_MS = 20, 100.0


class StrongResult(NamedTuple):
    """The outcome and statistics of a run."""

    seed: int
    violation: str
    """Empty if the run passed."""
    calls: int
    faults: dict[str, int]
    outcomes: dict[str, int]
    crashed: bool = False
    """Whether the run ended with an unexpected exception rather than a failed check."""


def draw_strong_config(seed: int) -> ScenarioConfig:
    """Draw a configuration with one strong table and `fsync` durability."""
    config = draw_config(seed, ScenarioConfig(tables=TABLES, keys=KEYS))
    options = config.options._replace(durability="fsync")
    batches = Random(f"{seed} strong batches").choice((0.0, 0.3))
    return config._replace(options=options, watchers=WATCHERS, strong_batches=batches)


def draw_collection_config(seed: int) -> ScenarioConfig:
    """Draw a configuration in which deleted items are collected while faults continue."""
    config = draw_strong_config(seed)
    timing = replace(config.timing, exchange_interval_ms=40, tombstone_age_ms=300)
    return config._replace(
        timing=timing, rest_ms=600.0, partitions=32, kinds=(*config.kinds, "echo")
    )


def draw_resize_config(seed: int) -> ScenarioConfig:
    """Draw a configuration in which N keeps changing, in half of the seeds down to one replica."""
    config = draw_collection_config(seed) if seed % 4 < 2 else draw_strong_config(seed)
    kinds, resize = config.kinds, "resize"
    if seed % 2:
        kinds, resize = tuple(kind for kind in kinds if kind not in LOSES_DISKS), "resize to few"
    resizes = (resize,) * max(2, len(kinds) // 3)
    return config._replace(nodes=5, kinds=(*kinds, *resizes, "new table"))


class StrongScenario:
    def __init__(
        self, seed: int, config: ScenarioConfig | None = None, trace: Trace | None = None
    ) -> None:
        self.seed = seed
        self._config = config = config or draw_strong_config(seed)
        self._world = World(seed, trace)
        nodes = config.nodes or 3
        cluster_config = build_cluster_config(config, nodes + config.spares)
        self._world.has_cold_disks = config.cold_disks
        self._cluster = Cluster(self._world, cluster_config, self, config.options, config.spares)
        self._cluster.network.wan_ms = config.wan_ms
        self.histories = [
            ItemHistory(LEDGER, b"k%d" % number, config.rest_ms) for number in range(config.keys)
        ]
        self._counts: Counter[str] = Counter()
        self._clients = [
            StrongClient(
                self._cluster,
                number,
                self.histories,
                self._counts,
                config.duplicates,
                config.strong_batches,
            )
            for number in range(CLIENTS)
        ]
        self._watchers = [
            StrongWatcher(self._cluster, number, self.histories, self._counts)
            for number in range(config.watchers)
        ]
        self._faults = FaultScheduler(self._cluster, config.tracks, config.kinds, config.gap_ms)

    def check_reported_outcome(
        self, state: CoordinatorState, request: Put | OutcomeRequest, applied: bool
    ) -> None:
        raise Violation(f"{state.me} responded to {request}, which no client sent")

    def run(self) -> StrongResult:
        """Run to completion or to the first violation."""
        violation, crashed = "", False
        try:
            self._run()
        except Exception as error:
            crashed = not isinstance(error, AssertionError)
            violation = f"at {self._world.now:.1f} ms: {type(error).__name__}: {error}"
        calls = sum(len(history.calls) for history in self.histories)
        faults, outcomes = dict(self._faults.counts), dict(self._counts)
        return StrongResult(self.seed, violation, calls, faults, outcomes, crashed)

    def _run(self) -> None:
        rng = self._world.rng("strong clocks")
        for machine in self._cluster.machines.values():
            machine.clock.offset_ms = rng.uniform(-CLOCK_OFFSET_MS_MAX, CLOCK_OFFSET_MS_MAX)
            machine.clock.rate = CLOCK_RATE
            machine.start()
        self._run_until(self._cluster.is_quiet, "the cluster never starts")
        self._faults.begin([client.name for client in self._clients])
        for client in self._clients:
            client.work()
        for watcher in self._watchers:
            watcher.begin()
        # Faults can deny a quorum nearly all the time, so progress is due only after they end.
        while not self._are_clients_done() and self._world.now < self._config.limit_ms / 2:
            self._world.run_until(self._world.now + STEP_MS)
        self._faults.stop()
        self._run_until(self._are_clients_done, "the clients never finish")
        self._counts["resized"] = len(self._cluster.topology.schema.resized)
        self._run_until(self._cluster.is_quiet, "the cluster never heals")
        self._run_until(self._has_converged, "the owners' registers never converge")
        self._read_all()
        if self._config.rest_ms:
            self._collect_all()
        model = step_with_collection if collects_tombstones(self._cluster) else step
        for history in self.histories:
            if not is_linearizable([*history.calls, *history.expiries], INITIAL_STATE, model):
                raise Violation(f"the history of {history.key!r} is not linearizable")
        for watcher in self._watchers:
            watcher.end()
        self._run_until(
            lambda: all(each.done for each in self._watchers), "a watcher never catches up"
        )
        for watcher in self._watchers:
            watcher.check()

    def _are_clients_done(self) -> bool:
        return all(each.done for each in self._clients)

    def _has_converged(self) -> bool:
        partitions = self._cluster.topology.ring.partitions
        items = [
            item_key(partition_of(token_of(LEDGER, each.key), partitions), LEDGER, each.key, b"")
            for each in self.histories
        ]
        return not list_corrupt_records(self._cluster) and registers_agree(self._cluster, items)

    def _collect_all(self) -> None:
        self._counts["collected under faults"] = sum(
            len(machine.disk.removed) for machine in self._cluster.machines.values()
        )
        self._write_all(None)
        self._run_until(
            lambda: not has_deleted_registers(self._cluster), "deleted items are never collected"
        )
        self._write_all(b"again")

    def _write_all(self, payload: bytes | None) -> None:
        for history in self.histories:
            self._clients[0].write(history, payload)
        self._run_until(
            lambda: not any(each.in_flight for each in self.histories), "a final write never ends"
        )

    def _read_all(self) -> None:
        """Read every item through every member."""
        waiting = len(self.histories) * len(self._cluster.topology.members)

        def read(history: ItemHistory, node: NodeId, left: int) -> None:
            def on_response(is_done: bool) -> None:
                nonlocal waiting
                if is_done:
                    waiting -= 1
                elif left:
                    self._world.at(RETRY_MS, read, history, node, left - 1)
                else:
                    raise Violation(f"{node} cannot read {history.key!r} after healing")

            self._clients[0].read(history, on_response, node)

        for node in self._cluster.topology.members:
            for history in self.histories:
                read(history, node, READS_MAX)
        self._run_until(lambda: not waiting, "the final reads never complete")

    def _run_until(self, condition: Callable[[], bool], failure: str) -> None:
        while not condition():
            if self._world.now > self._config.limit_ms:
                raise Violation(failure)
            self._world.run_until(self._world.now + STEP_MS)
