"""The Python client prefers its region, fails over and fails back."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest
from simulator.simulated_regions import THREE_REGIONS, RegionSimulation

from dynamo_client import Database, InvalidRequest, OutcomeUnknown, Unavailable, Write, connect
from dynamo_client._cluster.failover import HOLD_MS_MIN

pytestmark = pytest.mark.slow

SHAPE = THREE_REGIONS._replace(limit_ms=300_000)


def list_seeds(simulation: RegionSimulation) -> list[str]:
    return [node.seed for node in simulation.cluster.config.nodes]


def destroy(simulation: RegionSimulation) -> None:
    simulation.regions.destroy("us")


def freeze(simulation: RegionSimulation) -> None:
    simulation.regions.freeze("us")


def freeze_majority(simulation: RegionSimulation) -> None:
    for machine in simulation.regions.list_machines("us")[:2]:
        machine.pause()


def test_every_kind_of_request_stays_in_the_region() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        assert (eu.region, us.region) == ("eu", "us")
        cart = us.table("cart")
        await simulation.passing(500)
        for key in "abcdef":
            began_ms = simulation.world.now
            await us.tables()
            await cart.put(key, 1)
            await cart.get(key)
            await cart.batch_put([Write(f"{key}{at}", 1) for at in range(4)])
            await cart.batch_get([f"{key}{at}" for at in range(4)])
            assert len([entry async for entry in cart.query(key)]) == 1
            await cart.touch(key, ttl="1h", w=1)  # a larger W waits for every region
            assert simulation.world.now - began_ms < 80

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.parametrize(
    "fault",
    [
        freeze,
        pytest.param(destroy, marks=pytest.mark.long),
        pytest.param(freeze_majority, marks=pytest.mark.long),
    ],
)
def test_a_client_fails_over_and_no_write_counts_twice(
    fault: Callable[[RegionSimulation], None],
) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        db = await simulation.connect_in("us", regions=["us", "ap", "eu"], timeout_ms=6000)
        counter = db.table("document").counter("visits")
        fault(simulation)
        began_ms = simulation.world.now
        increment = asyncio.ensure_future(counter.add())
        await asyncio.gather(db.table("cart").put("k", "tea"), db.table("cart").get("other"))
        assert db.region == "ap"
        assert simulation.world.now - began_ms < 5000
        assert list((await db.table("cart").get("k")).values) == ["tea"]
        with suppress(OutcomeUnknown, Unavailable):
            await increment
        assert await counter.get() <= 1

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_client_fails_back_once_its_region_is_stable() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        db = await simulation.connect_in("us", regions="us,eu")
        heal = simulation.regions.freeze("us")
        await simulation.until(lambda: db.region == "eu")
        await db.table("cart").put("k", "tea")
        for _ in range(2):
            heal()
            await simulation.passing(HOLD_MS_MIN * 0.6)
            heal = simulation.regions.freeze("us")
            await simulation.passing(3000)
            assert db.region == "eu"
        heal()
        healed_ms = simulation.world.now
        await simulation.until(lambda: db.region == "us")
        assert HOLD_MS_MIN <= simulation.world.now - healed_ms < 2 * HOLD_MS_MIN
        assert list((await db.table("cart").get("k")).values) == ["tea"]

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_client_stays_in_an_isolated_region_and_after_one_lost_node() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us", regions=["us", "eu"])
        simulation.regions.isolate("us")
        simulation.cluster.machines["eu1"].pause()
        for _ in range(10):
            await simulation.passing(500)
            await us.table("session").put("k", 1)
            assert (eu.region, us.region) == ("eu", "us")

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_client_of_one_region_never_fails_over_and_others_start_elsewhere() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        pinned = await simulation.connect_in("us", regions=["us"])
        unlisted = await simulation.connect_in("us")
        simulation.regions.destroy("us")
        await simulation.passing(4000)
        for request in pinned.table("cart").put("k", 1), pinned.table("cart").get("k"):
            with pytest.raises(Unavailable):
                await request
        assert pinned.region == "us"
        await unlisted.table("cart").put("k", 1)
        async with connect(*list_seeds(simulation), regions=["us", "ap"]) as late:
            assert late.region == "ap"

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_table_stored_elsewhere_moves_among_its_own_regions() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await eu.create_table("pair", regions={"us": 3, "eu": 3})
        witness = await simulation.connect_in("ap", regions=["ap"], timeout_ms=6000)
        moving = await simulation.connect_in("us", regions=["us", "ap"], timeout_ms=6000)
        heal = simulation.regions.freeze("us")
        for db in (witness, moving):
            await db.table("pair").put(
                "k", db is witness, (await db.table("pair").get("k")).context
            )
            changes = db.table("pair").watch(existing=True)
            assert (await anext(changes)).key == b"k"
        assert (witness.region, moving.region) == ("ap", "ap")
        assert list((await eu.table("pair").get("k")).values) == [False]
        heal()
        home = moving.view().table("pair")
        await simulation.until(lambda: witness.view().table("pair").serving != home.serving)

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_an_evicted_region_is_skipped_unless_it_is_the_only_one_listed() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        simulation.regions.destroy("us")
        await simulation.passing(2000)
        await eu.evict_region("us")
        seed = list_seeds(simulation)[0]
        async with connect(seed, regions=["us", "ap"]) as db:
            assert db.region == "ap"
        with pytest.raises(InvalidRequest, match="'us'"):
            await connect(seed, regions=["us"]).__aenter__()

    RegionSimulation(shape=SHAPE).run(scenario)


def test_regions_come_from_the_url_or_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        seed = list_seeds(simulation)[0]
        monkeypatch.setenv("DYNAMO_REGIONS", "us, eu")
        async with connect(seed) as us, connect(f"dynamo://{seed}?regions=ap,eu") as ap:
            assert (us.region, ap.region) == ("us", "ap")
        with pytest.raises(InvalidRequest, match="'ue'; use one of eu, us, ap"):
            await connect(seed, regions=["us", "ue"]).__aenter__()

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.parametrize("regions", [3, [1], ["eu", ""], "eu,,us", {"eu"}])
def test_malformed_regions_are_refused_before_connecting(regions) -> None:
    with pytest.raises(InvalidRequest):
        connect("127.0.0.1:7400", regions=regions)
