"""Scans and backfills of tables that span regions take few round trips, not one per partition."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterable
from dataclasses import replace
from typing import Any

import pytest
from scenarios.transaction_simulation.upkeep import run_upkeep
from simulator.simulated_regions import ALARM, MAJORITY, STOCK, THREE_REGIONS, RegionSimulation

from dynamo.replica.range_reader import RangeReader
from dynamo_client import Database, Index, Unavailable

pytestmark = [pytest.mark.slow, pytest.mark.long]

ROUND_TRIP_MS = 80
SHAPE = THREE_REGIONS._replace(
    nodes=6,
    partitions=256,
    tables=(STOCK, ALARM),
    timing=replace(THREE_REGIONS.timing, exchange_interval_ms=600_000),
    limit_ms=300_000.0,
)
KEYS = sorted(b"%d" % number for number in range(150))


async def count_round_trips(simulation: RegionSimulation, scan: AsyncIterable[Any]) -> float:
    began_ms = simulation.world.now
    assert sorted([entry.key async for entry in scan]) == KEYS
    return (simulation.world.now - began_ms) // ROUND_TRIP_MS


def test_scans_of_strong_and_global_tables() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        db = await simulation.connect_in("eu", timeout_ms=5000)
        for table in (db.strong("stock"), db.table("alarm")):
            await table.batch_put([(key, 0) for key in KEYS])
            await simulation.passing(500)
            assert await count_round_trips(simulation, table.scan()) <= 16

    RegionSimulation(shape=SHAPE).run(scenario)


def test_a_scan_of_a_sparse_table_checks_each_partition_a_few_times(monkeypatch) -> None:
    checked, is_empty = [], RangeReader.is_empty

    def count(reader, partition, table):
        checked.append(partition)
        return is_empty(reader, partition, table)

    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        table = (await simulation.connect_in("eu", timeout_ms=5000)).strong("stock")
        await table.put(KEYS[0], 0)
        await simulation.passing(500)
        assert [entry.key async for entry in table.scan()] == KEYS[:1]
        assert SHAPE.partitions < len(checked) < 16 * SHAPE.partitions

    monkeypatch.setattr(RangeReader, "is_empty", count)
    RegionSimulation(shape=SHAPE).run(scenario)


def test_scans_and_a_backfill_of_a_transactional_table() -> None:
    """The DynamoDB gateway's Scan is this scan."""

    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        tables = (await simulation.connect_in("eu", timeout_ms=5000)).transactions
        await tables.create_table("orders", regions=dict(MAJORITY))
        orders, indexes = tables.table("orders"), (Index("by-user", "user"),)
        for at in range(0, len(KEYS), 50):
            await asyncio.gather(
                *(orders.put(key, {"user": str(key)}) for key in KEYS[at : at + 50])
            )
        async with run_upkeep(simulation, Counter()):
            assert await count_round_trips(simulation, orders.scan()) <= 16
            began_ms = simulation.world.now
            await tables.alter_table("orders", lambda spec: spec._replace(indexes=indexes))
            assert simulation.world.now - began_ms < 10_000
            assert await count_round_trips(simulation, orders.scan(index="by-user")) <= 24

    RegionSimulation(shape=SHAPE).run(scenario)


def test_an_isolated_region_blames_the_catalog_for_its_own_table() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await eu.transactions.create_table("orders", regions=dict(MAJORITY))
        await eu.transactions.create_table("cards", regions={"eu": 2})
        cards = eu.transactions.table("cards")
        await cards.put("k", 0)
        simulation.regions.isolate("eu")
        for _attempt in ("before the links close", "afterwards"):
            await simulation.passing(1500)
            with pytest.raises(Unavailable, match="catalog's replicas in eu, us, ap") as raised:
                await cards.put("k", 1)
            assert raised.value.outcome == "not applied"

    RegionSimulation(shape=SHAPE._replace(partitions=32)).run(scenario)
