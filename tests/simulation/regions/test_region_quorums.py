"""Local and global quorums, and epochs, while a region is away."""

import pytest
from simulator.simulated_regions import CARDS, CART, RegionSimulation

from dynamo_client import Database, Unavailable

pytestmark = pytest.mark.slow


def test_an_isolated_region_keeps_writing_local_tables_and_converges() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        heal = simulation.regions.isolate("us")
        await eu.table("cart").put("k", "tea")
        await us.table("cart").put("k", "milk")
        assert list((await us.table("cart").get("k")).values) == ["milk"]
        heal()
        while len((await us.table("cart").get("k")).values) < 2:
            await simulation.passing(100)
        owners = simulation.list_owners(CART, b"k")
        await simulation.until(lambda: simulation.list_holders(CART, b"k") == owners)
        assert len(owners) == 9

    RegionSimulation().run(scenario)


@pytest.mark.rotating
@pytest.mark.parametrize("lost", ["eu", "us", "ap"])
def test_global_tables_and_epochs_survive_any_one_region(lost: str) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        db = await simulation.connect_in("ap" if lost == "us" else "us", timeout_ms=5000)
        victim = await simulation.connect_in(lost)
        await victim.strong("stock").put("k", 1)
        await victim.table("alarm").put("k", 2)
        simulation.regions.destroy(lost)
        await simulation.passing(1000)
        assert (await db.strong("stock").get("k")).value == 1
        assert list((await db.table("alarm").get("k")).values) == [2]
        await db.strong("stock").put("k", 3)
        await db.alter_table("cart", ttl="30d")

    RegionSimulation().run(scenario)


def test_an_isolated_home_cannot_sell_the_last_unit() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us", timeout_ms=5000)
        await eu.strong("stock").put("k", 1)
        version = (await eu.strong("stock").get("k")).version
        simulation.regions.isolate("eu")
        await simulation.passing(1000)
        with pytest.raises(Unavailable):
            await eu.strong("stock").put("k", 0, if_version=version)
        await us.strong("stock").put("k", 0, if_version=version)

    RegionSimulation().run(scenario)


def test_a_table_of_one_region_is_usable_from_another_and_stays_there() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        await us.table("cards").put("k", "canary")
        assert list((await us.table("cards").get("k")).values) == ["canary"]
        await simulation.passing(3000)
        assert simulation.list_holders(CARDS, b"k") == {"eu1", "eu2", "eu3"}

    RegionSimulation().run(scenario)
