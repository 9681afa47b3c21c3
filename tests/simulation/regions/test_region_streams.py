"""Change streams and consumer groups whose cursor moves to another region."""

import asyncio
from dataclasses import replace

import pytest
from simulator.simulated_regions import CART, THREE_REGIONS, RegionSimulation
from simulator.simulated_shipping import WITH_FALLBACKS, ShippingSimulation

from dynamo.model.watermarks import Watermarks
from dynamo.repair.handoff.delivery import HintDelivery
from dynamo_client import CursorTooOld, Database

pytestmark = pytest.mark.slow

WARM_MS = 3000


async def collect(changes, until_ms: float) -> set[bytes]:
    keys: set[bytes] = set()

    async def consume() -> None:
        async for change in changes:
            keys.add(change.key)

    task = asyncio.ensure_future(consume())
    await asyncio.wait([task], timeout=until_ms / 1000)
    if task.done():
        task.result()
    task.cancel()
    await asyncio.wait([task])
    return keys


async def move_cursor(simulation: RegionSimulation, eu: Database) -> set[bytes]:
    """Consume in eu, which misses a write of us; return what the cursor then delivers in us."""
    us = await simulation.connect_in("us")
    await simulation.passing(WARM_MS)
    changes = eu.table("cart").watch()
    await changes.begin()
    await us.table("cart").put("early", 1)
    assert await collect(changes, 8000) == {b"early"}
    for here in simulation.regions.list_machines("us"):
        for region in ("eu", "ap"):
            for there in simulation.regions.list_machines(region):
                simulation.cluster.network.silence(here.name, there.name)
    await us.table("cart").put("missed", 2)
    assert await collect(changes, 2000) == set()
    return await collect(us.table("cart").watch(changes.cursor), 500)


@pytest.mark.long
def test_a_cursor_resumes_in_another_region_with_what_it_has_not_delivered() -> None:
    assert RegionSimulation().run(move_cursor) == {b"missed"}


@pytest.mark.long
@pytest.mark.parametrize("trusts_samples", [False, True])
def test_a_standby_waits_for_the_watermark_of_a_third_region(
    monkeypatch: pytest.MonkeyPatch, trusts_samples: bool
) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> set[bytes]:
        us, ap = await simulation.connect_in("us"), await simulation.connect_in("ap")
        await simulation.passing(WARM_MS)
        changes = eu.table("cart").watch()
        await changes.begin()
        simulation.regions.isolate("ap", "eu")
        await ap.table("cart").put("missed", 1)
        seen = await collect(changes, 8000)
        return seen | await collect(us.table("cart").watch(changes.cursor), 500)

    if trusts_samples:
        monkeypatch.setattr(Watermarks, "of", lambda *_: 1 << 60)
    # Anti-entropy would bring the write to eu by way of us.
    shape = THREE_REGIONS._replace(
        timing=replace(THREE_REGIONS.timing, exchange_interval_ms=60_000)
    )
    assert RegionSimulation(shape=shape).run(scenario) == (set() if trusts_samples else {b"missed"})


@pytest.mark.long
@pytest.mark.parametrize("fallbacks_are_up", [True, False])
def test_a_standby_does_not_pass_a_write_that_only_hints_hold(
    monkeypatch: pytest.MonkeyPatch, fallbacks_are_up: bool
) -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> set[bytes]:
        us = await simulation.connect_in("us")
        await simulation.passing(WARM_MS)
        changes = eu.table("cart").watch()
        await changes.begin()
        writer, *others = simulation.list_owners_in("eu", CART, b"hinted")
        for other in others:
            simulation.cluster.network.silence(writer, other)
        await simulation.passing(600)
        await simulation.put(writer, CART, b"hinted", b"\x01")
        await simulation.until(lambda: len(simulation.list_holders(CART, b"hinted")) == 4)
        for machine in simulation.regions.list_machines("eu"):
            if machine.name == writer or not (fallbacks_are_up or machine.name in others):
                machine.kill()
        seen = await collect(changes, 8000)
        return seen | await collect(us.table("cart").watch(changes.cursor), 500)

    monkeypatch.setattr(HintDelivery, "_fill_window", lambda *_: [])
    assert ShippingSimulation(shape=WITH_FALLBACKS).run(scenario) == {b"hinted"}


@pytest.mark.long
def test_a_standby_advances_while_one_owner_is_down_and_has_hints() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> set[bytes]:
        us = await simulation.connect_in("us")
        await simulation.passing(WARM_MS)
        changes = eu.table("cart").watch()
        await changes.begin()
        simulation.cluster.machines[simulation.list_owners_in("eu", CART, b"seen")[0]].kill()
        await eu.table("cart").put("seen", 1)
        assert await collect(changes, 8000) == {b"seen"}
        return await collect(us.table("cart").watch(changes.cursor), 500)

    assert ShippingSimulation(shape=WITH_FALLBACKS).run(scenario) == set()


def test_a_cursor_without_a_position_in_the_region_is_refused() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        cursors = {}
        for name in ("cart", "cards", "alarm"):
            changes = eu.table(name).watch()
            await changes.begin()
            cursors[name] = changes.cursor
            await eu.table(name).put("k", 1)
        with pytest.raises(CursorTooOld, match="taken in region 'eu'"):
            await anext(us.table("cart").watch(cursors["cart"]))
        for name in ("cards", "alarm"):  # these have the same members from everywhere
            assert (await anext(us.table(name).watch(cursors[name]))).key == b"k"

    RegionSimulation().run(scenario)


@pytest.mark.long
def test_a_group_continues_in_another_region_after_a_loss() -> None:
    async def scenario(simulation: RegionSimulation, db: Database) -> None:
        eu = await simulation.connect_in("eu", timeout_ms=3000)
        us = await simulation.connect_in("us", timeout_ms=3000)
        await simulation.passing(WARM_MS)
        async with eu.table("cart").group("mailer", eu.strong("stock"), slices=2) as group:
            await us.table("cart").put("first", 1)
            assert await collect(group, 2000) == {b"first"}
        simulation.regions.destroy("eu")
        await us.table("cart").put("second", 2)
        async with us.table("cart").group("mailer", us.strong("stock")) as group:
            assert b"second" in await collect(group, 2000)

    RegionSimulation().run(scenario)
