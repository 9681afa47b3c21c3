"""Evicting a lost region: nothing decided is lost, and the evicted nodes stay out."""

import pytest
from simulator.region_loss import EVEN, lose, settle, wait_until_unlinked
from simulator.simulated_regions import ALARM, CARDS, CART, STOCK, THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.membership.reconfiguration import eviction
from dynamo.messages.events import Received
from dynamo.model.types import TableId
from dynamo.strong import proposers
from dynamo.strong.ballot_round import VoterSet
from dynamo.testing.faults.membership import MemberFaults
from dynamo_client import Database, InvalidRequest, Unavailable

pytestmark = pytest.mark.slow

THREE = THREE_REGIONS._replace(partitions=64, tables=(CART, STOCK, ALARM))
TWO = THREE_REGIONS._replace(
    nodes=4,
    regions=("eu", "us"),
    partitions=16,
    tables=(
        TableConfig("cart", TableId(1), regions=EVEN),
        TableConfig("stock", TableId(4), conflict_rule="strong", regions=EVEN),
        TableConfig("alarm", TableId(5), conflict_rule="lww", regions=EVEN, quorum="global"),
    ),
)
KEYS = [f"k{number}" for number in range(12)]


async def write_all(db: Database, value: int, keys: list[str] = KEYS) -> None:
    for key in keys:
        await db.strong("stock").put(key, value)
        await db.table("alarm").put(key, value)


async def read_all(db: Database, keys: list[str] = KEYS) -> set[object]:
    found: set[object] = set()
    for key in keys:
        item = await db.strong("stock").get(key)
        found.add(item.value if item.found else None)
        found.update(list((await db.table("alarm").get(key)).values) or [None])
    return found


@pytest.mark.parametrize("lost", ["eu", pytest.param("us", marks=pytest.mark.long)])
def test_one_command_resumes_two_regions_with_nothing_lost(lost: str) -> None:
    survivor = "us" if lost == "eu" else "eu"

    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        machines = simulation.cluster.machines
        db = await simulation.connect_in(survivor, timeout_ms=5000)
        machines[f"{survivor}1"].kill()
        await write_all(await simulation.connect_in(lost, timeout_ms=5000), 1, KEYS[:4])
        with pytest.raises(InvalidRequest, match="still reachable"):
            await db.evict_region(lost, force=True)
        await lose(simulation, lost)
        machines[f"{survivor}1"].start()
        await simulation.passing(1000)
        if lost == "eu":
            with pytest.raises(InvalidRequest, match="--force"):
                await db.evict_region(lost)
        await db.evict_region(lost, force=lost == "eu")
        await settle(simulation)
        machines[f"{survivor}2"].lose_disk()  # it had the only copies before the eviction
        machines[f"{survivor}2"].start()
        await simulation.passing(1000)
        await db.change_members("force", f"{survivor}2")  # one of two voters is no majority
        await settle(simulation)
        assert await read_all(db, KEYS[:4]) == {1}
        await write_all(db, 2, KEYS[:1])
        assert simulation.cluster.topology.former_regions == (lost,)

    RegionSimulation(shape=TWO).run(scenario)


def read_after_evicting_the_home() -> set[object]:
    """Only eu and ap accept the writes, and ap is slow to answer afterwards."""

    async def scenario(simulation: RegionSimulation, _: Database) -> set[object]:
        heal = simulation.regions.isolate("us")
        await wait_until_unlinked(simulation, "us")
        await write_all(await simulation.connect_in("eu", timeout_ms=5000), 1)
        await lose(simulation, "eu")
        heal()
        await simulation.passing(1500)
        us = await simulation.connect_in("us", timeout_ms=5000)
        await us.evict_region("eu")
        during = await read_all(us, KEYS[:4])
        await settle(simulation)
        await lose(simulation, "ap")
        return during | await read_all(us, KEYS[4:])

    return RegionSimulation(shape=THREE).run(scenario)


def test_global_tables_are_recopied_and_lose_nothing_meanwhile() -> None:
    assert read_after_evicting_the_home() == {1}


@pytest.mark.long
def test_without_the_recopy_decided_values_are_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(eviction, "with_copies", lambda table, copies: None)
    assert None in read_after_evicting_the_home()


def read_while_the_only_copy_is_away() -> object:
    async def scenario(simulation: RegionSimulation, _: Database) -> object:
        cluster, heal = simulation.cluster, simulation.regions.isolate("us")
        await wait_until_unlinked(simulation, "us")
        await write_all(await simulation.connect_in("eu", timeout_ms=5000), 1, ["k"])
        await lose(simulation, "eu")
        (holder,) = [name for name in simulation.list_owners(STOCK, b"k") if name[:2] == "ap"]
        cluster.machines[holder].kill()
        heal()
        await simulation.passing(1500)
        us = await simulation.connect_in("us", timeout_ms=2000)
        await us.evict_region("eu")
        try:
            return (await us.strong("stock").get("k")).found
        except Unavailable:
            cluster.machines[holder].start()
            await settle(simulation)
            return (await us.strong("stock").get("k")).value

    return RegionSimulation(shape=THREE).run(scenario)


@pytest.mark.long
def test_a_majority_does_not_suffice_before_the_recopy(monkeypatch: pytest.MonkeyPatch) -> None:
    assert read_while_the_only_copy_is_away() == 1
    monkeypatch.setattr(proposers, "VoterSet", lambda sides, copies: VoterSet(sides))
    assert read_while_the_only_copy_is_away() is False


@pytest.mark.long
@pytest.mark.parametrize("stuck", ["join", "move"])
def test_an_eviction_ends_a_stuck_change(stuck: str) -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        cluster, us = simulation.cluster, await simulation.connect_in("us", timeout_ms=5000)
        await write_all(us, 1)
        await lose(simulation, "ap")
        if stuck == "join":
            joiner = MemberFaults(cluster).describe_joiner("ap4")
            assert (await us.change_members("join", *joiner)).verdict == "won"
        else:
            await us.alter_table("stock", regions="eu:2,us:1,ap:2")
            await us.alter_table("cart", regions="eu:3,us:3")
        await simulation.passing(2000)
        assert cluster.topology.is_joint
        await us.evict_region("ap")
        await settle(simulation)
        tables = await us.tables()
        assert tables["stock"]["regions"] == {"eu": 2, "us": 2}
        assert tables["cart"]["regions"] == {"eu": 3, "us": 3}
        assert await read_all(us) == {1}

    RegionSimulation(shape=THREE._replace(spares=3)).run(scenario)


@pytest.mark.long
def test_a_table_of_the_lost_region_alone_is_named_and_dropped() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        us = await simulation.connect_in("us", timeout_ms=5000)
        await lose(simulation, "eu")
        with pytest.raises(InvalidRequest, match="loses cards"):
            await us.evict_region("eu")
        assert "lost: cards" in await us.evict_region("eu", force=True)
        assert [*await us.tables()] == ["cart"]

    RegionSimulation(shape=THREE._replace(tables=(CART, CARDS))).run(scenario)


@pytest.mark.long
def test_a_region_that_a_third_one_reaches_is_not_evicted() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        us = await simulation.connect_in("us", timeout_ms=5000)
        simulation.regions.isolate("eu", "us")
        await wait_until_unlinked(simulation, "eu")
        with pytest.raises(InvalidRequest, match=r"ap\d reaches eu"):
            await us.evict_region("eu")

    RegionSimulation(shape=THREE).run(scenario)


def test_an_evicted_region_that_returns_stops_serving_and_rejoins_empty() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        cluster, us = simulation.cluster, await simulation.connect_in("us", timeout_ms=5000)
        heal = simulation.regions.isolate("eu")
        await wait_until_unlinked(simulation, "eu")
        await us.evict_region("eu", force=True)
        await eu.table("cart").put("k", "never merged")
        heal()
        await simulation.until(lambda: not simulation.list_holders(CART, b"k"))
        await simulation.passing(2000)
        assert not simulation.list_holders(CART, b"k")
        await us.add_region("eu", [node for node in cluster.config.nodes if node.region == "eu"])
        await settle(simulation)
        await us.alter_table("cart", regions="us:2,eu:2")
        await settle(simulation)
        assert not (await us.table("cart").get("k")).values
        assert (cluster.topology.evicted, cluster.topology.former_regions) == ((), ())

    RegionSimulation(shape=TWO).run(scenario)


@pytest.mark.long
def test_regions_that_evicted_each_other_stay_apart() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = [await simulation.connect_in(each, timeout_ms=5000) for each in ("eu", "us")]
        heal = simulation.regions.isolate("eu")
        await wait_until_unlinked(simulation, "eu")
        await eu.evict_region("us")
        await us.evict_region("eu", force=True)
        heal()
        await eu.strong("stock").put("k", "eu")
        await us.strong("stock").put("k", "us")
        cores = {name: each.process.core for name, each in simulation.cluster.machines.items()}
        assert not cores["eu1"].admits("us1", cores["us1"].epoch)
        process = simulation.cluster.machines["eu1"].process
        decided = tuple(cores["us1"].reconfiguration.current_epoch_message())
        process.post(process.feed, Received("us1", (decided,)))
        await simulation.passing(3000)
        for name, machine in simulation.cluster.machines.items():
            assert machine.process.core is cores[name]
            assert dict(cores[name].topology.ring.slots).keys() == {name[:2]}
        assert (await eu.strong("stock").get("k")).value == "eu"

    RegionSimulation(shape=TWO).run(scenario)
