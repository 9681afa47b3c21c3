"""Benchmarks leave real items alone, whatever the kind of table."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from drivers.table_kinds import (
    TABLE,
    Document,
    DynamoDB,
    LastWriteWins,
    Sibling,
    Strong,
    Transactional,
)
from simulator.simulated_loop import Simulation
from timing.polling import pause

from dynamo.testing.runner.scenario import TABLES, TIMING, ScenarioConfig
from dynamo_bench.harness import scratch as scratch_module
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.retail.accounts import OrderTotals, parse_orders
from dynamo_bench.harness.retail.dataset import SAMPLE, group_invoices, read_rows
from dynamo_bench.harness.scratch import PREFIX, build_scratch_name, identify_machine, scratch_table
from dynamo_bench.harness.tables import fetch_template
from dynamo_bench.harness.workloads.actions import Action
from dynamo_bench.performance.retail.ownership import (
    choose_tables,
    holds_only_load,
    holds_only_replays,
)
from dynamo_bench.performance.retail.replay import Replayer
from dynamo_bench.performance.retail.tables import NAMES, RetailTables
from dynamo_bench.tuning.workloads.borrowing import borrow_table
from dynamo_bench.tuning.workloads.items import open_items
from dynamo_bench.tuning.workloads.load_client import LatencyRecorder, LoadClient
from dynamo_client import Database, Field, Index

pytestmark = pytest.mark.slow

SHAPE = ScenarioConfig(
    nodes=3,
    spares=0,
    partitions=8,
    tables=TABLES[:1],
    timing=replace(TIMING, request_timeout_ms=1000),
    limit_ms=300_000,
)
NO_SUCH_PID = 9_999_999


def simulate(scenario: Callable[[Database], Awaitable[None]], **shape: Any) -> None:
    Simulation(0, SHAPE._replace(**shape)).run(lambda _, db: scenario(db))


async def list_scratch(db: Database) -> list[str]:
    return sorted(name for name in await db.tables() if PREFIX in name)


@pytest.mark.parametrize(
    "kind", [Sibling, LastWriteWins, Document, Strong, Transactional, DynamoDB]
)
def test_every_operation_runs_on_a_copy_of_each_kind(kind: Any) -> None:
    async def scenario(db: Database) -> None:
        real = kind(db)
        await real.create()
        await real.put("k", "real")
        template = await fetch_template(db, TABLE)
        async with scratch_table(db, template) as scratch:
            assert (await fetch_template(db, scratch.name)).kind == template.kind
            items = await open_items(db, scratch.name, scratch.kind)
            client, seen = LoadClient(items, LatencyRecorder(0, 1)), []
            for operation in ("insert", "update", "update", "modify"):
                await client.execute(Action(operation, b"k", 20, b"s"), 0)
                (value,) = await items.read(b"k", b"s")
                seen.append(repr(value))
            assert len(set(seen)) == 4, "each write has a new value"
            assert [len(values) async for values in items.scan(b"k", b"", 5)] == [1]
            await client.execute(Action("delete", b"k", 0, b"s"), 0)
            assert not await items.read(b"k", b"s")
            await client.fill(Action("update", b"k", 20))
        assert await real.get("k") == ["real"]
        assert await list_scratch(db) == []

    simulate(scenario)


@pytest.mark.parametrize(
    ("regions", "settings"),
    [
        ((), {"n": 2, "r": 1, "w": 2, "sloppy": False, "ttl": "1h", "compression": "zstd"}),
        (("eu", "us"), {"regions": {"us": 2, "eu": 2}, "r": 1}),
        (("eu", "us"), {"regions": {"eu": 2, "us": 1}, "quorum": "global"}),
    ],
)
def test_the_copy_has_the_real_settings(regions: tuple[str, ...], settings: dict[str, Any]) -> None:
    async def scenario(db: Database) -> None:
        await db.create_table(TABLE, **settings)
        async with scratch_table(db, await fetch_template(db, TABLE)) as scratch:
            tables, own = await db.tables(), {"id": 0, "name": ""}
            assert tables[scratch.name] | own == tables[TABLE] | own

    simulate(scenario, regions=regions, nodes=6 if regions else 3)


def test_a_transactional_copy_has_the_n_and_fills_the_indexes() -> None:
    async def scenario(db: Database) -> None:
        index = Index("by-town", Field(("address", "town")), Field("total", "number"))
        await db.transactions.create_table(TABLE, indexes=[index])
        await db.alter_table(TABLE, n=2)
        while any(table["settling"] for table in (await db.tables()).values()):
            await pause()
        async with scratch_table(db, await fetch_template(db, TABLE)) as scratch:
            assert (await fetch_template(db, scratch.name)).config.n == 2
            await (await open_items(db, scratch.name, scratch.kind)).insert(b"k", b"", b"v")
            indexed = db.transactions.table(scratch.name).scan(index="by-town")
            assert [record.key async for record in indexed] == [b"k"]
        assert await list_scratch(db) == []

    simulate(scenario)


@pytest.mark.parametrize("after_s", [0.001, 0.005, 0.02, 5])
def test_cancelling_at_any_time_drops_the_table(after_s: float) -> None:
    async def scenario(db: Database) -> None:
        template = await fetch_template(db, TABLES[0].name)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(after_s), scratch_table(db, template):
                await asyncio.Event().wait()
        for _ in range(20):  # a creation that was still under way would appear
            await pause()
        assert await list_scratch(db) == []

    simulate(scenario)


def test_only_abandoned_tables_are_removed() -> None:
    async def scenario(db: Database) -> None:
        here, later_s = identify_machine(), db.time_ms() // 1000 + 60
        kept = [
            build_scratch_name(here, os.getpid(), later_s),
            build_scratch_name("0" * 8, NO_SUCH_PID, later_s),
            f"{PREFIX}of-a-user",
        ]
        expired = build_scratch_name("0" * 8, 1, later_s - 120)
        for name in (*kept, expired, build_scratch_name(here, NO_SUCH_PID, later_s)):
            await db.create_table(name)
        await db.transactions.create_table(build_scratch_name(here, NO_SUCH_PID, later_s))
        async with scratch_table(db, await fetch_template(db, TABLES[0].name)):
            pass
        assert await list_scratch(db) == sorted(kept)

    simulate(scenario)


def test_a_load_stays_for_verification_only_beside_an_unused_table(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(scratch_module, "_is_running", lambda _: False)

    async def scenario(db: Database) -> None:
        real = TABLES[0].name

        async def choose(*, in_place: bool = False, verify_only: bool = False) -> str:
            flags = {"in_place": in_place, "verify_only": verify_only}
            is_unused = partial(holds_only_replays, db.table(real))
            async with choose_tables(db, "replay", [real], is_unused=is_unused, **flags) as (name,):
                return name

        first, second = await choose(), await choose()
        async with scratch_table(db, await fetch_template(db, real)):
            pass
        assert first != second
        assert await list_scratch(db) == [second] == [await choose(verify_only=True)]
        assert await choose(verify_only=True, in_place=True) == real
        assert await choose(in_place=True) == await choose(verify_only=True) == real
        await db.table(real).put("alice", ["tea"])
        assert await choose() != real
        assert await list_scratch(db) == []

    simulate(scenario)


@pytest.mark.parametrize("kind", [Sibling, LastWriteWins, Document, Strong, Transactional])
def test_a_borrowed_table_is_left_as_it_was(kind: Any) -> None:
    async def scenario(db: Database) -> None:
        real = kind(db)
        await real.create()
        template, later_s = await fetch_template(db, TABLE), db.time_ms() // 1000 + 60
        items = await open_items(db, TABLE, template.kind)
        killed = build_scratch_name(identify_machine(), NO_SUCH_PID, later_s)
        running = f"{build_scratch_name('0' * 8, 1, later_s)}/k".encode()
        for key in (f"{killed}/k".encode(), running, b"item7"):
            await items.insert(key, b"", b"v")
        async with borrow_table(db, template, 0) as prefix:
            await items.insert(f"{prefix}k".encode(), b"s", b"v")
            await real.put("k", "real")
        assert {item.key async for item in items.list_all()} == {running, b"item7", b"k"}
        with pytest.raises(CannotMeasure, match="--in-place"):
            async with borrow_table(db, template, 0):
                pass

    simulate(scenario)


@pytest.mark.parametrize("foreign", [["tea"], [], 7, {"a": 1}, [[1, "other"]]])
def test_a_replay_recognizes_only_its_own_carts(foreign: object) -> None:
    async def scenario(db: Database) -> None:
        table = db.table(TABLES[0].name)
        await Replayer(db, table).write(group_invoices(read_rows(SAMPLE, 9)))
        assert await holds_only_replays(table)
        await table.put("alice", foreign)
        assert not await holds_only_replays(table)

    simulate(scenario)


@pytest.mark.parametrize(
    "change",
    [
        lambda tables: tables.carts.map("17850").counter("85123A").add(1),
        lambda tables: tables.carts.map("alice").counter("tea").add(1),
        lambda tables: tables.stock.put("85123A", (5, 1)),
        lambda tables: tables.stock.put("85123A", 5),
        lambda tables: tables.orders.put("17850", {"total": 3}, sort_key="today"),
    ],
)
def test_the_retail_load_recognizes_only_its_own_items(change: Any) -> None:
    async def scenario(db: Database) -> None:
        for name, rule in zip(NAMES, ("lww", "strong", "crdt"), strict=True):
            await db.create_table(f"my-{name}", conflict_rule=rule)
        tables = RetailTables(db, [f"my-{name}" for name in NAMES])
        some, more = ([*parse_orders(read_rows(SAMPLE, lines))] for lines in (5, 30))
        await tables.load(some)
        await tables.fill_carts(OrderTotals(some))
        assert await holds_only_load(tables, more, OrderTotals(more))
        await change(tables)
        assert not await holds_only_load(tables, more, OrderTotals(more))

    simulate(scenario)
