"""A strong table's stream survives an eviction, unless only the lost logs may have a version."""

import asyncio

import pytest
from scenarios.rewind_simulation import insist
from simulator.region_loss import EVEN, lose, settle, wait_until_unlinked
from simulator.simulated_regions import MAJORITY, THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo_client import CursorTooOld

pytestmark = pytest.mark.slow

KEY = b"widget"


def run_on_stock(regions, scenario, cluster_regions=THREE_REGIONS.regions):
    """Pass `scenario` a client in us, and the table with one version that precedes any cursor."""

    async def start(simulation, _):
        us = await simulation.connect_in("us", timeout_ms=5000)
        await us.strong("stock").put(KEY, 0)
        await simulation.passing(500)
        await scenario(simulation, us, us.strong("stock"))

    stock = TableConfig("stock", TableId(1), conflict_rule="strong", regions=regions)
    shape = THREE_REGIONS._replace(
        nodes=3 * len(cluster_regions), regions=cluster_regions, partitions=8, tables=(stock,)
    )
    RegionSimulation(shape=shape).run(start)


async def take_cursor(stock):
    changes = stock.watch()
    await insist(changes.begin)
    return changes.cursor


async def read_values(stock, cursor, count):
    changes = stock.watch(cursor)
    async with asyncio.timeout(30):
        return [(await insist(lambda: anext(changes))).value for _ in range(count)]


async def evict(simulation, db, region):
    await lose(simulation, region)
    await db.evict_region(region, force=True)
    await settle(simulation)


async def write_without_us(simulation):
    """Write two versions that only eu and ap log, and lose eu."""
    heal = simulation.regions.isolate("us")
    await wait_until_unlinked(simulation, "us")
    eu = await simulation.connect_in("eu", timeout_ms=5000)
    for value in 1, 2:
        await eu.strong("stock").put(KEY, value)
    simulation.regions.destroy("eu")
    heal()


@pytest.mark.parametrize(
    ("regions", "lost", "cluster_regions"),
    [
        (MAJORITY, "eu", THREE_REGIONS.regions),
        (MAJORITY, "ap", THREE_REGIONS.regions),
        (EVEN, "eu", ("eu", "us")),
        ((("us", 3),), "eu", ("eu", "us")),
    ],
    ids=["two of five", "one of five", "two of four", "no replica"],
)
def test_idle_and_running_consumers_get_every_version(regions, lost, cluster_regions):
    async def scenario(simulation, db, stock):
        cursor = await take_cursor(stock)
        running = simulation.start_in("us", read_values(stock, cursor, 3))
        await stock.put(KEY, 1)
        await lose(simulation, lost)
        await db.evict_region(lost, force=True)
        await stock.put(KEY, 2)
        await settle(simulation)
        await stock.put(KEY, 3)
        assert await running == [1, 2, 3]
        assert await read_values(stock, cursor, 3) == [1, 2, 3]

    run_on_stock(regions, scenario, cluster_regions)


def test_versions_that_one_survivor_has_logged_are_delivered():
    async def scenario(simulation, db, stock):
        cursor = await take_cursor(stock)
        await write_without_us(simulation)
        await evict(simulation, db, "eu")
        await stock.put(KEY, 3)
        assert await read_values(stock, cursor, 3) == [1, 2, 3]

    run_on_stock(MAJORITY, scenario)


def test_a_cursor_without_a_position_in_that_survivor_ends():
    async def scenario(simulation, db, stock):
        heal = simulation.regions.isolate("ap")
        await wait_until_unlinked(simulation, "ap")
        cursor = await take_cursor(stock)
        heal()
        await write_without_us(simulation)
        await evict(simulation, db, "eu")
        with pytest.raises(CursorTooOld):
            await read_values(stock, cursor, 1)

    run_on_stock(MAJORITY, scenario)


def test_a_cursor_from_when_the_region_had_every_replica_ends():
    async def scenario(simulation, db, stock):
        cursor = await take_cursor(stock)
        await stock.put(KEY, 1)
        await db.alter_table("stock", regions=dict(MAJORITY))
        await settle(simulation)
        await evict(simulation, db, "eu")
        with pytest.raises(CursorTooOld):
            await read_values(stock, cursor, 1)

    run_on_stock((("eu", 3),), scenario)
