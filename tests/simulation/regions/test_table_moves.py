"""Tables that move between regions, while nodes and regions fail."""

import pytest
from simulator.simulated_regions import MAJORITY, THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.membership.reconfiguration import change
from dynamo.model.types import TableId
from dynamo.repair.handoff import copy_plan, transfers
from dynamo.strong.catch_up import RegisterCatchUp
from dynamo_client import Database, InvalidRequest
from dynamo_client.cli.table_move import alter_in_steps

pytestmark = pytest.mark.slow

HOME = (("eu", 3),)
CART = TableConfig("cart", TableId(1), regions=HOME)
STOCK = TableConfig("stock", TableId(2), conflict_rule="strong", regions=HOME)
ALARM = TableConfig("alarm", TableId(3), regions=HOME, quorum="global")
IN_EU = THREE_REGIONS._replace(tables=(CART, STOCK, ALARM))
KEYS = [f"k{number}" for number in range(8)]


async def write_all(db: Database, table: str) -> None:
    for key in KEYS:
        await (db.strong if table == "stock" else db.table)(table).put(key, key)


async def read_items(db: Database) -> list:
    return [await db.strong("stock").get(key) for key in KEYS]


async def read_all(db: Database, table: str) -> list[object]:
    if table == "stock":
        return [item.value if item.found else None for item in await read_items(db)]
    return [value for key in KEYS for value in (await db.table(table).get(key)).values]


async def settle(simulation: RegionSimulation) -> None:
    cluster = simulation.cluster
    await simulation.until(lambda: cluster.is_quiet() and not cluster.topology.schema.before)


@pytest.mark.parametrize(
    ("table", "changes"),
    [
        ("cart", {"regions": "us:3"}),
        pytest.param("cart", {"regions": "us:2,ap:2"}, marks=pytest.mark.long),
        pytest.param("cart", {"regions": "us:2,ap:1", "quorum": "global"}, marks=pytest.mark.long),
        pytest.param("alarm", {"regions": "us:3", "quorum": "local"}, marks=pytest.mark.long),
        pytest.param("alarm", {"regions": "us:2,ap:1"}, marks=pytest.mark.long),
        pytest.param("stock", {"regions": "us:2,ap:1"}, marks=pytest.mark.long),
    ],
)
def test_a_table_leaves_its_region_whole(table: str, changes: dict[str, str]) -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = [await simulation.connect_in(each, timeout_ms=5000) for each in ("eu", "us")]
        await write_all(eu, table)
        await alter_in_steps(eu, table, changes, lambda line: None)
        assert await read_all(us, table) == KEYS
        await settle(simulation)
        simulation.regions.destroy("eu")
        await simulation.passing(1000)
        assert await read_all(us, table) == KEYS

    RegionSimulation(shape=IN_EU).run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["restart", "lost disk", "absence"])
@pytest.mark.parametrize("node", ["eu1", "us1", "ap3"])
def test_moves_survive_a_fault_of_an_old_or_new_owner(fault: str, node: str) -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        db = await simulation.connect_in("ap", timeout_ms=5000)
        machine = simulation.cluster.machines[node]
        for table in "cart", "stock", "alarm":
            await write_all(db, table)
        if fault == "absence":  # it skips every epoch
            machine.kill()
        await db.alter_table("cart", regions="eu:3,us:3")
        await db.alter_table("alarm", regions="us:3,ap:2")
        await db.alter_table("stock", regions="us:3,ap:2")
        await simulation.passing(300)
        machine.lose_disk() if fault == "lost disk" else machine.kill()
        await simulation.passing(300)
        machine.start()
        await settle(simulation)
        simulation.regions.destroy("eu")
        simulation.cluster.machines["us2"].kill()
        await simulation.passing(1000)
        us = await simulation.connect_in("us", timeout_ms=5000)
        for table in "cart", "stock", "alarm":
            assert await read_all(us, table) == KEYS

    RegionSimulation(shape=IN_EU).run(scenario)


def read_after_shrinking_to_the_home() -> list[object]:
    """Only us and ap accept the values. The two owners that stay in eu are then a majority."""

    async def scenario(simulation: RegionSimulation, _: Database) -> list[object]:
        cluster, heal = simulation.cluster, simulation.regions.isolate("eu")
        await simulation.passing(2 * cluster.config.timing.idle_timeout_ms)
        us = await simulation.connect_in("us", timeout_ms=5000)
        await write_all(us, "stock")
        heal()
        await us.alter_table("stock", regions="eu:3")
        await settle(simulation)
        cluster.machines["eu3"].kill()
        return await read_all(await simulation.connect_in("eu", timeout_ms=5000), "stock")

    stock = TableConfig("stock", TableId(2), conflict_rule="strong", regions=MAJORITY)
    with pytest.MonkeyPatch.context() as patch:  # The move must not depend on anti-entropy.
        patch.setattr(RegisterCatchUp, "is_newer", lambda *_: False)
        return RegionSimulation(shape=IN_EU._replace(tables=(stock,))).run(scenario)


def test_a_strong_table_that_shrinks_keeps_what_the_leaving_regions_decided() -> None:
    assert read_after_shrinking_to_the_home() == KEYS


@pytest.mark.long
def test_it_would_not_if_only_new_owners_copied(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in change, copy_plan, transfers:
        monkeypatch.setattr(
            module, "must_copy", lambda node, old, new, *_: node in new and node not in old
        )
    assert None in read_after_shrinking_to_the_home()


@pytest.mark.long
@pytest.mark.parametrize("remedy", ["cancel", "alter"])
def test_a_move_to_a_dead_region_can_be_undone(remedy: str) -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        db = await simulation.connect_in("eu", timeout_ms=5000)
        moves = {"cart": "eu:3,us:3", "alarm": "us:3", "stock": "us:3"}
        for table in moves:
            await write_all(db, table)
        simulation.regions.destroy("us")
        for table, regions in moves.items():
            await db.alter_table(table, regions=regions)
        await simulation.passing(1000)
        assert (await db.tables())["cart"]["moving_from"] == {"eu": 3}
        if remedy == "cancel":
            assert (await db.change_members("cancel")).verdict == "won"
        for table in moves if remedy == "alter" else ():
            await db.alter_table(table, regions="eu:3")
        for table, settings in (await db.tables()).items():
            assert (settings["regions"], settings["settling"]) == ({"eu": 3}, False)
            assert await read_all(db, table) == KEYS
        with pytest.raises(InvalidRequest, match="unknown region"):
            await alter_in_steps(db, "cart", {"regions": "mars:3"}, lambda line: None)

    RegionSimulation(shape=IN_EU).run(scenario)
