"""Nodes refuse the requests that would damage a transactional table."""

from contextlib import nullcontext
from typing import Any

import pytest
from simulator.simulated_loop import Simulation

from dynamo.kernel import table_protection
from dynamo.testing.runner.scenario import TABLES, ScenarioConfig
from dynamo.transactions.dynamodb.definition import TableDefinition
from dynamo.transactions.storage import layout
from dynamo_client import Database, Index, InvalidRequest
from dynamo_client.backups.restoring.closed_table import (
    close_tables,
    connect_as_restorer,
    open_tables,
)

pytestmark = pytest.mark.slow

SHAPE = ScenarioConfig(nodes=3, spares=0, tracks=0, partitions=16, tables=TABLES[:1])
SHARED = (layout.CATALOG, layout.HEADS, layout.COMMITS, layout.LOG, layout.TOKENS)


@pytest.mark.parametrize("name", ["orders", "a.long-name" * 9], ids=["short", "shortened"])
def test_internal_tables_are_dropped_only_with_their_table(name: str) -> None:
    async def scenario(_: Simulation, db: Database) -> None:
        await db.transactions.create_table(name, indexes=[Index("by", "kind")])
        await db.transactions.table(name).put("k", {"kind": "a"})
        for internal in (layout.name_items(name), layout.name_rows(name)):
            with pytest.raises(InvalidRequest, match=f"transactional table {name};"):
                await db.drop_table(internal)
        for shared in SHARED:
            with pytest.raises(InvalidRequest, match="internal table"):
                await db.drop_table(shared)
        assert len([each async for each in db.transactions.table(name).query_index("by", "a")]) == 1
        await db.transactions.drop_table(name)
        for shared in SHARED:
            await db.drop_table(shared)
        assert list(await db.tables()) == ["cart"]

    Simulation(1, SHAPE).run(scenario)


def test_only_harmless_alterations_pass_and_unlisted_tables_are_ordinary() -> None:
    harmful: list[tuple[str, dict[str, Any]]] = [
        ("tx.orders", {"ttl": "1h"}),
        ("tx.orders", {"value_bytes_max": 100}),
        ("tx-catalog", {"ttl": "1h"}),
        ("tx-index.orders", {"sloppy": True}),
        ("tx-index.orders", {"r": 1}),
        ("tx-log", {"w": 1}),
    ]

    async def scenario(_: Simulation, db: Database) -> None:
        await db.transactions.create_table("orders", indexes=[Index("by", "kind")])
        before = await db.tables()
        for table, fields in harmful:
            with pytest.raises(InvalidRequest, match="internal table"):
                await db.alter_table(table, **fields)
        assert await db.tables() == before
        await db.alter_table("tx.orders", compression="zstd")
        await db.create_table("tx.unlisted")
        await db.drop_table("tx.unlisted")
        await db.alter_table("tx-index.orders", r=1, w=3)

    Simulation(1, SHAPE).run(scenario)


def test_a_drop_is_busy_at_the_bound_or_without_the_catalog(monkeypatch: Any) -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        await db.transactions.create_table("orders")
        with monkeypatch.context() as patch:
            patch.setattr(table_protection, "CHECKS_MAX", 0)
            assert (await db.change_members("drop table", "tx.orders")).verdict == "busy"
        for node in ("n2", "n3"):
            world.cluster.machines[node].kill()
        await world.passing(1000)
        response = await db.change_members("drop table", "tx.orders")
        assert (response.verdict, "cannot read tx-catalog" in response.text) == ("busy", True)

    Simulation(1, SHAPE).run(scenario)


@pytest.mark.parametrize("is_new", [True, False])
def test_a_failed_restore_drops_a_protected_table_only_if_it_created_it(is_new: bool) -> None:
    spec = TableDefinition((("id", "S"),), is_protected=True).to_spec()
    tables = layout.name_items("orders"), layout.name_rows("orders")

    async def scenario(_: Simulation, db: Database) -> None:
        if not is_new:
            await db.transactions.create_table("orders", **spec._asdict())
        restore = await close_tables(db, tables, "checksum", is_new=is_new)
        async with connect_as_restorer(db, restore) as restorer:
            if is_new:  # an earlier release let such a spec be saved
                await restorer.transactions.create_table(
                    "orders", metadata=spec.metadata, change_log=True
                )
            with nullcontext() if is_new else pytest.raises(InvalidRequest, match="protection"):
                await restorer.transactions.drop_table("orders")
        await open_tables(db, restore)
        assert await db.transactions.list_tables() == ([] if is_new else ["orders"])

    Simulation(1, SHAPE).run(scenario)
