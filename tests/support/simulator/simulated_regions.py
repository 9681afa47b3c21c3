"""A simulated cluster with regions, for scripted schedules with the real client."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack
from dataclasses import replace

from dynamo.config import TableConfig
from dynamo.model.keys import partition_of_key
from dynamo.model.types import TableId
from dynamo.testing.faults.regions import RegionFaults
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo_client import Database, connect
from simulator.simulated_loop import CLIENT, ClientProcess, Simulation

EVERYWHERE = (("eu", 3), ("us", 3), ("ap", 3))
MAJORITY = (("eu", 2), ("us", 2), ("ap", 1))
CART = TableConfig("cart", TableId(1), regions=EVERYWHERE)
SESSION = TableConfig("session", TableId(2), conflict_rule="lww", regions=EVERYWHERE)
DOCUMENT = TableConfig("document", TableId(3), conflict_rule="crdt", regions=EVERYWHERE)
STOCK = TableConfig("stock", TableId(4), conflict_rule="strong", regions=MAJORITY)
ALARM = TableConfig("alarm", TableId(5), conflict_rule="lww", regions=MAJORITY, quorum="global")
CARDS = TableConfig("cards", TableId(6), regions=(("eu", 3),))

THREE_REGIONS = ScenarioConfig(
    nodes=9,
    spares=0,
    regions=("eu", "us", "ap"),
    partitions=64,
    tables=(CART, SESSION, DOCUMENT, STOCK, ALARM, CARDS),
    timing=replace(TIMING, request_timeout_ms=1000),
    kinds=RegionFaults.KINDS,
    tracks=1,
)


class RegionSimulation(Simulation):
    """`run` passes the scenario a client in the first region; `connect_in` gives others."""

    def __init__(self, seed: int = 0, shape: ScenarioConfig = THREE_REGIONS) -> None:
        super().__init__(seed, shape)
        self.regions = RegionFaults(self.cluster)
        self._clients = AsyncExitStack()
        for region in shape.regions:
            self.cluster.network.regions[f"c-{region}"] = region
        self.cluster.network.regions[CLIENT] = shape.regions[0]

    def run(self, scenario: Callable[[RegionSimulation, Database], Awaitable]):
        async def closing(simulation, db):
            async with self._clients:
                return await scenario(simulation, db)

        return super().run(closing)

    async def connect_in(self, region: str, **options) -> Database:
        """Connect a client on the machine `c-REGION`. It is closed when the run ends."""
        seeds = [node.seed for node in self.cluster.config.nodes if node.region == region]
        opening = self._clients.enter_async_context(connect(*seeds, **options))
        return await self.start_in(region, opening)

    def start_in(self, region: str, coroutine: Coroutine) -> asyncio.Task:
        """Run a coroutine on the machine `c-REGION`, which matters for the links that it opens."""
        return asyncio.create_task(coroutine, context=ClientProcess(f"c-{region}").context)

    def list_holders(self, table: TableConfig, key: bytes) -> set[str]:
        """Return the running nodes that store a record of an item."""
        item = self.cluster.item(table.id, key)
        return {
            name
            for name, machine in self.cluster.machines.items()
            if machine.process is not None and machine.process.store.engine.get(item) is not None
        }

    def list_owners(self, table: TableConfig, key: bytes) -> set[str]:
        """Return an item's owners in all regions, in the newest epoch."""
        partition = partition_of_key(self.cluster.item(table.id, key))
        placement = self.cluster.table(table.id).placement
        return set(self.cluster.topology.ring.preference_list(partition, placement))
