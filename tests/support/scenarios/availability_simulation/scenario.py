"""Faults in a row on one long-lived client, with the default settings of the nodes.

a light load of every call of the seed's kinds runs throughout
wear ─▶ fault ─▶ gap ─▶ wear ─▶ fault ─▶ … ─▶ pressure ─▶ `rule.py` judges each call that failed
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace
from random import Random
from typing import NamedTuple

from simulator.simulated_loop import ClientProcess, Simulation, fail_on_logged_errors
from simulator.simulated_regions import RegionSimulation
from simulator.simulated_service import NodeService

from dynamo.config import SecurityConfig, Timing, TlsConfig
from dynamo.ring import partition_of, token_of
from dynamo.testing.cluster.store import OPTIONS
from dynamo.testing.cluster.world import Trace
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, connect
from scenarios.availability_simulation.calls import KINDS, build_calls, list_tables, store_items
from scenarios.availability_simulation.faults import DURATIONS_MS, NodeFaults
from scenarios.availability_simulation.pressure import PRESSURES, Pressure, check_slots_are_free
from scenarios.availability_simulation.rule import Checker, Fault
from scenarios.availability_simulation.wear import WEARS, WORN_KEY, Client, Load

STEPS = 6
COMMON_KINDS = (*2 * ("siblings", "lww", "crdt", "strong"), "mapping", "transactional")
EMPTY_BUDGET_SHARE, REGIONS_SHARE = 0.25, 0.1
MAJORITY = (("eu", 3), ("us", 2))
GAPS_MS = (0, 30, 300, 1200)
LEADS_MS = (0, 1, 3, 20, 40)
SECOND_PAUSES_MS = (0, 0, 0, 0, 0, 60, 150, 500)
BACKGROUND_GAP_MS = 40.0
CLIENTS = 4
PRESSURE_COUNTS = (0, 0, 1, 2)
STORE = OPTIONS._replace(
    memory_bytes_max=16 << 20, segment_bytes=4 << 20, log_bytes_max=16 << 20, slice_bytes=1 << 20
)
"""Has room for the largest value."""


class Step(NamedTuple):
    wear: str
    """Empty for none."""
    kind: str
    empties_budgets: bool
    lead_ms: float
    """How long before the fault the wear begins."""
    fault: str
    duration_ms: float
    second_pause_ms: float
    """A pause of another node during the fault, which takes the quorum away."""
    gap_ms: float

    def describe(self) -> str:
        text = "empty budgets, " * self.empties_budgets
        text += f"{self.kind} {self.wear}, " if self.wear else ""
        text += f"{self.fault} {self.duration_ms} ms"
        return text + (f" with a pause of {self.second_pause_ms} ms" * bool(self.second_pause_ms))


class Plan(NamedTuple):
    cluster: ScenarioConfig
    kinds: tuple[str, ...]
    timeout_ms: float
    reads: str
    steps: tuple[Step, ...]
    pressures: tuple[str, ...] = ()

    def describe(self) -> str:
        regions = " in two regions" if self.cluster.regions else ""
        quorums = "sloppy" if self.cluster.tables[0].sloppy else "strict"
        return (
            f"{self.cluster.nodes} nodes{regions}, {quorums}, {self.reads} reads, "
            f"timeout {self.timeout_ms} ms, {' and '.join(self.kinds)}; "
            + "; ".join([*(step.describe() for step in self.steps), *self.pressures])
        )


def draw_plan(seed: int) -> Plan:
    """A seed keeps to a few kinds, wears and faults, so that their effects add up."""
    rng = Random(f"{seed} availability")
    kinds = [rng.choice(COMMON_KINDS), *rng.sample([*KINDS], rng.randint(0, 1))]
    kinds = [*dict.fromkeys(kinds)]
    loads = [(wear, kind) for wear in WEARS for kind in kinds if kind in WEARS[wear]]
    loads = [*rng.choices(loads, k=2), ("", kinds[0])]
    faults = rng.sample(["pause", *DURATIONS_MS], rng.randint(1, 3))
    steps = [
        Step(
            *rng.choice(loads),
            rng.random() < EMPTY_BUDGET_SHARE,
            rng.choice(LEADS_MS),
            fault := rng.choice(faults),
            rng.choice(DURATIONS_MS[fault]),
            rng.choice(SECOND_PAUSES_MS),
            rng.choice(GAPS_MS),
        )
        for _ in range(STEPS)
    ]
    cluster = ScenarioConfig(
        nodes=rng.choice((3, 3, 5)),
        spares=0,
        tracks=0,
        partitions=8,
        tables=list_tables(is_sloppy=rng.random() < 0.5),
        timing=Timing(),
        options=STORE,
    )
    reads = rng.choice(("client", "client", "server"))
    plan = Plan(cluster, (*kinds,), rng.choice((1000, 1000, 3000)), reads, (*steps,))
    if Random(f"{seed} regions").random() < REGIONS_SHARE:
        return _add_region(plan)
    rng = Random(f"{seed} pressures")
    return plan._replace(pressures=(*rng.sample(PRESSURES, rng.choice(PRESSURE_COUNTS)),))


def _add_region(plan: Plan) -> Plan:
    """The strong tables become global. Only the clients' region has faults."""
    tables = [replace(it, regions=MAJORITY) if it.is_strong else it for it in plan.cluster.tables]
    cluster = plan.cluster._replace(nodes=6, regions=("eu", "us"), partitions=16, tables=(*tables,))
    return plan._replace(cluster=cluster, timeout_ms=3000)


def build_simulation(seed: int, plan: Plan) -> Simulation:
    simulation = (RegionSimulation if plan.cluster.regions else Simulation)(seed, plan.cluster)
    simulation.reads_together = True
    if "cluster" in plan.kinds:
        security = SecurityConfig(tls=TlsConfig(), authorization="permissive")
        simulation.cluster.config = replace(simulation.cluster.config, security=security)
    return simulation


class AvailabilityScenario:
    def __init__(self, seed: int, trace: Trace | None = None, plan: Plan | None = None) -> None:
        self._plan = plan or draw_plan(seed)
        self.simulation, self.counts = build_simulation(seed, self._plan), Counter[str]()
        self.simulation.world.trace = trace
        self._world, self._rng = self.simulation.world, self.simulation.world.rng("steps")
        self.checker = Checker(self._plan.timeout_ms, bool(self._plan.cluster.regions))
        self._faults: dict[str, NodeFaults] = {}

    def run(self) -> None:
        """Raises Unavailability, or TimeoutError if a call never returns."""
        with fail_on_logged_errors():
            self.simulation.run(self._run)
        excuses = map(self.checker.find_excuse, self.checker.failed)
        self.counts.update(f"excused failures: {each}" for each in excuses if each)
        self.checker.check()

    async def _run(self, simulation: Simulation, _: Database) -> None:
        plan = self._plan
        filled = Counter(step.kind for step in plan.steps if step.wear == "full_item")
        async with AsyncExitStack() as stack:
            clients = await self._connect(stack)
            load = Load(simulation, clients, self.checker, self.counts)
            for kind, faults in filled.items():
                await load.fill(kind, faults)
            async with asyncio.TaskGroup() as tasks:
                background = tasks.create_task(self._send_background(load, tasks))
                for step in plan.steps:
                    self._wear(step, load, tasks)
                    await self._hurt(step, clients[0].db)
                background.cancel()
            for kind in filled:
                await load.top_up(kind)
            if plan.pressures:
                process = ClientProcess("c2")
                await asyncio.create_task(self._press(process), context=process.context)
            for client in clients:
                await check_slots_are_free(simulation, client.db)

    async def _press(self, process: ClientProcess) -> None:
        seeds = [node.seed for node in self.simulation.cluster.config.nodes]
        async with connect(*seeds, reads=self._plan.reads) as db:
            await self.simulation.passing(max(GAPS_MS))
            pressure = Pressure(self.simulation, process, db, self.checker, self.counts)
            for name in self._plan.pressures:
                await pressure.run(name)
            await check_slots_are_free(self.simulation, db)

    async def _connect(self, stack: AsyncExitStack) -> list[Client]:
        plan = self._plan
        nodes = [it for it in self.simulation.cluster.config.nodes if it.region in ("", "eu")]

        async def open_database() -> Database:
            seeds = [node.seed for node in nodes]
            opening = connect(*seeds, timeout_ms=plan.timeout_ms, reads=plan.reads)
            return await stack.enter_async_context(opening)

        for node in nodes:
            service = NodeService(self.simulation, node.name)
            self._faults[node.name] = NodeFaults(self.simulation, node.name, service)
            if "restricted" in plan.kinds:
                await service.start(stack)
        is_shared = any(step.wear == "hot_item" for step in plan.steps)
        clients = [Client(await open_database(), {}) for _ in range(CLIENTS if is_shared else 1)]
        for kind in plan.kinds:
            await store_items(clients[0].db, kind)
            if kind == "restricted":
                (restricted := await open_database()).transactions.use_nodes()
                clients[0].calls.update(build_calls(restricted, kind))
            else:
                for db, calls in clients:
                    calls.update(build_calls(db, kind))
        return clients

    async def _send_background(self, load: Load, tasks: asyncio.TaskGroup) -> None:
        while True:
            await self.simulation.passing(self._rng.uniform(0, 2 * BACKGROUND_GAP_MS))
            tasks.create_task(load.send_any())

    def _wear(self, step: Step, load: Load, tasks: asyncio.TaskGroup) -> None:
        if step.empties_budgets:
            self.counts["wear: empty_budgets"] += 1
            load.empty_budgets()
        if step.wear:
            self.counts[f"wear: {step.wear}"] += 1
            tasks.create_task(getattr(load, step.wear)(step.kind))
        tasks.create_task(load.volley(step.lead_ms))

    async def _hurt(self, step: Step, db: Database) -> None:
        node = self._choose_node(step.kind, db)
        await self.simulation.passing(step.lead_ms)
        faults = [self._inject(step.fault, node, step.duration_ms, 0)]
        if step.second_pause_ms:
            other = self._rng.choice([each for each in self._faults if each != node])
            after_ms = self._rng.uniform(0, step.duration_ms)
            faults.append(self._inject("pause", other, step.second_pause_ms, after_ms))
        await asyncio.gather(*faults)
        await self.simulation.passing(step.gap_ms)

    def _choose_node(self, kind: str, db: Database) -> str:
        """Prefer the worn item's first owner, which usually coordinates its writes."""
        if (table := db.view().by_name.get(kind)) is None:
            return self._rng.choice([*self._faults])
        partition = partition_of(token_of(table.id, WORN_KEY.encode()), db.ring().partitions)
        owners = [peer.node for peer in db._router.owners(partition, table.serving)]
        return self._rng.choices([it for it in owners if it in self._faults], (3, 1, 1))[0]

    async def _inject(self, kind: str, node: str, duration_ms: float, after_ms: float) -> None:
        await self.simulation.passing(after_ms)
        self._world.note(f"fault: {kind} of {node}")
        self.checker.faults.append(fault := Fault(kind, node, self._world.now))
        await getattr(self._faults[node], kind)(duration_ms)
        fault.until_ms = self._world.now
        if kind == "stop":
            fault.closed_ms = self._faults[node].closed_ms
        self.counts[f"faults in a row: {kind}"] += 1
