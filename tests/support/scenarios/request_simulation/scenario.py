"""One run, determined by its seed and plan.

requests, while faults, members and N change ─▶ heal ─▶ the owners agree ─▶ read every item
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace
from random import Random
from typing import NamedTuple

import pytest
from simulator.older_protocols import Releases
from simulator.simulated_loop import AS_OVER_TCP, ClientProcess, Simulation, fail_on_logged_errors

from dynamo.config import Limits, NodeLimits, TableConfig
from dynamo.model.types import TableId
from dynamo.operations.scheduler import ASYNCIO, AsyncioScheduler
from dynamo.testing.checkers.convergence import replicas_agree
from dynamo.testing.cluster.world import Trace
from dynamo.testing.faults.schema import SchemaChanges
from dynamo.testing.runner.scenario import QUORUMS, TIMING, ScenarioConfig
from dynamo_client import Database, connect
from scenarios.request_simulation.callers import CLIENT, SERVED
from scenarios.request_simulation.edits import Edits
from scenarios.request_simulation.history import Kind
from scenarios.request_simulation.increments import Increments
from scenarios.request_simulation.node_api import NodeServices
from scenarios.request_simulation.retirements import Retirements
from scenarios.request_simulation.workload import PATHS, Client, Path, Workload

TABLES = (
    TableConfig("strong", TableId(1), conflict_rule="strong"),
    TableConfig("siblings", TableId(2), sloppy=False),
    TableConfig("lww", TableId(3), conflict_rule="lww", sloppy=False),
    TableConfig("sloppy", TableId(4), sloppy=True),
    TableConfig("crdt", TableId(5), conflict_rule="crdt", sloppy=False),
    TableConfig("rows", TableId(6), conflict_rule="lww", sloppy=False),
)
"""The `resize` fault changes the first one."""
CLUSTER = ScenarioConfig(clients=12, nodes=3, spares=0, tables=TABLES, kinds=AS_OVER_TCP)
OVERLOADED = NodeLimits(operations_in_flight_max=32, operations_per_client_max=16)
DISRUPTIONS = ("partition", "one-way", "loss", "pause", "slow disk")
"""Faults that leave replicas behind and writes uncertain. Every run has some."""
CLIENTS = {
    "c2": (CLIENT, "client"),
    "c3": (CLIENT, "client"),
    "c4": (CLIENT, "server"),
    "c5": (SERVED, "client"),
}
"""The entry point and the `reads` option of each client machine."""


class Plan(NamedTuple):
    cluster: ScenarioConfig = CLUSTER
    paths: tuple[Path, ...] = PATHS
    load_ms: float = 4000.0
    incrementers: int = 0
    """Further tasks, which all increment one strong item."""
    editors: int = 0
    """Further tasks, which all set, pop and expire one key of a mapping."""
    touchers: int = 0
    """Further tasks, which each touch and then retire items of every kind."""


def draw_plan(seed: int) -> Plan:
    """Draw a few kinds of table, so that each has enough requests in every fault."""
    rng = Random(f"{seed} requests")
    kinds = rng.sample([*Kind, Kind.STRONG], rng.choice((1, 2, 3)))
    paths = [path for path in PATHS if path.kind in kinds]
    share = rng.choice((0.0, 0.5, 1.0))
    faults = [*rng.sample(DISRUPTIONS, 3), *(it for it in AS_OVER_TCP if rng.random() < share)]
    faults += rng.choice(((), ("join", "leave", "weight")))
    if Kind.STRONG in kinds:
        faults += ["resize"] * rng.choice((0, 2))
    cluster = CLUSTER._replace(
        nodes=rng.choice((3, 3, 4, 5)),
        spares=1,
        kinds=tuple(faults),
        tracks=rng.choice((1, 2, 3, 4)),
        schema_changes=rng.choice((0, 20)),
        limits=Limits(operations_max=rng.choice((12, 64))),
        node_limits=rng.choice((NodeLimits(), NodeLimits(), OVERLOADED)),
        timing=replace(TIMING, repair_delay_ms=rng.choice((20, 200))),
    )
    incrementers = rng.choice((0, 6)) * (Kind.STRONG in kinds)
    editors = rng.choice((0, 4)) * (Kind.STRONG in kinds)
    touchers = rng.choice((0, 4, 4))
    return Plan(
        cluster, tuple(paths), incrementers=incrementers, editors=editors, touchers=touchers
    )


class RequestScenario:
    def __init__(
        self, seed: int, plan: Plan, releases: Releases | None = None, trace: Trace | None = None
    ) -> None:
        """The caller applies `releases` to the nodes; this applies them to the clients' links."""
        self._plan, self.counts = plan, Counter[str]()
        self.simulation = simulation = Simulation(seed, plan.cluster)
        simulation.reads_together, simulation.world.trace = True, trace
        if releases is not None:
            simulation.get_protocol = releases.get_protocol

    def run(self) -> None:
        """Raises Violation, or TimeoutError if a request or the healing never ends."""
        with pytest.MonkeyPatch.context() as patch, fail_on_logged_errors():
            seeded = AsyncioScheduler(self.simulation.world.rng("backoff"))
            patch.setattr(ASYNCIO, "back_off", seeded.back_off)
            try:
                self.simulation.run(self._run)
            except ExceptionGroup as group:
                raise group.exceptions[0] from None

    async def _run(self, simulation: Simulation, db: Database) -> None:
        plan, cluster, nodes = self._plan, simulation.cluster, NodeServices(simulation)
        async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(nodes.run())
            if any(path.kind is Kind.TRANSACTIONAL for path in plan.paths):
                await db.transactions.create_table(Kind.TRANSACTIONAL.value)
            clients = await self._connect(stack)
            workload = Workload(simulation, plan.paths, clients, nodes, self.counts)
            increments = Increments(simulation, clients[CLIENT], nodes, self.counts)
            edits = Edits(simulation, clients[CLIENT], self.counts)
            retirements = Retirements(simulation, clients[CLIENT], self.counts)
            if plan.touchers:
                retirements.hold_back_touches(stack.enter_context(pytest.MonkeyPatch.context()))
            plain = tuple(table for table in TABLES[1:] if table.name in workload.items)
            schema = SchemaChanges(
                cluster, plan.cluster.schema_changes, plain or TABLES[1:], QUORUMS
            )
            schema.begin()
            simulation.faults.begin([*CLIENTS])
            until_ms = simulation.world.now + plan.load_ms
            workers = [workload] * plan.cluster.clients + [increments] * plan.incrementers
            workers += [edits] * plan.editors + [retirements] * plan.touchers
            await asyncio.wait([tasks.create_task(each.work(until_ms)) for each in workers])
            schema.stop()
            await simulation.healed()
            keys = [
                cluster.item(it.id, item.key) for it in plain for item in workload.items[it.name]
            ]
            await simulation.until(lambda: replicas_agree(cluster, keys))
            await workload.read_all()
            await increments.read_all()
            await edits.read_all()
            await retirements.read_all()
            serving.cancel()

    async def _connect(self, stack: AsyncExitStack) -> dict[str, list[Client]]:
        seeds = [node.seed for node in self.simulation.cluster.config.nodes]
        clients: dict[str, list[Client]] = {path.entry: [] for path in self._plan.paths}
        for name, (entry, reads) in CLIENTS.items():
            if entry == CLIENT or entry in clients:
                context = ClientProcess(name).context
                opening = stack.enter_async_context(connect(*seeds, reads=reads))
                db = await asyncio.create_task(opening, context=context)
                if entry == SERVED:
                    db.transactions.use_nodes()
                clients.setdefault(entry, []).append(Client(db, context))
        return clients
