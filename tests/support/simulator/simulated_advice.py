"""Asks `tune` about a simulated cluster, and measures settings there without the tuning code."""

import asyncio
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import replace
from itertools import count, permutations
from math import comb
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple

import msgspec
import pytest

from dynamo.config import ClusterConfig, TableConfig
from dynamo.metrics import TRANSIT_BOUNDS_MS, Histogram
from dynamo.testing.cluster.network import Route
from dynamo.testing.runner.scenario import build_cluster_config
from dynamo.toolkit.health.reports import Diagnostics, HostFacts
from dynamo_bench.tuning.live import candidates, cluster, trial
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.live.recommendation import Recommendation, recommend
from dynamo_bench.tuning.requirements import Requirements
from dynamo_client import Database, DynamoError, connect
from simulator import simulated_loop
from simulator.simulated_loop import CLIENT, Simulation
from simulator.stale_reads import build_simulation, cut_off, wait_until_current

SIGNIFICANCE = 1e-4
"""A count breaks a limit if a share at the limit would reach it less often than this."""
READS_MIN = 150
"""In each phase. So many reads find a share of 15 % against a limit of 2 % in 99 % of the runs."""
DETECTION_MS = 1000
"""The advice excludes the first second of a partition."""


class Topology(NamedTuple):
    zones: str
    """One letter for each node."""
    distances_ms: dict[str, float]
    """By zone, the delay of entering or leaving it. The client is in the first."""

    def get_zone(self, name: str) -> str:
        return self.zones[0 if name == CLIENT else int(name[1:]) - 1]

    def list_losses(self, count: int, unit: str) -> list[list[str]]:
        """Return sets of `count` nodes or zones. Each node or zone comes first in one."""
        names = [f"n{at + 1}" for at in range(len(self.zones))]
        domains = defaultdict(list)
        for name in names:
            domains[self.get_zone(name) if unit == "zone" else name].append(name)
        ring = 2 * list(domains.values())
        return [[n for each in ring[at : at + count] for n in each] for at in range(len(domains))]

    def build(self, table: TableConfig, seed: int = 1) -> Simulation:
        def build_config(*arguments: Any) -> ClusterConfig:
            config = build_cluster_config(*arguments)
            nodes = [replace(at, zone=self.get_zone(at.name), host=at.name) for at in config.nodes]
            return replace(config, nodes=tuple(nodes))

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(simulated_loop, "build_cluster_config", build_config)
            simulation = build_simulation(table, nodes=len(self.zones), seed=seed)
        for pair in permutations([CLIENT, *simulation.cluster.machines], 2):
            if len(zones := set(map(self.get_zone, pair))) > 1:
                delay_ms = sum(self.distances_ms.get(zone, 0.0) for zone in zones)
                simulation.cluster.network.route(*pair).wan_ms = delay_ms
        return simulation


def ask_tune(topology: Topology, table: TableConfig, question: Question) -> Recommendation:
    async def scenario(simulation: Simulation, _: Database) -> Recommendation:
        clock = SimpleNamespace(monotonic=lambda: simulation.world.now / 1000)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(cluster, "time", clock)
            patch.setattr(trial, "time", clock)
            patch.setattr(cluster, "PROBES", 60)
            patch.setattr(candidates, "TRIALS", 4000)
            async with connect(simulation.cluster.config.nodes[0].seed) as db:
                for first in range(0, 80, 4):  # the model needs the times of some writes
                    put = db.table(table.name).put
                    await asyncio.gather(*(put(f"k{first + at}", 1) for at in range(4)))
                for name in simulation.cluster.machines:
                    _serve_delays(simulation, name)
                return await recommend(db, question)

    return topology.build(table).run(scenario)


def _serve_delays(simulation: Simulation, name: str) -> None:
    """Report the delays that the runtime of a real node measures."""
    network, machines = simulation.cluster.network, simulation.cluster.machines
    process = machines[name].process
    histograms = {"": process.kernel.state.metrics.replica_put_ok}
    for peer in sorted(machines.keys() - {name}):
        route = Route(Random(peer), network.route(peer, name).wan_ms)
        histograms[peer] = Histogram(TRANSIT_BOUNDS_MS)
        for _ in range(200):
            histograms[peer].observe(network.latency_ms(route))
    delays = {peer: tuple(each.cumulative()) for peer, each in histograms.items()}
    report = msgspec.to_builtins(Diagnostics(HostFacts(), delays=delays))
    process.core.diagnostics.describe = lambda _: report


def exceeds(found: int, total: int, share: float) -> bool:
    """Return whether `found` of `total` is significantly above `share`, by the binomial test."""
    below = sum(comb(total, at) * share**at * (1 - share) ** (total - at) for at in range(found))
    return 1 - below < SIGNIFICANCE


class Measurement:
    """What a client saw while healthy, during each loss and after it."""

    def __init__(self, topology: Topology, requirements: Requirements) -> None:
        self._topology, self._requirements = topology, requirements
        self._age_ms = requirements.stale.after_ms if requirements.stale else 0.0
        self._numbers, self._written = count(), list[str]()
        self.reads, self.stale, self.failed = Counter[str](), Counter[str](), Counter[str]()
        self.taken_ms: dict[str, list[float]] = {"read": [], "write": []}
        self.lost = 0

    def list_unmet(self) -> list[str]:
        asked = self._requirements
        unmet = [f"{failed} requests failed {phase}" for phase, failed in self.failed.items()]
        unmet += [f"{self.lost} writes were lost"] if self.lost else []
        for phase, reads in self.reads.items() if asked.stale else ():
            assert reads >= READS_MIN or self.failed, f"only {reads} reads {phase}"
            if exceeds(self.stale[phase], reads, asked.stale.share):
                unmet.append(f"{self.stale[phase]} of {reads} reads were stale {phase}")
        for name, limit_ms in ("read", asked.read_p99_ms), ("write", asked.write_p99_ms):
            slow = [each for each in self.taken_ms[name] if limit_ms and each > limit_ms]
            if exceeds(len(slow), len(self.taken_ms[name]), 0.01):
                unmet.append(f"{len(slow)} {name}s were slow")
        return unmet

    def weigh_latency_ms(self, read_share: float) -> float:
        """Use the p95, because the p99 of so few requests is noisy."""
        reads, writes = (sorted(each)[len(each) * 95 // 100] for each in self.taken_ms.values())
        return read_share * reads + (1 - read_share) * writes

    def run(
        self, table: TableConfig, settings: TableConfig | None = None, seed: int = 1
    ) -> Measurement:
        """Measure `table`, after altering it to `settings`."""

        async def scenario(simulation: Simulation, _: Database) -> None:
            async with connect(simulation.cluster.config.nodes[0].seed, timeout_ms=3000) as db:
                if settings not in (None, table):
                    changes = {name: getattr(settings, name) for name in ("n", "r", "w", "sloppy")}
                    await db.alter_table(table.name, **changes)
                    get_table = simulation.cluster.table
                    await simulation.until(lambda: not get_table(table.id).is_settling)
                    await simulation.until(simulation.cluster.is_quiet)
                self._simulation, self._db, self._name = simulation, db, table.name
                await wait_until_current(simulation)
                await self._probe("", 20, 500)  # the client learns which nodes are near
                await self._probe("while healthy", READS_MIN, 1500)
                losses = self._topology.list_losses(*self._requirements.tolerance)
                for nodes in losses:
                    await self._restart(nodes, -(-READS_MIN // len(losses)))
                if len(losses[0]) == 1:
                    await self._isolate(losses[0][0])
                await self._destroy(losses[0], table)

        self._topology.build(table, seed).run(scenario)
        return self

    async def _restart(self, nodes: list[str], probes: int) -> None:
        cluster = self._simulation.cluster
        for node in nodes:
            cluster.machines[node].kill()
        await self._probe("during a loss", probes, 700)
        for node in nodes:
            cluster.machines[node].start()
        await self._simulation.until(lambda: all(map(cluster.accepting, nodes)))
        await self._read_again("after a loss", self._written[-probes:], probes)
        await wait_until_current(self._simulation)

    async def _isolate(self, node: str) -> None:
        """The client still reaches the node, which misses the writes."""
        others = sorted(self._simulation.cluster.machines.keys() - {node})
        async with cut_off(self._simulation, node, *others):
            await self._simulation.passing(DETECTION_MS)
            await self._probe("", 30, 500)
            await self._read_again("during a partition", self._written[-30:], READS_MIN)
        await self._read_again("after a partition", self._written[-30:], READS_MIN)
        await wait_until_current(self._simulation)

    async def _destroy(self, nodes: list[str], table: TableConfig) -> None:
        """Lose the disks amid writes, and look for each acknowledged one on the others."""
        cluster = self._simulation.cluster
        writes = [asyncio.create_task(self._write("")) for _ in range(20)]
        await asyncio.wait(writes, return_when=asyncio.FIRST_COMPLETED)
        for node in nodes:
            cluster.machines[node].die()
        await asyncio.gather(*writes)
        left = [machine for machine in cluster.machines.values() if not machine.is_dead]
        for item in (cluster.item(table.id, key.encode()) for key in self._written):
            self.lost += not any(
                each.process.kernel.state.store.get(item) or item in each.disk.hinted
                for each in left
            )

    async def _probe(self, phase: str, probes: int, over_ms: float) -> None:
        """Write new items, and read each after the age of the staleness limit."""

        async def probe() -> None:
            if key := await self._write(phase):
                if self._age_ms:
                    await self._simulation.passing(self._age_ms)
                await self._read(phase, self._db, key)

        async with asyncio.TaskGroup() as tasks:
            for _ in range(probes):
                tasks.create_task(probe())
                await self._simulation.passing(over_ms / probes)

    async def _read_again(self, phase: str, keys: list[str], reads: int) -> None:
        """Read older writes with a new client. The writer may avoid a node for failed writes."""
        seed = self._simulation.cluster.config.nodes[-1].seed
        async with connect(seed, timeout_ms=3000) as db, asyncio.TaskGroup() as tasks:
            for at in range(reads if keys else 0):
                tasks.create_task(self._read(phase, db, keys[at % len(keys)]))
                await self._simulation.passing(600 / reads)

    async def _write(self, phase: str) -> str | None:
        key, began_ms = f"item{next(self._numbers)}", self._simulation.world.now
        with suppress(DynamoError):
            await self._db.table(self._name).put(key, 1)
            self._written.append(key)
            self._record_latency(phase, "write", began_ms)
            return key
        self.failed[phase or "between the phases"] += 1
        return None

    async def _read(self, phase: str, db: Database, key: str) -> None:
        began_ms = self._simulation.world.now
        try:
            is_found = (await db.table(self._name).get(key)).found
        except DynamoError:
            self.failed[phase or "between the phases"] += 1
            return
        if phase:
            self.reads[phase] += 1
            self.stale[phase] += not is_found
            self._record_latency(phase, "read", began_ms)

    def _record_latency(self, phase: str, operation: str, began_ms: float) -> None:
        if phase == "while healthy":  # the advice promises no latency during a fault
            self.taken_ms[operation].append(self._simulation.world.now - began_ms)
