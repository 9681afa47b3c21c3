"""The watermark is a true bound, and recovers. `WatermarkChecker` runs in every scenario."""

from dataclasses import replace
from itertools import product

import pytest
from simulator.simulated_shipping import (
    CART,
    DOCUMENT,
    TWO_REGIONS,
    WITH_FALLBACKS,
    ShippingSimulation,
)

from dynamo.kernel.shipping import Shipping
from dynamo.regions.outbox import Backlog
from dynamo.regions.state import RegionState
from dynamo.regions.watermark import WatermarkService
from dynamo.ring.quorums import OwnerQuorum
from dynamo.testing.cluster.store import Violation
from dynamo_client import Database

pytestmark = pytest.mark.slow

FIND = RegionState.find_quorum


async def measure_lag_ms(simulation: ShippingSimulation, node: str = "us1") -> int:
    """Return the highest age of the watermark from eu during a second."""
    lags = []
    for _ in range(20):
        lags.append(simulation.clock.wall_ms() - simulation.get_watermark_ms(node, "eu"))
        await simulation.passing(50)
    return max(lags)


def test_the_watermark_waits_for_a_zone_that_is_cut_off() -> None:
    """The zone has one owner of each partition, and has not heard that the table is now strict."""

    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        cluster = simulation.cluster
        zone = {at.name for at in cluster.config.nodes if (at.region, at.zone) == ("eu", "b")}
        (owner,) = zone.intersection(simulation.list_owners_in("eu", CART, b"k"))
        await simulation.wait_for_watermark()
        for node, other in product(sorted(zone), sorted(cluster.machines.keys() - zone)):
            cluster.network.silence(node, other)
            for connection in cluster.network.between(node, other):
                connection.break_("cut off", (0.0, 0.0))
        await simulation.passing(500)
        await (await simulation.connect_in("us")).alter_table("cart", sloppy=False)
        await simulation.put(owner, CART, b"k", b"v")
        written_ms = simulation.clock.wall_ms()
        await simulation.passing(4000)
        assert set(simulation.list_holders(CART, b"k")) <= zone
        assert simulation.get_watermark_ms("us1", "eu") < written_ms

    shape = WITH_FALLBACKS._replace(zones=("a", "b", "c"), tables=(CART,), partitions=16)
    ShippingSimulation(shape=shape).run(scenario)


def test_a_destroyed_region_loses_only_writes_after_the_watermark() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await simulation.put("eu1", CART, b"kept", b"v")
        await simulation.wait_for_watermark()
        assert await measure_lag_ms(simulation) < 1000
        lost_ms = simulation.clock.wall_ms()
        await simulation.put("eu1", CART, b"lost", b"v")
        simulation.regions.destroy("eu")
        await simulation.passing(3000)
        assert len(simulation.list_holders(CART, b"kept")) == 3
        assert not simulation.list_holders(CART, b"lost")
        status = simulation.get_status("us1", "eu")
        assert lost_ms - 1000 < status["watermark_ms"] <= lost_ms
        assert status["lag_ms"] > 2700
        for machine in simulation.regions.list_machines("us"):
            machine.kill()
        simulation.cluster.machines["us1"].start()
        await simulation.passing(100)
        assert simulation.get_status("us1", "eu")["watermark_ms"] == status["watermark_ms"]

    ShippingSimulation().run(scenario)


@pytest.mark.long
def test_an_outage_shows_after_all_clocks_were_set_back() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        for offset_ms in (3_600_000, 0):
            for machine in simulation.cluster.machines.values():
                machine.clock.offset_ms = offset_ms
            await simulation.passing(2000)
        simulation.regions.isolate("eu")
        await simulation.passing(2000)
        assert 1700 < simulation.get_status("us1", "eu")["lag_ms"] < 3000

    ShippingSimulation().run(scenario)


async def lose_a_backlog(simulation: ShippingSimulation, fault: str = "kill") -> None:
    """Stop eu1 between acknowledging a write and shipping it."""
    await simulation.settle()
    await simulation.put("eu1", CART, b"k", b"v")
    getattr(simulation.cluster.machines["eu1"], fault)()


@pytest.mark.parametrize("fault", ["kill", pytest.param("lose_disk", marks=pytest.mark.long)])
def test_it_recovers_after_a_restart(fault: str) -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await lose_a_backlog(simulation, fault)
        simulation.cluster.machines["eu1"].start()
        await simulation.wait_for_watermark()
        assert simulation.counts["watermark checks"] == 1
        await simulation.passing(600)
        assert await measure_lag_ms(simulation) < 1000
        await simulation.until(lambda: simulation.get_status("us1", "eu")["lag_ms"] < 1000)

    ShippingSimulation().run(scenario)


def test_it_recovers_while_a_node_stays_down() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await lose_a_backlog(simulation)
        simulation.cluster.machines["us3"].kill()
        await simulation.wait_for_watermark()
        await simulation.put("eu2", CART, b"later", b"v")
        await simulation.wait_for_watermark()
        assert simulation.counts["watermark checks"] == 2
        assert await measure_lag_ms(simulation) < 1000

    ShippingSimulation().run(scenario)


@pytest.mark.long
@pytest.mark.parametrize(("w", "down"), [(2, ["eu1", "eu2"]), (1, ["eu1"]), (2, ["us2", "us3"])])
def test_it_stops_while_a_write_quorum_is_down(w: int, down: list[str]) -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await simulation.put("eu1", CART, b"k", b"v")
        for node in down:
            simulation.cluster.machines[node].kill()
        await simulation.passing(4000)
        assert simulation.get_status("us1", "eu")["lag_ms"] > 3700
        if "eu1" in down:
            assert simulation.get_status("eu3", "us")["waits_for"] == down

    ShippingSimulation(shape=TWO_REGIONS._replace(tables=(replace(CART, w=w),))).run(scenario)


@pytest.mark.parametrize("fault", ["kill", pytest.param("cut", marks=pytest.mark.long)])
def test_the_lag_covers_a_write_whose_only_copy_is_on_a_node_that_is_down(fault: str) -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await simulation.settle()
        cluster = simulation.cluster
        others = [node for node in cluster.machines if node != "eu1"]
        for node in others:
            cluster.network.route("eu1", node).blocked += 1
            for connection in cluster.network.between("eu1", node):
                connection.break_("cut", (0.0, 0.0))
        await simulation.send_put("eu1", CART, b"k", b"v", w=1)
        written_ms = simulation.clock.wall_ms()
        if fault == "kill":
            cluster.machines["eu1"].kill()
        await simulation.passing(6000)
        assert [n for n in cluster.machines if simulation.get_record(n, CART, b"k")] == ["eu1"]
        assert simulation.get_status("us1", "eu")["watermark_ms"] <= written_ms
        assert simulation.get_status("eu2", "us")["waits_for"] == ["eu1"]
        for node in others:
            cluster.network.route("eu1", node).blocked -= 1
        if fault == "kill":
            cluster.machines["eu1"].start()
        await simulation.until(lambda: simulation.get_status("us1", "eu")["lag_ms"] < 1000)
        assert len(simulation.list_holders(CART, b"k") & {"us1", "us2", "us3"}) >= 2

    ShippingSimulation().run(scenario)


async def strand_a_hint(simulation: ShippingSimulation, eu: Database) -> None:
    """A write's only copies are on a dead coordinator and in a hint that cannot be delivered."""
    cluster = simulation.cluster
    coordinator, *others = owners = simulation.list_owners_in("eu", CART, b"k")
    fallbacks = [f"eu{n}" for n in range(1, 6) if f"eu{n}" not in owners]
    await simulation.settle()
    cuts = [(one, two) for one in (coordinator, *fallbacks) for two in others]
    for one, two in cuts:
        cluster.network.route(one, two).blocked += 1
        for connection in cluster.network.between(one, two):
            connection.break_("cut", (0.0, 0.0))
    await simulation.passing(20)
    await simulation.put(coordinator, CART, b"k", b"v")
    cluster.machines[coordinator].kill()
    for fallback in fallbacks:
        cluster.machines[fallback].process.kernel.components.hints.page = lambda *_: []
    for one, two in cuts:
        cluster.network.route(one, two).blocked -= 1
    await simulation.passing(5000)
    assert not simulation.counts["watermark checks"]
    for fallback in fallbacks:
        del cluster.machines[fallback].process.kernel.components.hints.page
    await simulation.wait_for_watermark()
    assert simulation.counts["watermark checks"] == 1


@pytest.mark.long
def test_it_waits_for_hints() -> None:
    ShippingSimulation(shape=WITH_FALLBACKS).run(strand_a_hint)


@pytest.mark.long
def test_it_covers_a_table_once_that_has_moved_in() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await simulation.put("eu1", CART, b"before", b"v")
        await eu.alter_table("cart", regions="eu:3,us:3")
        await simulation.put("eu1", CART, b"during", b"v")
        await simulation.until(lambda: not simulation.cluster.table(CART.id).is_settling)
        await simulation.wait_for_watermark()
        assert simulation.counts["watermark checks"] == 2

    tables = replace(CART, regions=(("eu", 3),)), DOCUMENT
    ShippingSimulation(shape=TWO_REGIONS._replace(tables=tables)).run(scenario)


async def return_without_the_wan(simulation: ShippingSimulation, eu: Database) -> None:
    """A node that the watermark ignored returns, and acknowledges a write that it cannot ship."""
    cluster = simulation.cluster
    cluster.machines["eu1"].kill()
    await simulation.passing(3000)
    assert await measure_lag_ms(simulation) < 1000
    for node in ("us1", "us2", "us3"):
        cluster.network.route("eu1", node).blocked += 1
    cluster.machines["eu1"].start()
    await simulation.passing(500)
    await simulation.put("eu1", CART, b"k", b"v")
    assert await measure_lag_ms(simulation) > 1000


@pytest.mark.long
def test_a_node_counts_again_when_it_returns() -> None:
    ShippingSimulation().run(return_without_the_wan)


async def restart_with_a_backlog(simulation: ShippingSimulation, eu: Database) -> None:
    await lose_a_backlog(simulation)
    simulation.cluster.machines["eu1"].start()
    await simulation.wait_for_watermark()


async def write_to_a_slow_region(simulation: ShippingSimulation, eu: Database) -> None:
    for node in ("us2", "us3"):
        simulation.cluster.machines[node].disk.slowness = 1500.0
    await simulation.put("eu1", CART, b"k", b"v")
    await simulation.wait_for_watermark()


@pytest.mark.long
def test_it_waits_for_w_disks() -> None:
    ShippingSimulation().run(write_to_a_slow_region)


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "owner", "name", "mutant"),
    [
        (write_to_a_slow_region, Backlog, "oldest_ms", lambda self: float("inf")),
        (restart_with_a_backlog, Backlog, "is_complete", property(lambda _: True, lambda *_: None)),
        (strand_a_hint, Shipping, "_has_handed_off", lambda *_: True),
        (return_without_the_wan, WatermarkService, "_is_valid", lambda *_: True),
        (
            write_to_a_slow_region,
            RegionState,
            "find_quorum",
            lambda *args: (FIND(*args)[0], OwnerQuorum(1)),
        ),
    ],
    ids=["unshipped writes", "lost backlogs", "hints", "a node's return", "W"],
)
def test_the_checker_fails_if_the_watermark_ignores(monkeypatch, scenario, owner, name, mutant):
    monkeypatch.setattr(owner, name, mutant, raising=False)
    with pytest.raises(Violation, match="watermark from eu"):
        ShippingSimulation(shape=WITH_FALLBACKS if owner is Shipping else TWO_REGIONS).run(scenario)
