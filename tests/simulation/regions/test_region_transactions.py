"""Transactional tables across regions: moves, the shared tables, latency and residency."""

import pytest
from simulated_regions import CART, MAJORITY, THREE_REGIONS, RegionSimulation

from dynamo.model.system_tables import SHARED
from dynamo_client import Action, Database, Index, InvalidRequest

pytestmark = pytest.mark.slow

SHAPE = THREE_REGIONS._replace(tables=(CART,), limit_ms=300_000.0)
GLOBAL, EU = dict(MAJORITY), {"eu": 3}


def list_regions(simulation: RegionSimulation) -> dict[str, dict[str, int]]:
    return {table.name: dict(table.regions) for table in simulation.cluster.topology.schema.tables}


async def put_together(db: Database, *items: tuple[str, str, object]) -> None:
    tables = db.transactions
    actions = [Action(tables.table(name), key, lambda _, v=value: v) for name, key, value in items]
    await tables.write(actions, token=repr(items))


async def read_changes(db: Database, name: str) -> list[object]:
    await db.transactions.flush()
    (log,) = await db.transactions.list_logs(name)
    pages = [await db.transactions.read_log(log, shard) for shard in range(log.shards)]
    return [record.new for page in pages for record in page.records]


def test_a_table_moves_after_those_it_depends_on_and_then_survives_its_home() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us, tables = await simulation.connect_in("us", timeout_ms=5000), eu.transactions
        await tables.create_table("orders", indexes=[Index("by-user", "user")], change_log=True)
        await put_together(eu, ("orders", "a", {"user": "ann"}), ("orders", "b", {"user": "bo"}))
        internal = list_regions(simulation).keys() - {"cart"}
        assert all(list_regions(simulation)[name] == EU for name in internal)

        assert await tables.move_table("orders", GLOBAL, wait=False) == (GLOBAL, True)
        await simulation.until(lambda: list_regions(simulation)["tx.orders"] == GLOBAL)
        assert {table.name for table in simulation.cluster.topology.schema.before} <= {"tx.orders"}
        assert all(list_regions(simulation)[name] == GLOBAL for name in internal)
        assert await tables.move_table("orders", GLOBAL) == (GLOBAL, False)

        await tables.flush()
        simulation.regions.destroy("eu")
        await simulation.passing(3000)
        orders = us.transactions.table("orders")
        assert [each.key async for each in orders.query_index("by-user", "ann")] == [b"a"]
        await orders.put("c", {"user": "cy"})
        await put_together(us, ("orders", "a", {"user": "ann"}), ("orders", "b", {"user": "bo"}))
        assert sorted(each["user"] for each in await read_changes(us, "orders")) == [
            "ann",
            "bo",
            "cy",
        ]

    RegionSimulation(shape=SHAPE).run(scenario)


def test_the_shared_tables_follow_the_tables_that_need_them() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        def has_shared_in(regions: dict[str, int]) -> bool:
            found = list_regions(simulation)
            is_settled = not simulation.cluster.topology.schema.before
            return is_settled and all(found[name] == regions for name in SHARED)

        us = await simulation.connect_in("us")
        await eu.transactions.create_table("near")
        await simulation.start_in("us", us.transactions.create_table("far", regions="us:3"))
        assert has_shared_in(GLOBAL)
        with pytest.raises(InvalidRequest, match="alter the regions of those tables"):
            await eu.alter_table("tx-commits", regions=EU)
        with pytest.raises(InvalidRequest, match="unknown region mars"):
            await eu.transactions.create_table("lost", regions={"mars": 1})
        await eu.transactions.drop_table("far")
        await simulation.until(lambda: has_shared_in(EU))
        assert await eu.transactions.list_tables() == ["near"]

    RegionSimulation(shape=SHAPE).run(scenario)


def test_a_table_of_one_region_never_waits_for_a_global_catalog() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await eu.transactions.create_table("orders", regions=GLOBAL)
        await eu.transactions.create_table("cards", regions=EU)
        cards = eu.transactions.table("cards")
        await cards.put("k", 0)
        for value in range(8):
            await simulation.passing(700)
            began_ms = simulation.world.now
            await cards.put("k", value)
            assert simulation.world.now - began_ms < 40

    RegionSimulation(shape=SHAPE).run(scenario)
