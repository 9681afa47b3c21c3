"""One wrong clock in a cluster with regions expires nothing early and keeps nothing late."""

from dataclasses import replace

import pytest
from simulator.simulated_regions import SESSION, STOCK, THREE_REGIONS, RegionSimulation

from dynamo_client import Database

pytestmark = pytest.mark.slow

MINUTE_MS, YEAR_MS = 60_000, 365 * 86_400_000
TABLES = (
    replace(SESSION, n=1, r=1, w=1, regions=(("eu", 1), ("us", 1))),
    replace(STOCK, regions=(("eu", 2), ("us", 1))),
)
SHAPE = THREE_REGIONS._replace(nodes=3, regions=("eu", "us"), partitions=16, tables=TABLES)


@pytest.mark.rotating
@pytest.mark.parametrize("error_ms", [10 * MINUTE_MS, -10 * MINUTE_MS, 3 * YEAR_MS, -3 * YEAR_MS])
@pytest.mark.parametrize("restarts", [False, True])
def test_ttls_are_exact_in_a_region_whose_only_clock_is_wrong(
    error_ms: int, restarts: bool
) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        machine = simulation.cluster.machines["us1"]
        await eu.table("session").put("eu", 1, ttl="8s")
        await eu.strong("stock").put("eu", 1, ttl="8s")
        machine.clock.offset_ms = error_ms
        if restarts:
            machine.kill()
            machine.start()
        await simulation.passing(1000)
        us = await simulation.connect_in("us")
        await us.table("session").put("us", 1, ttl="7s")
        await us.strong("stock").put("us", 1, ttl="7s")

        async def read_all() -> set[bool]:
            tables = [each for db in (eu, us) for each in (db.table("session"), db.strong("stock"))]
            return {(await table.get(key)).found for table in tables for key in ("eu", "us")}

        await simulation.passing(2000)
        heal = simulation.regions.isolate("us")
        await simulation.passing(1000)
        assert (await us.table("session").get("eu")).value == 1
        heal()
        await simulation.passing(1500)
        assert await read_all() == {True}
        await simulation.passing(3500)
        assert await read_all() == {False}

    RegionSimulation(shape=SHAPE).run(scenario)
