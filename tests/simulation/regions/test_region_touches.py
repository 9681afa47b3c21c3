"""A touch near the expiry revives no value that another region has reported expired."""

import pytest
from region_repair import build_shape
from simulated_regions import RegionSimulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo_client import Database, Unavailable

pytestmark = pytest.mark.slow

CART = TableConfig("cart", TableId(1), regions=(("eu", 3), ("us", 3)))
SHAPE = build_shape(CART)


def test_it_is_stored_in_every_region_when_it_returns() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        await eu.table("cart").put("k", "tea", ttl="2s")
        await simulation.passing(500)
        assert await eu.table("cart").touch("k", ttl="1h")
        simulation.regions.isolate("eu")
        await simulation.passing(2000)
        assert (await us.table("cart").get("k")).found

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_only_such_a_touch_is_refused_in_an_isolated_region() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us, cart = await simulation.connect_in("us"), eu.table("cart")
        await cart.put("near", "tea", ttl="7s")
        await cart.put("far", "tea", ttl="10s")
        await simulation.passing(500)
        heal = simulation.regions.isolate("eu")
        await simulation.passing(4500)
        assert await cart.touch("far", ttl="1h")
        with pytest.raises(Unavailable, match="about to expire"):
            await cart.touch("near", ttl="1h")
        await simulation.passing(2500)
        assert not (await us.table("cart").get("near")).found
        heal()
        await simulation.passing(3000)
        assert not (await us.table("cart").get("near")).found
        assert (await us.table("cart").get("far")).found

    RegionSimulation(shape=SHAPE).run(scenario)
