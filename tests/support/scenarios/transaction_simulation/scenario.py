"""One run, determined by its seed.

load and faults, with a new index, a new log and perhaps a snapshot ─▶ heal ─▶ sweep ─▶ check
the snapshot ─▶ restore into a new cluster ─▶ sweep ─▶ check
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import pytest
from mutations.mutation import Mutation, Patch, apply_mutation
from simulator.simulated_loop import AS_OVER_TCP, CLIENT, Simulation, fail_on_logged_errors
from simulator.simulated_regions import CART, THREE_REGIONS

from dynamo.config import Limits
from dynamo.model.keys import REGISTERS
from dynamo.testing.cluster.world import START_WALL_MS
from dynamo.testing.runner.scenario import TABLES, TIMING, ScenarioConfig
from dynamo.transactions.engine import change_log, commit, edits, recovery, registers
from dynamo.transactions.engine.recovery import IntentRecovery
from dynamo.transactions.upkeep import backfill, due_items, expiries, node_upkeep
from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.chaos.transactions.checks import LOGGED, RESTORED, check_history
from dynamo_bench.chaos.transactions.history import EARLY, LATE, History
from dynamo_bench.chaos.transactions.workload import Mix, Workload
from dynamo_client import CursorTooOld, Database, Unavailable, backups
from dynamo_client.transactions.cluster_store import ClusterStore
from scenarios.transaction_simulation.gateways import DURATIONS_MS, SimulatedGateway
from scenarios.transaction_simulation.regions import GLOBAL, Geography, run_events
from scenarios.transaction_simulation.upkeep import run_upkeep

CLUSTER = ScenarioConfig(
    nodes=3,
    spares=0,
    tables=TABLES[:1],
    partitions=32,
    limits=Limits(retry_window_ms=2000),
    timing=replace(TIMING, exchange_interval_ms=400, tombstone_age_ms=2500),
    limit_ms=300_000.0,
)
"""Deleted items are collected within a run."""
GROUPS = 2
"""The groups under load. One more is for the inserts of stale gateways."""
CLIENT_FAULT_WEIGHTS = (8, 24, 2, 0.5, 2, 1)
"""In the order of `DURATIONS_MS`."""
IMPATIENT = (recovery, "OVERDUE_MS", 5)
EAGER_CLEANUP = (commit, "SECONDARIES_KEPT", 0)
SETTINGS = (
    IMPATIENT,
    EAGER_CLEANUP,
    (recovery, "MARKS_TOLERATED", 1),
    (registers, "OUTBOX_MAX", 2),
    (registers, "MARKS_MAX", 2),
    (registers, "REMEMBERED_BYTES_MAX", 2000),
    (edits, "RETIRED_TOKENS", 1),
    (change_log, "BATCH_RECORDS", 2),
    (due_items, "ABANDONED_MS", -1000),
    (due_items, "ABORT_MS", 0),
    (backfill, "STALL_MS", 100),
    (node_upkeep, "SWEEP_MS", 2000),
)
"""Safety must not depend on these constants, and these values make rare paths common."""


class Plan(NamedTuple):
    cluster: ScenarioConfig = CLUSTER._replace(tracks=0)
    mix: Mix = Mix()
    gateways: int = 3
    clients: int = 5
    bursts: int = 10
    """Clients work in bursts, which gives both contention and time for leases to end."""
    burst_s: float = 0.25
    rest_s: float = 0.8
    client_faults: tuple[float, ...] = CLIENT_FAULT_WEIGHTS
    stale_gateways: int = 1
    """Gateways that stall just before the index and the log are added."""
    has_snapshot: bool = False
    slow_share: float = 0.0
    settings: tuple[Patch, ...] = ()
    has_upkeep: bool = False
    """Whether the nodes maintain the tables. Then only the gateways that stand for 0.2.0 do too."""
    old_gateways: int = 0
    served_gateways: int = 0
    """How many of the last gateways use the nodes' service instead of calling the engine."""
    geography: Geography | None = None
    """For a cluster with regions. The load then goes on until its events are over."""
    reads_together: bool = False
    """Whether index queries read their items in batches, which `slow_share` does not delay."""


class Result(NamedTuple):
    seed: int
    verdicts: list[Verdict]
    counts: Counter[str]
    events: int

    @property
    def violations(self) -> dict[str, str]:
        """The claims that failed or could not be decided, with the reasons."""
        return {each.claim: each.because for each in self.verdicts if not each.holds}


def draw_plan(seed: int) -> Plan:
    rng = Random(f"{seed} transactions")
    kinds = tuple(kind for kind in AS_OVER_TCP if rng.random() < 0.6) or AS_OVER_TCP
    cluster = CLUSTER._replace(
        nodes=rng.choice((3, 3, 4)),
        spares=1,
        kinds=kinds,
        tracks=rng.choice((0, 1, 1, 2, 3)),
        gap_ms=rng.choice((60.0, 400.0)),
    )
    return Plan(
        cluster,
        Mix(*(weight * rng.choice((0.3, 1, 1, 3)) for weight in Mix())),
        gateways=rng.choice((2, 3, 4)),
        clients=rng.choice((3, 5, 8)),
        rest_s=rng.choice((0.3, 0.8, 1.5)),
        client_faults=tuple(each * rng.choice((0.2, 1, 3)) for each in CLIENT_FAULT_WEIGHTS),
        stale_gateways=rng.choice((0, 1, 2)),
        has_snapshot=seed % 2 == 0,
        slow_share=rng.choice((0.0, 0.02, 0.1)),
        settings=tuple(each for each in SETTINGS if rng.random() < 0.35),
        has_upkeep=seed % 3 != 2,
        old_gateways=rng.choice((0, 0, 1)),
        served_gateways=(2, 0, 1, 9)[seed % 4],
        reads_together=rng.random() < 0.5,
    )


def draw_regional_plan(seed: int) -> Plan:
    rng, plan, home = Random(f"{seed} regions"), draw_plan(seed), {"eu": 2}
    cluster = THREE_REGIONS._replace(
        nodes=6,
        tables=(replace(CART, regions=(("eu", 2),)),),
        partitions=CLUSTER.partitions,
        limits=Limits(retry_window_ms=5000),
        timing=replace(CLUSTER.timing, request_timeout_ms=1000),
        tracks=rng.choice((0, 1, 1)),
        gap_ms=rng.choice((1500.0, 4000.0)),
        limit_ms=900_000.0,
    )
    geography = (
        Geography((home, home), destroyed="eu"),
        Geography(destroyed=rng.choice(cluster.regions)),
        Geography(moved=(GLOBAL, {"us": 2})),
        Geography((home, GLOBAL), (home, GLOBAL), destroyed=rng.choice(("us", "ap"))),
    )[seed // 3 % 4]
    return plan._replace(
        cluster=cluster, geography=geography, gateways=3, burst_s=1.5, bursts=6, has_snapshot=False
    )


def run_seed(seed: int, plan: Plan | None = None) -> Result:
    plan, counts = plan or draw_plan(seed), Counter[str]()
    simulation = Simulation(seed, plan.cluster)
    simulation.reads_together = plan.reads_together
    if regions := plan.cluster.regions:
        clients = {f"g{at}": regions[at % len(regions)] for at in range(plan.gateways)}
        simulation.cluster.network.regions.update(clients | {CLIENT: regions[0]})
    settings = apply_mutation(Mutation("Other constants.", plan.settings))
    with TemporaryDirectory() as directory, _observe_engine(counts), settings:
        run = _Run(simulation, plan, counts, Path(directory) / "snapshot")
        verdicts = simulation.run(run.load)
        if run.snapshot_history is not None:
            restored = Simulation(seed, CLUSTER, begins_ms=simulation.world.now).run(run.restore)
            problems = [f"{each.claim}: {each.because}" for each in restored if not each.holds]
            verdicts.append(Verdict(RESTORED, not problems, "; ".join(problems)))
    counts.update({f"node {kind}": count for kind, count in simulation.faults.counts.items()})
    removed = {key for each in simulation.cluster.machines.values() for key in each.disk.removed}
    counts["deleted items collected"] += sum(REGISTERS[0] <= key < REGISTERS[1] for key in removed)
    return Result(seed, verdicts, counts, simulation.world.events)


class _Run:
    def __init__(
        self, simulation: Simulation, plan: Plan, counts: Counter[str], snapshot: Path
    ) -> None:
        self._plan, self._counts, self._snapshot = plan, counts, snapshot
        self._simulation, self._history = simulation, History(GROUPS + 1)
        self._snapshot_times: tuple[float, float] | None = None

    @property
    def snapshot_history(self) -> History | None:
        return self._snapshot_times and self._history.cut(*self._snapshot_times)

    async def load(self, simulation: Simulation, db: Database) -> list[Verdict]:
        plan, rng = self._plan, simulation.world.rng("bursts")
        async with self._start(simulation, self._history) as (workload, gateways):
            await workload.prepare()
            epoch = simulation.cluster.topology.epoch
            simulation.faults.begin([CLIENT, *(each.name for each in gateways)])
            extend_at, snapshot_at = rng.randrange(plan.bursts // 2), rng.randrange(plan.bursts)
            for gateway in gateways:
                gateway.slow_share = plan.slow_share
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(workload.follow(0.1))
                events = plan.geography and tasks.create_task(
                    run_events(simulation, db, plan.geography, self._counts)
                )
                for burst in count():
                    if burst >= plan.bursts and (events is None or events.done()):
                        break
                    for _ in range(plan.clients):
                        tasks.create_task(workload.work(plan.mix, burst % GROUPS, plan.burst_s))
                    for gateway in gateways:
                        (kind,) = rng.choices([*DURATIONS_MS], plan.client_faults)
                        if rng.random() < 0.6:
                            tasks.create_task(self._later(rng, gateway.suffer, kind, rng))
                    if burst == extend_at:
                        tasks.create_task(self._later(rng, self._extend, workload, gateways, rng))
                    if burst == snapshot_at and plan.has_snapshot:
                        tasks.create_task(self._later(rng, self._take_snapshot, db))
                    await simulation.passing(
                        1000 * (plan.burst_s + rng.uniform(0, 2 * plan.rest_s))
                    )
                workload.is_stopping = True
                simulation.faults.stop()
                for gateway in gateways:
                    gateway.slow_share = 0.0
            self._counts["ring epochs under load"] += simulation.cluster.topology.epoch - epoch
            self._counts.update(workload.counts)
            await simulation.until(lambda: not simulation.cluster.topology.is_joint)
            return await self._check(workload, self._history)

    async def restore(self, simulation: Simulation, db: Database) -> list[Verdict]:
        await backups.restore(db, self._snapshot)
        history = self.snapshot_history
        async with self._start(simulation, history, gateways=1) as (workload, _):
            await workload.extend()
            try:
                return await self._check(workload, history)
            except CursorTooOld as error:  # the snapshot has a log's head without all its records
                return [Verdict(LOGGED, False, f"a restored log has a gap: {error}")]

    async def _check(self, workload: Workload, history: History) -> list[Verdict]:
        final = await workload.read_final_state()
        changes = [change for changes in final.logs.values() for change in changes]
        self._counts["log records"] += len(changes)
        self._counts["log records of expiries"] += sum(each.is_expiry for each in changes)
        return check_history(history, final)

    @asynccontextmanager
    async def _start(
        self, simulation: Simulation, history: History, gateways: int = 0
    ) -> AsyncIterator[tuple[Workload, list[SimulatedGateway]]]:
        world, numbers = simulation.world, range(gateways or self._plan.gateways)
        started = [SimulatedGateway(simulation, f"g{at}", self._counts) for at in numbers]
        for at, gateway in enumerate(started):
            gateway.maintains = not self._plan.has_upkeep or at < self._plan.old_gateways
            gateway.is_served = len(started) - at <= self._plan.served_gateways
            if geography := self._plan.geography:
                gateway.regions = dict(zip((EARLY, LATE), geography.created, strict=True))
            gateway.start()
        upkeep = run_upkeep(simulation, self._counts) if self._plan.has_upkeep else nullcontext()
        try:
            rng = world.rng("workload")
            workload = Workload(started, history, rng, lambda: (START_WALL_MS + world.now) / 1000)
            async with upkeep:
                yield workload, started
        finally:
            for gateway in started:
                await gateway.stop()

    async def _later(self, rng: Random, work: Any, *arguments: Any) -> None:
        """Run `work` at some moment of the current burst."""
        await self._simulation.passing(1000 * rng.uniform(0, self._plan.burst_s))
        await work(*arguments)

    async def _extend(
        self, workload: Workload, gateways: list[SimulatedGateway], rng: Random
    ) -> None:
        stale = gateways[1:][: self._plan.stale_gateways]
        stalls = [each.suffer("long isolation", rng) for each in stale]
        inserts = [workload.insert_late(each, GROUPS) for each in stale]
        await asyncio.gather(*inserts, *stalls, workload.extend(gateways[0]))

    async def _take_snapshot(self, db: Database) -> None:
        now = asyncio.get_running_loop().time
        while self._snapshot_times is None:
            began = now()
            with suppress(Unavailable):
                await backups.snapshot(db, self._snapshot)
                self._snapshot_times = began, now()
                self._counts["snapshots"] += 1
            await self._simulation.passing(200)


@contextmanager
def _observe_engine(counts: Counter[str]) -> Iterator[None]:
    """Count the recoveries, and fail if background work logs an unexpected exception."""

    async def tally(name: str, method: Any, *arguments: Any) -> Any:
        result = await method(*arguments)
        counts[name.format(getattr(result, "value", result))] += 1
        return result

    read_direct = ClusterStore.read_direct

    async def count_batched(*arguments: Any, **options: Any) -> Any:
        found = await read_direct(*arguments, **options)
        counts.update("items read in batches" for each in found if each is not None)
        return found

    observed = (
        (IntentRecovery, "read_status", "recovery: met the intent of a transaction that is {}"),
        (IntentRecovery, "abort", "recovery: decided a transaction, which is {}"),
        (IntentRecovery, "finish", "recovery: finished the transactions of others"),
        (expiries.Expiries, "_work", "upkeep: expired an item"),
        (due_items.AbandonedChanges, "_work", "upkeep: took over a change, done={}"),
        (backfill.SharedBackfill, "advance", "upkeep: backfill, swept={}"),
        (ClusterStore, "_was_applied", "recovery: a lost response, applied={}"),
    )
    with pytest.MonkeyPatch.context() as patch, fail_on_logged_errors():
        patch.setattr(ClusterStore, "read_direct", count_batched)
        for owner, method, name in observed:
            counted = partial(tally, name, getattr(owner, method))
            patch.setattr(owner, method, lambda *arguments, call=counted: call(*arguments))
        yield
