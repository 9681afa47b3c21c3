"""Strong tables across regions: one proposer per item, its latency, and failover."""

import asyncio

import pytest
from simulator.distant_regions import DistantRegions

from dynamo.strong.ballot_round import VoterSet
from dynamo.strong.routing import HomeRouter
from dynamo_client import Conflict, Database, DynamoError, OutcomeUnknown, Unavailable

pytestmark = pytest.mark.slow
long = pytest.mark.long

REGIONS = ("eu", "us", "ap")
ROUND_TRIP_MS = 80
FAULTS = {
    "isolated": lambda regions: regions.isolate("eu"),
    "outbound": lambda regions: regions.mute("eu"),
    "inbound": lambda regions: regions.mute("eu", inbound=True),
    "frozen": lambda regions: regions.freeze("eu"),
    "destroyed": lambda regions: regions.destroy("eu"),
}


@pytest.mark.parametrize(
    ("name", "home"), [("orders", "us"), pytest.param("stock", "eu", marks=long)]
)
def test_a_write_from_home_and_any_read_take_one_round_trip(name: str, home: str) -> None:
    async def scenario(simulation: DistantRegions, _: Database) -> None:
        clients = {region: await simulation.connect_in(region) for region in REGIONS}
        await simulation.passing(1000)
        table, measure_ms = clients[home].strong(name), simulation.measure_ms
        for key in "abc":
            assert await measure_ms(table.put(key, 0)) <= 2 * ROUND_TRIP_MS + 10
            assert await measure_ms(table.put(key, 1)) <= ROUND_TRIP_MS + 10
            for db in clients.values():
                assert await measure_ms(db.strong(name).get(key)) <= ROUND_TRIP_MS + 10
            assert (
                await measure_ms(clients["ap"].strong(name).put(key, 2)) <= 2 * ROUND_TRIP_MS + 10
            )
            assert await measure_ms(table.put(key, 3)) <= ROUND_TRIP_MS + 10
        assert simulation.count("forwards") == 0  # the clients know the home region

    DistantRegions().run(scenario)


@long
@pytest.mark.parametrize("round_trip_ms", [10, 300])
def test_the_default_timeouts_suit_any_distance(round_trip_ms: int) -> None:
    async def scenario(simulation: DistantRegions, _: Database) -> None:
        tables = [(await simulation.connect_in(each)).strong("stock") for each in REGIONS]
        await simulation.passing(2000)
        for number, table in enumerate(tables):
            await table.put(f"new {number}", 0)
        await tables[0].put("shared", 0)
        for _round in range(3):
            await asyncio.gather(*(table.put("shared", 1) for table in tables))
        assert (await tables[2].get("shared")).version == 10

    DistantRegions(round_trip_ms).run(scenario)


async def _write_from_all_regions(simulation: DistantRegions, _: Database) -> list[float]:
    """Write one item 30 times a second through a node of each region. Return the latencies."""
    latencies_ms: list[float] = []

    async def write(region: str, number: int) -> None:
        began_ms = simulation.world.now
        if await simulation.put_through(f"{region}{number % 3 + 1}", b"k", b"%d" % number):
            latencies_ms.append(simulation.world.now - began_ms)

    await simulation.passing(1000)
    async with asyncio.TaskGroup() as tasks:
        for number in range(90):
            tasks.create_task(write(REGIONS[number % 3], number // 3))
            await simulation.passing(1000 / 30)
    return latencies_ms


def test_an_item_written_from_three_regions_has_no_failure() -> None:
    latencies_ms = DistantRegions().run(_write_from_all_regions)
    assert len(latencies_ms) == 90
    assert max(latencies_ms) <= 3 * ROUND_TRIP_MS + 20


@long
def test_proposers_would_compete_without_routing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HomeRouter, "_choose_owner", lambda *_: None)
    assert len(DistantRegions().run(_write_from_all_regions)) < 90


@pytest.mark.parametrize(
    "fault", ["inbound", *(pytest.param(each, marks=long) for each in FAULTS if each != "inbound")]
)
@pytest.mark.parametrize("through", ["node", pytest.param("client", marks=long)])
def test_writes_resume_without_the_home_region_and_return_to_it(fault: str, through: str) -> None:
    async def scenario(simulation: DistantRegions, _: Database) -> None:
        us = await simulation.connect_in("us")

        async def write() -> bool:
            if through == "node":
                return await simulation.put_through("us1", b"k", b"v")
            try:
                await us.strong("stock").put("k", 1)
            except DynamoError:
                return False
            return True

        await simulation.passing(1000)
        assert await write()
        heal, began_ms = FAULTS[fault](simulation.regions), simulation.world.now
        while simulation.world.now < began_ms + 3500:
            is_late = simulation.world.now > began_ms + 1500
            assert await write() or not is_late
            await simulation.passing(100)
        assert await simulation.measure_ms(write()) <= ROUND_TRIP_MS + 10
        if heal is not None:
            heal()
            began_ms, home = simulation.world.now, simulation.regions.list_machines("eu")
            while not any(each.process.kernel.state.metrics.put_ok.count > 1 for each in home):
                assert await write()
                assert simulation.world.now < began_ms + 5000

    DistantRegions().run(scenario)


@long
def test_a_forwarded_write_is_unknown_only_if_it_may_have_been_applied() -> None:
    async def scenario(simulation: DistantRegions, eu: Database) -> None:
        await simulation.passing(1000)
        heal = simulation.regions.mute("us", inbound=True)
        assert (await simulation.send_put("us1", b"k", b"1")).unknown
        assert (await eu.strong("stock").get("k")).found
        await simulation.passing(2000)
        assert not (await simulation.send_put("us1", b"other", b"1")).unknown
        heal()
        await simulation.passing(3000)
        assert not (await eu.strong("stock").get("other")).found

        for node in ("eu1", "eu2", "eu3"):
            simulation.get_state(node).admission.shut()
        forwards = simulation.count("forwards")
        assert await simulation.put_through("us1", b"refused", b"1")
        assert simulation.count("forwards") == forwards + 1

    DistantRegions().run(scenario)


@long
def test_nodes_that_disagree_about_the_proposer_forward_once() -> None:
    async def scenario(simulation: DistantRegions, _: Database) -> None:
        await simulation.passing(1000)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                HomeRouter,
                "_choose_owner",
                lambda router, *_: "us1" if router._state.me == "eu1" else "eu1",
            )
            assert await simulation.put_through("us1", b"k", b"1")
        assert simulation.count("forwards") == 1

    DistantRegions().run(scenario)


@long
def test_two_votes_would_sell_the_last_unit_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VoterSet, "is_quorum", lambda _, nodes: len(nodes) >= 2)
    with pytest.raises(AssertionError, match="sold"):
        test_the_last_unit_is_sold_once_while_home_fails("outbound", 3000)


@long
@pytest.mark.parametrize("fault", ["outbound", "inbound", "frozen"])
@pytest.mark.parametrize("delay_ms", [0, 45, 1000, 3000])
def test_the_last_unit_is_sold_once_while_home_fails(fault: str, delay_ms: int) -> None:
    """Both sides sell `delay_ms` after the fault. Home's attempt may arrive after the outage."""

    async def scenario(simulation: DistantRegions, _: Database) -> None:
        clients = [await simulation.connect_in(each, timeout_ms=1500) for each in ("eu", "us")]
        version = await clients[0].strong("stock").put("k", "unsold")
        await simulation.passing(2000)  # until the round trips are measured

        async def sell(db: Database, buyer: str) -> str:
            """Return the buyer if the sale was applied, otherwise an empty string."""
            try:
                await db.strong("stock").put("k", buyer, if_version=version)
            except OutcomeUnknown as unknown:
                await healed.wait()
                outcome = await db.outcome(unknown.operation_id, timeout_ms=5000)
                assert outcome != "unknown"
                return buyer if outcome == "applied" else ""
            except Conflict, Unavailable:
                return ""
            return buyer

        healed, heal = asyncio.Event(), FAULTS[fault](simulation.regions)
        await simulation.passing(delay_ms)
        sales = asyncio.gather(sell(clients[0], "eu"), sell(clients[1], "us"))
        await simulation.passing(1600)
        heal()
        await simulation.passing(3000)
        healed.set()
        buyers = [*filter(None, await sales)]
        assert len(buyers) == 1, f"sold to {buyers}"
        for db in clients:
            item = await db.strong("stock").get("k")
            assert (item.value, item.version) == (buyers[0], version + 1)

    DistantRegions().run(scenario)
