"""Batches, queries, watches, touches, expiry and collection on tables with one global quorum."""

import asyncio

import pytest
from simulator.distant_regions import DistantRegions
from simulator.simulated_regions import STOCK

from dynamo.model.keys import register_key
from dynamo_client import Database

pytestmark = pytest.mark.slow
long = pytest.mark.long


@pytest.mark.parametrize(
    ("round_trip_ms", "away"),
    [
        (80, "eu"),
        pytest.param(80, "ap", marks=long),
        pytest.param(300, "", marks=long),
        pytest.param(300, "eu", marks=long),
    ],
)
@pytest.mark.parametrize("name", ["stock", pytest.param("alarm", marks=long)])
def test_every_operation_works_with_a_majority(name: str, round_trip_ms: int, away: str) -> None:
    async def scenario(simulation: DistantRegions, _: Database) -> None:
        db = await simulation.connect_in("us", timeout_ms=1000 if round_trip_ms == 80 else 2000)
        table = db.strong(name) if name == "stock" else db.table(name)
        await simulation.passing(1000)
        if away:
            simulation.regions.isolate(away)
            await simulation.passing(3000)
        await table.put("first", 0)
        changes = aiter(table.watch(existing=True))
        assert (await anext(changes)).key in ("first", b"first")
        keys = [f"k{number}" for number in range(20)]
        results = await table.batch_put([(key, 1) for key in keys])
        assert not [each for each in results if isinstance(each, Exception)]
        assert [item.value for item in await table.batch_get(keys)] == [1] * 20
        seen = set()
        while len(seen) < 20:
            seen |= {(await anext(changes)).key} - {"first", b"first"}
        await table.put("k0", 2, sort_key="s", ttl="3s")
        assert await table.touch("k0", sort_key="s", ttl="4s")
        assert [entry.value async for entry in table.query("k0")] == [1, 2]
        await simulation.passing(5000)
        assert not (await table.get("k0", sort_key="s")).found

    DistantRegions(round_trip_ms).run(scenario)


@long
def test_a_global_read_asks_the_nearest_majority() -> None:
    async def scenario(simulation: DistantRegions, _: Database) -> None:
        clients = [await simulation.connect_in("us", reads=each) for each in ("client", "server")]
        await simulation.passing(2000)
        await clients[0].table("alarm").batch_put([(f"k{number}", 1) for number in range(10)])
        await simulation.passing(300)
        for number in range(10):
            for db in clients:
                assert await simulation.measure_ms(db.table("alarm").get(f"k{number}")) < 30
            assert await simulation.measure_ms(clients[0].strong("stock").get(f"k{number}")) < 30

    simulation = DistantRegions(200)
    network = simulation.cluster.network
    for here, region in network.regions.items():
        for there, other in network.regions.items():
            if {region, other} == {"us", "ap"}:
                network.route(here, there).wan_ms = 10.0
    simulation.run(scenario)


@long
def test_expiry_continues_without_a_region_and_collection_waits_for_it() -> None:
    async def scenario(simulation: DistantRegions, _: Database) -> None:
        def count_registers() -> int:
            key = register_key(simulation.cluster.item(STOCK.id, b"k"))
            machines = simulation.cluster.machines.values()
            return sum(each.process.store.engine.get(key) is not None for each in machines)

        table = (await simulation.connect_in("us")).strong("stock")
        await table.put("k", 1, ttl="4s")
        heal = simulation.regions.isolate("eu")
        await simulation.passing(3000)
        deletion = await asyncio.wait_for(anext(aiter(table.watch())), 20)
        assert not deletion.found
        await simulation.passing(8000)
        assert count_registers() == 5
        heal()
        await simulation.until(lambda: count_registers() == 0)
        assert not (await table.get("k")).found

    DistantRegions(exchange_interval_ms=500, tombstone_age_ms=1000).run(scenario)
