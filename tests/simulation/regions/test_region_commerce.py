"""Carts, logins and catalogs in several regions."""

import asyncio

import pytest
from simulator.region_repair import build_shape
from simulator.simulated_regions import CARDS, EVERYWHERE, MAJORITY, THREE_REGIONS, RegionSimulation

from dynamo_client import Database, InvalidRequest, Unavailable

pytestmark = pytest.mark.slow

BOTH = dict(EVERYWHERE[:2])
TWO_REGIONS = build_shape(CARDS)
DETECTED_MS = 4500
SHIPPED_MS = 5000


def test_isolated_regions_change_one_cart() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        here = eu.carts(regions=BOTH)
        await here.add("ann", "mug", 2)
        await here.add("ann", "pot")
        await simulation.passing(SHIPPED_MS)
        there = (await simulation.connect_in("us")).carts()
        heal = simulation.regions.isolate("eu")
        await simulation.passing(DETECTED_MS)
        for carts in here, there:
            await carts.add("ann", "tea", request_id="retried in the other region")
        await here.set_quantity("ann", "mug", 0, seen=await here.get("ann"))
        await there.add("guest", "mug", 3)
        with pytest.raises(Unavailable):
            await there.merge("guest", into="ann")
        await there.set_quantity("ann", "pot", 2, seen=await there.get("ann"))
        heal()
        await simulation.passing(SHIPPED_MS)
        await there.merge("guest", into="ann")
        await simulation.passing(SHIPPED_MS)
        for carts in here, there:
            assert (await carts.get("ann")).lines == {"mug": 3, "pot": 2, "tea": 1}
            assert (await carts.get("guest")).lines == {}

    RegionSimulation(shape=TWO_REGIONS).run(scenario)


@pytest.mark.parametrize("is_node_down", [False, True])
def test_a_merge_follows_the_latest_changes_of_another_region(is_node_down: bool) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        here = eu.carts(regions=BOTH)
        await here.add("guest", "mug")
        there = (await simulation.connect_in("us")).carts()
        if is_node_down:
            simulation.cluster.machines["eu3"].kill()
        await simulation.passing(SHIPPED_MS)
        await here.set_quantity("guest", "mug", 0, seen=await here.get("guest"))
        await here.add("guest", "tea")
        assert (await there.merge("guest", into="ann")).lines == {"tea": 1}

    RegionSimulation(shape=TWO_REGIONS).run(scenario)


def test_listings_agree_after_isolated_regions_moved_a_product() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        here = eu.catalog(list_by=["category"], regions=BOTH)
        await here.put_all({id: {"category": "tea"} for id in ("kept", "moved")})
        await simulation.passing(SHIPPED_MS)
        there = (await simulation.connect_in("us")).catalog(list_by=["category"])
        heal = simulation.regions.isolate("eu")
        await simulation.passing(DETECTED_MS)
        await here.delete("kept")
        await here.put("moved", {"category": "pots"})
        assert [*(await here.list(category="pots")).products] == ["moved"]
        await simulation.passing(100)
        await there.put_all({"kept": {"category": "tea"}, "moved": {"category": "cups"}})
        heal()
        await simulation.passing(SHIPPED_MS)
        for catalog in here, there:
            for category, ids in ("tea", ["kept"]), ("pots", []), ("cups", ["moved"]):
                assert [*(await catalog.list(category=category)).products] == ids

    RegionSimulation(shape=TWO_REGIONS).run(scenario)


def test_an_isolated_region_does_not_verify_a_login_that_ended_elsewhere() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        here = eu.logins(regions=dict(MAJORITY))
        ann, bob, kept = [await here.start(user) for user in ("ann", "bob", "cy")]
        there = (await simulation.connect_in("us")).logins()
        assert await there.find(ann)
        heal = simulation.regions.isolate("eu")
        await simulation.passing(DETECTED_MS)
        await there.end(ann)
        await there.end_all("bob")
        assert await there.find(kept)
        late = await there.start("dan")
        for token in ann, bob:
            with pytest.raises(Unavailable):
                await here.find(token)
        assert not (await here.find(kept, allow_unverified=True)).verified
        with pytest.raises(Unavailable):  # not None, which would sign the user out
            await here.find(late, allow_unverified=True)
        heal()
        await simulation.passing(SHIPPED_MS)
        for logins in here, there:
            assert (await logins.find(ann), await logins.find(bob)) == (None, None)
            assert (await logins.find(kept)).verified

    RegionSimulation(shape=THREE_REGIONS._replace(tables=(CARDS,))).run(scenario)


def test_logins_refuse_a_table_with_a_quorum_in_each_region() -> None:
    async def scenario(_: RegionSimulation, eu: Database) -> None:
        await eu.create_table("logins", regions=BOTH)
        with pytest.raises(InvalidRequest, match="quorum=global"):
            await eu.logins().start("ann")

    RegionSimulation(shape=TWO_REGIONS).run(scenario)


def test_the_round_trips_of_a_distant_client() -> None:
    """The tables are in eu, so a call from us lasts as many gets as it has round trips."""

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await eu.carts().add("ann", "mug")
        token = await eu.logins().start("ann")
        products = {str(number): {"category": "tea"} for number in range(30)}
        await eu.catalog(list_by=["category"]).put_all(products)
        await simulation.passing(SHIPPED_MS)
        us = await simulation.connect_in("us")
        catalog = us.catalog(list_by=["category"])
        clock = asyncio.get_running_loop().time

        async def measure(call) -> float:
            start = clock()
            await simulation.start_in("us", call)
            return clock() - start

        round_trip = await measure(us.table("cards").get("any"))
        durations = [
            await measure(us.carts().add("ann", "mug")),
            await measure(us.carts().get("ann")),
            await measure(us.logins().find(token)),
            await measure(catalog.get("7")),
            await measure(catalog.list(category="tea", limit=24)),
        ]
        assert [round(each / round_trip) for each in durations] == [1, 1, 1, 1, 2]

    RegionSimulation(shape=TWO_REGIONS).run(scenario)
