"""Nine nodes in three zones lose one. What `doctor` says will survive does so in every service."""

import asyncio
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest
from scenarios.recovery_simulation import CALM, archiving, list_ids, simulate
from scenarios.transaction_simulation.upkeep import run_upkeep
from simulator.simulated_loop import Simulation

from dynamo.config import TableConfig
from dynamo.model.keys import partition_of_key
from dynamo.model.types import TableId
from dynamo.testing.faults.membership import MemberFaults
from dynamo.toolkit.health.losses import Loss, predict_losses
from dynamo_client import Database, Index, Unavailable, backups, connect
from dynamo_client.backups.snapshots.coverage import EXPOSED
from dynamo_client.cli.cluster_report import fetch_cluster

pytestmark = pytest.mark.slow

TABLES = (
    TableConfig("cart", TableId(1)),
    TableConfig("strict", TableId(2), conflict_rule="lww", sloppy=False),
    TableConfig("stock", TableId(3), conflict_rule="strong"),
)
NINE = CALM._replace(nodes=9, zones=("a", "b", "c"), partitions=16, tables=TABLES, limit_ms=60_000)
FIVE = NINE._replace(nodes=5)
"""Zone a has n1 and n4, and zone b has n2 and n5."""
KEYS = {b"k%d" % number for number in range(12)}


async def kill(simulation: Simulation, *nodes: str) -> None:
    for node in nodes:
        simulation.cluster.machines[node].kill()
    await simulation.passing(1000)


async def lose_zone(simulation: Simulation, db: Database) -> Loss:
    """Stop zone b once the replicas are in sync, and return what `doctor` had forecast."""
    while True:
        (loss,) = [at for at in predict_losses(await fetch_cluster(db)) if at.domain.name == "b"]
        if not any(each.impact.one_copy for each in loss.impacts):
            break
        await simulation.passing(500)
    await kill(simulation, *loss.domain.nodes)
    return loss


async def fill(table, value: object) -> None:
    await asyncio.gather(*(table.put(key, value) for key in sorted(KEYS)))


async def expect_changes(changes) -> None:
    awaited = set(KEYS)
    while awaited:
        awaited.discard((await anext(changes)).key)


async def restore(db: Database, location: Path, table: str, at: object) -> set[bytes]:
    await backups.restore_table(db, location, table, as_table=f"{table}-copy", at=at)
    copy = (db.strong if table == "stock" else db.table)(f"{table}-copy")
    return {each.key async for each in copy.scan()}


def test_requests_fail_in_exactly_the_forecast_partitions() -> None:
    fragile = replace(TABLES[1], name="fragile", id=TableId(4), n=2, r=1, w=2)

    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster, names = simulation.cluster, [b"k%d" % number for number in range(200)]
        keys = {partition_of_key(cluster.item(fragile.id, key)): key for key in names}.values()
        assert len(keys) == NINE.partitions
        ((tables, impact, _),) = (await lose_zone(simulation, db)).impacts
        assert tables == ("fragile",)
        async with connect(*(node.seed for node in cluster.config.nodes)) as new:
            failures = Counter[tuple[str, str]]()
            for config in (*TABLES, fragile):
                table = (new.strong if config.is_strong else new.table)(config.name)
                for key in keys:
                    for kind, request in ("put", table.put(key, 1)), ("get", table.get(key)):
                        try:
                            await request
                        except Unavailable:
                            failures[config.name, kind] += 1
        assert (failures, impact.unreadable) == ({("fragile", "put"): impact.unwritable}, 0)

    simulate(scenario, NINE._replace(tables=(*TABLES, fragile)))


def test_streams_index_builds_and_table_changes_continue() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.transactions.create_table("orders", change_log=True)
        orders = db.transactions.table("orders")
        tables = [db.table("cart"), db.table("strict"), db.strong("stock"), orders]
        for table in tables:
            await fill(table, {"shelf": "old"})
        await simulation.passing(1000)
        streams = [table.watch() for table in tables]
        for changes in streams:
            await changes.begin()
        loss = await lose_zone(simulation, db)
        assert (loss.impacts, loss.blocks_changes) == ((), False)

        await db.create_table("new")
        await db.alter_table("new", r=1)
        await fill(db.table("new"), 1)
        for table, changes in zip(tables, streams, strict=True):
            await fill(table, {"shelf": "new"})
            await expect_changes(changes)
        await db.drop_table("new")
        async with run_upkeep(simulation, Counter()):
            await db.transactions.create_index("orders", Index("shelf", "shelf"))
        assert {each.key async for each in orders.query_index("shelf", "new")} == KEYS

    simulate(scenario, NINE)


def test_backups_and_restores_continue(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    log, single = tmp_path / "continuous", tmp_path / "single"

    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.transactions.create_table("orders")
        async with archiving(db, log):
            assert not (await lose_zone(simulation, db)).impacts
        await db.create_table("new")
        async with archiving(db, log) as standby:
            await db.alter_table("new", r=1)
            for table in db.table("cart"), db.table("strict"), db.strong("stock"):
                await fill(table, 1)
            await fill(db.transactions.table("orders"), {"shelf": "new"})
            at = await standby.flush()
        assert len(list_ids(log)) == len(await backups.list_periods(db, log)) == 1
        await backups.restore_table(db, log, "orders", as_table="copy", at=at)
        assert {each.key async for each in db.transactions.table("copy").scan()} == KEYS
        for name in "stock", "strict", "cart":
            assert await restore(db, log, name, at) == KEYS
            assert (EXPOSED in caplog.text) == (name == "cart")
        await db.drop_table("stock-copy")
        await backups.create_backup(db, single)
        assert await restore(db, single, "stock", None) == KEYS

    simulate(scenario, NINE)


def test_no_strong_write_fails_while_three_nodes_become_nine() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster, stock = simulation.cluster, db.strong("stock")
        await fill(stock, "old")
        listed = tuple(
            (at.name, "", at.zone, 1.0, at.address, at.port) for at in cluster.config.nodes
        )
        assert (await db.change_members("members", listed, ())).verdict == "won"
        while cluster.topology.is_joint:
            await asyncio.gather(
                *(stock.put(key, "new", timeout_ms=1000) for key in sorted(KEYS)[:8])
            )
            await simulation.passing(100)
        assert len(cluster.topology.members) == 9
        assert [(await stock.get(key)).value for key in sorted(KEYS)[7:9]] == ["new", "old"]

    simulate(scenario, NINE._replace(nodes=3, spares=6))


def test_streams_and_backups_outlast_the_removal_of_the_zone(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("dynamo.membership.reconfiguration.change.CONSUMER_PAUSE_MS", 2000.0)

    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster, stock = simulation.cluster, db.strong("stock")
        spare = [b"spare %d" % number for number in range(40)]
        keys = sorted([*KEYS, *spare])
        await asyncio.gather(*(stock.put(key, "old") for key in keys))
        await simulation.passing(500)
        changes = stock.watch()
        await changes.begin()
        async with archiving(db, tmp_path) as archiver:
            lost = (await lose_zone(simulation, db)).domain.nodes
            kept = [at for at in cluster.config.nodes if at.name not in lost]
            listed = tuple((at.name, at.name, at.zone, 1.0, at.address, at.port) for at in kept)
            assert (await db.change_members("members", listed, lost)).verdict == "won"
            while cluster.topology.is_joint:
                await stock.put(key := spare.pop(), "new", timeout_ms=3000)
                assert (await anext(changes)).key == key
                await simulation.passing(200)
            await fill(stock, "new")
            await expect_changes(changes)
            await stock.put(b"last", "new")
            at = await archiver.flush()
        assert len(await backups.list_periods(db, tmp_path)) == 1
        assert await restore(db, tmp_path, "stock", at) == {*keys, b"last"}

    simulate(scenario, NINE)


def test_two_missing_owners_of_a_partition_stop_the_restore_points(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            await kill(simulation, "n1", "n3")
            with pytest.raises(Unavailable):
                await archiver.flush(3)

    simulate(scenario, FIVE)


def test_a_ring_change_that_no_archiver_saw_needs_a_new_backup(tmp_path: Path) -> None:
    """The missing nodes own nothing any more, but only their logs have the deletes."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        await fill(db.table("strict"), 1)
        async with archiving(db, tmp_path):
            pass
        for key in sorted(KEYS):
            await db.table("strict").delete(key)
        await simulation.passing(8000)  # The tombstones are collected.
        for node in "n2", "n5":
            assert (await db.change_members("weight", node, 0.0)).verdict == "won"
            await simulation.until(lambda: not simulation.cluster.topology.is_joint)
            await simulation.passing(500)
        await kill(simulation, "n2", "n5")
        async with archiving(db, tmp_path) as archiver:
            assert await restore(db, tmp_path, "strict", await archiver.flush()) == set()
        assert len(list_ids(tmp_path)) == 2

    simulate(scenario, FIVE._replace(zones=("",), tables=(replace(TABLES[1], n=2, r=1),)))


def test_a_client_connects_although_its_fastest_seed_knows_only_former_members() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster, loop = simulation.cluster, asyncio.get_running_loop()
        await db.table("cart").put("alice", 1)
        await kill(simulation, "n1")
        for old, new in ("n1", "n4"), ("n2", "n5"), ("n3", "n6"):
            joiner = MemberFaults(cluster).describe_joiner(new)
            assert (await db.change_members("replace", old, *joiner)).verdict == "won"
            await simulation.until(lambda old=old: old not in cluster.topology.members)
            await simulation.passing(500)
        await kill(simulation, "n2", "n3")
        cluster.machines["n1"].start()
        await simulation.passing(500)
        stale, dead, live = (cluster.config.node(name) for name in ("n1", "n2", "n4"))
        dial = loop.create_connection

        async def dial_slowly(factory, host: str, port: int):
            await simulation.passing(400 if port == live.port else 0)
            return await dial(factory, host, port)

        loop.create_connection = dial_slowly
        async with connect(stale.seed, dead.seed, live.seed) as new:
            assert sorted(new.ring().names) == ["n4", "n5", "n6"]
            assert (await new.table("cart").get("alice")).value == 1

    simulate(scenario, CALM._replace(spares=3, partitions=16, tables=TABLES[:1], limit_ms=60_000))
