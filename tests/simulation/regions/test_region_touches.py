"""A touch needs every region, so it revives no value that an isolated one has reported expired."""

import asyncio
from dataclasses import replace

import pytest
from simulator.region_repair import build_shape
from simulator.simulated_regions import THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.messages.ttl import TOUCH, Touch
from dynamo.model.types import TableId
from dynamo.testing.workloads.calls import Calls
from dynamo_client import Database, Unavailable

pytestmark = pytest.mark.slow

CART = TableConfig("cart", TableId(1), regions=(("eu", 3), ("us", 3)))
SHAPE = build_shape(CART)


@pytest.mark.parametrize("ttl_ms", [2000, pytest.param(8000, marks=pytest.mark.long)])
def test_it_is_stored_in_every_region_when_it_returns(ttl_ms: int) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        await eu.table("cart").put("k", "tea", ttl=f"{ttl_ms // 1000}s")
        await simulation.passing(500)
        assert await eu.table("cart").touch("k", ttl="1h")
        simulation.regions.isolate("eu")
        await simulation.passing(ttl_ms)
        assert (await us.table("cart").get("k")).found

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.parametrize("sloppy", [True, False])
def test_a_healthy_region_touches_while_another_lacks_its_owners(sloppy: bool) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        await us.table("cart").put("k", "tea", ttl="8s")
        await simulation.passing(500)
        machines = [simulation.cluster.machines[name] for name in ("eu1", "eu2")]
        for machine in machines:
            machine.kill()
            machine.is_dead = True
        assert (await us.table("cart").get_and_touch("k", ttl="1h")).value == "tea"
        assert await us.table("cart").touch("k", ttl="2h")
        with pytest.raises(Unavailable, match="every region"):
            await us.table("cart", strict=True).touch("k", ttl="1h")
        await simulation.passing(8000)
        for machine in machines:
            machine.is_dead = False
            machine.start()
        await simulation.until(simulation.cluster.is_quiet)
        assert (await eu.table("cart").get("k", r=3)).value == "tea"

    RegionSimulation(shape=build_shape(replace(CART, sloppy=sloppy, pr=1))).run(scenario)


@pytest.mark.long
def test_an_isolated_region_takes_only_a_touch_without_overlapping_quorums() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us, cart = await simulation.connect_in("us"), eu.table("cart")
        for key in "refused", "local":
            await cart.put(key, "tea", ttl="10s")
        await simulation.passing(500)
        heal = simulation.regions.isolate("eu")
        await simulation.passing(4500)
        assert await cart.touch("local", ttl="1h", w=1)
        with pytest.raises(Unavailable, match="every region"):
            await cart.touch("refused", ttl="1h")
        await simulation.passing(5500)
        assert not (await us.table("cart").get("refused")).found
        heal()
        await simulation.passing(3000)
        assert not (await us.table("cart").get("refused")).found
        assert (await us.table("cart").get("local")).found

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_coordinator_outside_the_table_s_regions_ships_nothing() -> None:
    """No watermark between the table's regions would cover its backlog."""

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await eu.table("cart").put("k", "tea", ttl="3s")
        await simulation.passing(500)
        simulation.cluster.network.regions["raw"] = "ap"
        calls, response = Calls(simulation.cluster, "raw"), asyncio.Future()
        touch = Touch(TOUCH, calls.next_id(), 1000, 0, CART.id, b"k", b"", 3_600_000, 1)
        calls.call("ap1", touch, response.set_result, 2000.0)
        assert (await response)[2] is True
        simulation.regions.destroy("ap")
        simulation.regions.destroy("eu")
        await simulation.passing(3000)
        assert (await (await simulation.connect_in("us")).table("cart").get("k")).found

    RegionSimulation(shape=THREE_REGIONS._replace(partitions=64, tables=(CART,))).run(scenario)
