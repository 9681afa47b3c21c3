"""The nodes' upkeep on simulated machines. It reads their kernels, and writes as a client."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from simulator.simulated_loop import ClientProcess, Simulation

from dynamo.testing.cluster.cluster import Machine
from dynamo.transactions.storage.layout import CATALOG
from dynamo.transactions.upkeep.node_upkeep import NodeUpkeep
from dynamo_client import Unavailable, connect
from dynamo_node.transactions.kernel_replicas import KernelReplicas
from scenarios.transaction_simulation.regions import list_connect_options


@asynccontextmanager
async def run_upkeep(simulation: Simulation, counts: Counter[str]) -> AsyncIterator[None]:
    machines = simulation.cluster.machines.values()
    async with asyncio.TaskGroup() as group:
        tasks = []
        for machine in machines:
            context, regions = None, simulation.cluster.network.regions
            if simulation.cluster.config.regions:
                regions[f"u-{machine.name}"] = regions[machine.name]
                context = ClientProcess(f"u-{machine.name}").context
            tasks.append(group.create_task(_serve(simulation, machine, counts), context=context))
        simulation.has_upkeep = True
        yield
        for task in tasks:
            task.cancel()


async def _serve(simulation: Simulation, machine: Machine, counts: Counter[str]) -> None:
    """Start anew with each process of the machine, and stop in mid-step when it ends."""
    seeds = [node.seed for node in simulation.cluster.config.nodes]
    options = list_connect_options(simulation, machine.name)
    while True:
        await simulation.passing(100)
        process = machine.process
        if process is None or process.kernel is None:
            continue
        replicas = KernelReplicas(lambda process=process: process.kernel)
        if not replicas.find_table(CATALOG):
            continue
        with suppress(Unavailable):
            async with connect(*seeds, **options) as db:
                engine = db.transactions._engines.renew_local().engine
                if not await engine.store.find_table(CATALOG):
                    continue
                counts["upkeep starts"] += 1
                async with asyncio.TaskGroup() as group:
                    task = group.create_task(NodeUpkeep(engine, replicas).run())
                    await simulation.until(lambda p=process, t=task: not p.alive or t.done())
                    task.cancel()
                await engine.background.cancel()
