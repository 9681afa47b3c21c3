"""A quorum that the client derived from a table's N is never reported as the caller's mistake."""

import asyncio
from contextlib import suppress

import pytest
from simulator.simulated_loop import CLIENT, ClientProcess, Simulation

from dynamo.testing.runner.scenario import TABLES, ScenarioConfig
from dynamo_client import Database, Unavailable, connect

pytestmark = pytest.mark.slow

SHAPE = ScenarioConfig(nodes=3, spares=0, tracks=0, partitions=16, tables=TABLES[:1])


@pytest.mark.parametrize("request_kind", ["watch", "touch", "scan in a session"])
def test_a_request_outlasts_a_lower_n(request_kind: str) -> None:
    process = ClientProcess(CLIENT)

    async def use_stale_view(simulation: Simulation) -> None:
        async with connect(simulation.cluster.config.nodes[0].seed) as db:
            cart = db.table("cart")
            changes = cart.watch()
            await changes.begin()
            await cart.put("k", 1)
            await changes._stream.poll(wait=True)
            process.pause()
            await asyncio.sleep(0)
            assert db.view().table("cart").n == 3
            if request_kind == "watch":
                assert (await anext(changes)).values == [1]
            elif request_kind == "touch":
                assert await cart.touch("k", ttl="1h")
            else:
                with suppress(Unavailable):
                    assert [each.value async for each in db.session().table("cart").scan()] == [1]

    async def scenario(simulation: Simulation, db: Database) -> None:
        stale = asyncio.create_task(use_stale_view(simulation), context=process.context)
        await simulation.until(lambda: process.pauses > 0)
        await db.alter_table("cart", n=1, r=1, w=1)
        while (await db.tables())["cart"]["settling"]:
            await simulation.passing(10)
        process.resume()
        await stale

    Simulation(1, SHAPE).run(scenario)
