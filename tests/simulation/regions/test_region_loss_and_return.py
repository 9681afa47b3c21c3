"""Regions lose their disks, links or tables and return, with no write lost or delete undone."""

from dataclasses import replace

import pytest
from simulator.region_repair import build_shape, restart_region
from simulator.simulated_regions import ALARM, MAJORITY, THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.records.codec import decode_record
from dynamo_client import Database, Unavailable, UnknownTable

pytestmark = [pytest.mark.slow, pytest.mark.long]

BOTH = (("eu", 3), ("us", 3))
CART = TableConfig("cart", TableId(1), regions=BOTH)
DOCUMENT = TableConfig("document", TableId(2), conflict_rule="crdt", regions=BOTH)
STOCK = TableConfig("stock", TableId(3), conflict_rule="strong", regions=MAJORITY)
TWO = build_shape(CART, DOCUMENT, limit_ms=60_000.0)
THREE = build_shape(
    CART, STOCK, nodes=9, regions=THREE_REGIONS.regions, partitions=64, limit_ms=30_000.0
)
KEYS = [f"k{number}" for number in range(6)]


async def connect_all(simulation: RegionSimulation, *regions: str) -> list[Database]:
    return [await simulation.connect_in(each, timeout_ms=5000) for each in regions]


async def settle(simulation: RegionSimulation) -> None:
    cluster = simulation.cluster
    await simulation.until(lambda: cluster.is_quiet() and not cluster.topology.schema.before)


async def wait_until_unlinked(simulation: RegionSimulation) -> None:
    await simulation.passing(2 * simulation.cluster.config.timing.idle_timeout_ms)


async def write_all(simulation: RegionSimulation, db: Database) -> None:
    for key in KEYS:
        await db.table("cart").put(key, key)
    await simulation.passing(500)


async def read_all(db: Database) -> list[object]:
    return [value for key in KEYS for value in (await db.table("cart").get(key)).values]


async def lose_disks(simulation: RegionSimulation, count: int) -> None:
    machines = simulation.regions.list_machines("us")[:count]
    for machine in machines:
        machine.lose_disk()
    for machine in machines:
        machine.start()
    await simulation.passing(500)


@pytest.mark.parametrize("lost", [2, 3])
def test_a_region_that_restarts_on_empty_disks_is_refilled(lost: int) -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        (eu,) = await connect_all(simulation, "eu")
        await write_all(simulation, eu)
        await eu.strong("stock").put("k", 1)
        await lose_disks(simulation, lost)
        await settle(simulation)
        simulation.regions.destroy("eu")
        (us,) = await connect_all(simulation, "us")
        assert await read_all(us) == KEYS
        assert (await us.strong("stock").get("k")).value == 1

    RegionSimulation(shape=THREE).run(scenario)


def test_giving_up_its_disks_loses_nothing_that_another_region_has() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, ap = await connect_all(simulation, "eu", "ap")
        await write_all(simulation, eu)
        heal = simulation.regions.isolate("eu")
        await wait_until_unlinked(simulation)
        await ap.strong("stock").put("k", 1)  # only ap keeps it
        for machine in simulation.regions.list_machines("us"):
            machine.kill()
        heal()
        await wait_until_unlinked(simulation)
        assert (await eu.change_members("force", "us1", "us2", "us3")).verdict == "won"
        await lose_disks(simulation, 3)
        await settle(simulation)
        (us,) = await connect_all(simulation, "us")
        simulation.regions.destroy("ap")
        assert await read_all(us) == KEYS
        assert (await us.strong("stock").get("k")).value == 1

    cards = TableConfig("cards", TableId(4), regions=(("us", 3),))
    RegionSimulation(shape=THREE._replace(tables=(CART, STOCK, cards))).run(scenario)


def test_fallbacks_give_an_isolated_region_no_global_quorum() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        simulation.regions.isolate("eu")
        await wait_until_unlinked(simulation)
        with pytest.raises(Unavailable):
            await eu.table("alarm").put("k", 1)

    RegionSimulation(shape=THREE._replace(tables=(ALARM,))).run(scenario)


def test_a_write_that_a_lost_region_gave_to_one_survivor_reaches_the_other() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us, ap = await connect_all(simulation, "eu", "us", "ap")
        await write_all(simulation, eu)
        await eu.table("cart").delete("k0", (await eu.table("cart").get("k0")).context)
        heal = simulation.regions.isolate("ap")
        for key in KEYS[1:]:
            await eu.table("cart").put(key, "new", (await eu.table("cart").get(key)).context)
        await simulation.passing(500)
        simulation.regions.destroy("eu")
        heal()
        await wait_until_unlinked(simulation)
        await us.evict_region("eu")
        await simulation.until(lambda: not simulation.list_holders(CART, b"k0"))
        await simulation.passing(3000)
        assert await read_all(ap) == await read_all(us) == ["new"] * 5

    cart = replace(CART, regions=(*BOTH, ("ap", 3)))
    RegionSimulation(shape=THREE._replace(tables=(cart,))).run(scenario)


def test_a_table_that_returns_to_a_region_brings_back_no_deleted_item() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = await connect_all(simulation, "eu", "us")
        await write_all(simulation, us)
        await us.table("document").counter("k").add(1)
        for table in "cart", "document":
            await eu.alter_table(table, regions="eu:3")
        await simulation.until(lambda: not simulation.cluster.topology.schema.before)
        heal = simulation.regions.freeze("us")
        await eu.table("cart").delete("k0", (await eu.table("cart").get("k0")).context)
        await eu.table("document").counter("k").add(1)
        await simulation.passing(6000)
        for table in "cart", "document":
            await eu.alter_table(table, regions="eu:3,us:3")
        heal()
        await settle(simulation)
        await us.table("document").counter("k").add(1)
        await simulation.until(lambda: not simulation.list_holders(CART, b"k0"))
        for db in eu, us:
            assert await read_all(db) == KEYS[1:]
            assert await db.table("document").counter("k").get() == 3

    RegionSimulation(shape=TWO).run(scenario)


def test_a_region_that_deleted_its_copy_counts_on_when_the_table_returns() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = await connect_all(simulation, "eu", "us")
        for total in (3, 6):
            for _ in range(3):
                await us.table("document").counter("k").add(1)
            await eu.alter_table("document", regions="eu:3")
            await simulation.until(lambda: len(simulation.list_holders(DOCUMENT, b"k")) == 3)
            await eu.alter_table("document", regions="eu:3,us:3")
            await settle(simulation)
            assert await us.table("document").counter("k").get() == total

    RegionSimulation(shape=TWO).run(scenario)


def test_a_table_created_again_gets_no_write_of_an_isolated_region() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = await connect_all(simulation, "eu", "us")
        heal = simulation.regions.isolate("us")
        await wait_until_unlinked(simulation)
        await eu.drop_table("cart")
        await eu.create_table("cart", regions=dict(BOTH))
        await write_all(simulation, us)
        await eu.table("cart").put("k0", "new")
        heal()
        await simulation.passing(5000)
        assert await read_all(eu) == await read_all(us) == ["new"]
        assert not simulation.list_holders(CART, b"k1")

    RegionSimulation(shape=TWO).run(scenario)


def test_a_node_that_missed_a_region_leaving_and_returning_ships_to_it() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        cluster, (eu,) = simulation.cluster, await connect_all(simulation, "eu")
        await write_all(simulation, eu)
        cluster.machines["eu3"].pause()
        await eu.remove_region("ap", timeout_ms=20_000)
        await simulation.until(lambda: len(cluster.topology.voters) == 6)
        await simulation.until(lambda: not cluster.topology.is_joint)
        await simulation.passing(800)  # less than a refresh that waits for the paused node
        await eu.add_region("ap", [node for node in cluster.config.nodes if node.region == "ap"])
        await simulation.until(lambda: len(cluster.topology.voters) == 9)
        await simulation.passing(500)
        await eu.alter_table("cart", regions="eu:3,ap:3")
        cluster.machines["eu3"].resume()
        await settle(simulation)
        (ap,) = await connect_all(simulation, "ap")
        assert await read_all(ap) == KEYS

    RegionSimulation(shape=THREE._replace(tables=(CART,))).run(scenario)


def test_a_transactional_table_that_an_eviction_lost_can_be_created_again() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = await connect_all(simulation, "eu", "us")
        await us.transactions.create_table("far", regions=dict(MAJORITY))
        await eu.transactions.create_table("near", regions={"eu": 3})

        async def write(transaction) -> None:
            for name in "near", "far":
                transaction.put(eu.transactions.table(name), "k", {"total": 1})

        await eu.transact(write)
        simulation.regions.destroy("eu")
        await wait_until_unlinked(simulation)
        await us.evict_region("eu", force=True)
        assert await us.transactions.table("far").get("k") == {"total": 1}
        await us.transactions.table("far").put("k", {"total": 2})
        with pytest.raises((Unavailable, UnknownTable)):
            await us.transactions.table("near").get("k")
        await us.transactions.drop_table("near")
        await us.transactions.create_table("near", regions={"us": 3})
        assert await us.transactions.table("near").get("k") is None

    RegionSimulation(shape=THREE._replace(tables=(CART,), limit_ms=120_000.0)).run(scenario)


def test_a_region_reads_its_writes_while_their_table_moves_away() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = await connect_all(simulation, "eu", "us")
        await write_all(simulation, us)
        heal = simulation.regions.isolate("us")
        session = us.session()
        await session.table("cart").delete("k0", (await us.table("cart").get("k0")).context)
        await restart_region(simulation, "us")
        await eu.alter_table("cart", regions="eu:3")
        heal()
        while simulation.cluster.topology.schema.before:
            assert not (await session.table("cart").get("k0", timeout_ms=20_000)).found
            await simulation.passing(20)

    RegionSimulation(shape=TWO).run(scenario)


@pytest.mark.parametrize("is_moving_in", [False, True])
def test_a_corrupt_record_with_no_local_source_is_repaired(is_moving_in: bool) -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        cluster, (eu,) = simulation.cluster, await connect_all(simulation, "eu")
        if is_moving_in:
            await eu.alter_table("cart", regions="eu:1")
            await settle(simulation)
            cluster.machines["ap1"].kill()  # the move cannot end
            await eu.alter_table("cart", regions="eu:1,us:1,ap:1")
        await eu.table("cart").put("k", "tea")
        key, machine = cluster.item(CART.id, b"k"), cluster.machines["us1"]
        while key not in machine.disk.table.values:  # until a checkpoint
            await eu.table("cart").put(f"at {simulation.world.now}", "x" * 1000)
        stored, engine = machine.disk.table.values[key], machine.process.store.engine
        machine.disk.table.values[key] = bytes([stored[0] ^ 1]) + stored[1:]
        machine.disk.lose_record(key)
        await simulation.until(lambda: key in engine.damaged_keys)
        await simulation.until(lambda: key not in engine.damaged_keys)
        repaired, original = engine.get(key), cluster.machines["eu1"].process.store.engine.get(key)
        assert decode_record(repaired).values == decode_record(original).values

    cart = TableConfig("cart", TableId(1), r=1, w=1, regions=(("eu", 1), ("us", 1)))
    RegionSimulation(shape=THREE._replace(tables=(cart,), nodes=3, partitions=16)).run(scenario)
