"""The region that a new client uses, or its error, does not depend on which seed answers first."""

import asyncio
from itertools import permutations

import pytest
from simulator.region_loss import EVEN, settle, wait_until_unlinked
from simulator.simulated_loop import CLIENT, Simulation
from simulator.simulated_regions import THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, InvalidRequest, Unavailable, connect

pytestmark = pytest.mark.slow

TWO = THREE_REGIONS._replace(
    nodes=4,
    regions=("eu", "us"),
    partitions=16,
    tables=(TableConfig("cart", TableId(1), regions=EVEN),),
    limit_ms=600_000,
)
GAPS_MS = 20, 400
"""Between the answers of two seeds: less and more than a new client waits for its links."""
REFUSED = InvalidRequest


async def connect_in_every_order(
    simulation: Simulation, names: list[str], regions: list[str], idle_ms: float = 0
) -> set[object]:
    """Return the regions that the clients used, and the types of their errors.

    The nodes that are not among the seeds, `names`, answer with the last one.
    Each client reads an item `idle_ms` after it has connected.
    """
    loop, nodes = asyncio.get_running_loop(), simulation.cluster.config.nodes
    dial, seeds = loop.create_connection, [node for node in nodes if node.name in names]
    delays_ms, outcomes = dict[tuple[str, int], float](), set[object]()

    async def dial_late(factory, host: str, port: int):
        await simulation.passing(delays_ms[host, port])
        return await dial(factory, host, port)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loop, "create_connection", dial_late)
        for order in permutations(seeds):
            for gap_ms in GAPS_MS:
                for node in nodes:
                    place = order.index(node) if node in order else len(order) - 1
                    delays_ms[node.address, node.port] = place * gap_ms
                try:
                    async with connect(*(node.seed for node in seeds), regions=regions) as db:
                        await simulation.passing(idle_ms)
                        await db.table("cart").get("k")
                        outcomes.add(db.region)
                except (InvalidRequest, Unavailable) as error:
                    outcomes.add(type(error))
    return outcomes


def test_a_seed_of_an_evicted_region() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        us, seeds = await simulation.connect_in("us", timeout_ms=5000), ["eu1", "us1"]
        del simulation.cluster.network.regions[CLIENT]  # so that it reaches both regions
        heal = simulation.regions.isolate("eu")
        await wait_until_unlinked(simulation, "eu")
        await us.evict_region("eu", force=True)
        # The nodes of eu still serve. Only a node of us can tell a client of the eviction.
        assert await connect_in_every_order(simulation, seeds, ["eu", "us"], 1000) == {"us"}
        heal()
        await simulation.passing(5000)
        for regions, expected in ("eu us", "us"), ("eu", REFUSED), ("eu us mars", REFUSED):
            assert await connect_in_every_order(simulation, seeds, regions.split()) == {expected}

    RegionSimulation(shape=TWO).run(scenario)


@pytest.mark.parametrize("knows_regions", [True, False])
def test_a_seed_that_has_missed_a_new_region(knows_regions: bool) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster = simulation.cluster
        if knows_regions:
            await db.init_region("eu")
            await settle(simulation)
        for other in cluster.machines.keys() - {"n3"}:
            cluster.network.silence("n3", other)
            cluster.network.silence(other, "n3")
        if not knows_regions:
            await db.init_region("eu")
        await db.add_region("us", cluster.config.nodes[3:], timeout_ms=60_000)
        await simulation.passing(5000)
        assert cluster.machines["n3"].process.core.epoch < cluster.topology.epoch
        for regions, expected in ("us eu", "us"), ("us", "us"), ("eu mars", REFUSED):
            found = await connect_in_every_order(simulation, ["n1", "n3", "n4"], regions.split())
            assert found == {expected}, regions

    shape = ScenarioConfig(nodes=3, spares=1, partitions=16, limit_ms=600_000)
    Simulation(0, shape).run(scenario)
