"""Point-in-time recovery with missing chunks, clock changes, interruptions and changed tables."""

import random
import re
import tracemalloc
from datetime import timedelta, timezone
from pathlib import Path
from typing import Any

import pytest
from drivers.backup_checks import find_files
from scenarios.recovery_simulation import archiving, list_ids, restore_cart, simulate
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import THREE_REGIONS, RegionSimulation
from typer.testing import CliRunner

from dynamo_client import Database, Index, InvalidRequest, Unavailable, backups
from dynamo_client.backups.continuous import replay, spool
from dynamo_client.backups.continuous.periods import NotRestorable, Timeline
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.spans import read_entries
from dynamo_client.backups.restoring import table_shares
from dynamo_client.cli import app
from dynamo_client.codecs import RAW

pytestmark = pytest.mark.slow


def read_log(location: Path) -> str:
    catalog = Catalog(open_location(str(location)))
    spans = Timeline(catalog, [*catalog.files]).spans
    return repr([[*read_entries(catalog.location, s.backup.id, s.summary, None)] for s in spans])


def test_a_missing_chunk_is_noticed_without_a_verification(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            await db.table("cart").put("k", 1)
            await archiver.flush()
            find_files(tmp_path, "continuous/*/*")[0].unlink()
            listed = CliRunner().invoke(app, ["backup", "list", str(tmp_path)])
            assert (listed.exit_code, "restorable from" in listed.stdout) == (1, False)
            assert "is missing" in listed.stderr
            assert await backups.list_periods(db, tmp_path) == []
            assert await restore_cart(db, tmp_path, await archiver.flush()) == {b"k"}
            assert len(list_ids(tmp_path)) == 2

    simulate(scenario)


@pytest.mark.long
def test_deleting_the_backup_in_use_leaves_none_of_its_log(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            (id,) = list_ids(tmp_path)
            run = find_files(tmp_path, "continuous/*/*")[0].stem
            Catalog(open_location(str(tmp_path))).delete(id)
            await db.table("cart").put("k", 1)
            assert await restore_cart(db, tmp_path, await archiver.flush()) == {b"k"}
        assert not find_files(tmp_path, f"continuous/*/{run}.*")

    simulate(scenario)


@pytest.mark.long
@pytest.mark.parametrize("table", ["session", "stock"])
def test_a_hot_item_is_restored_in_bounded_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, table: str
) -> None:
    versions, size = 80, 30_000
    monkeypatch.setattr(spool, "MEMORY_BYTES_MAX", 20 * size)
    monkeypatch.setattr(spool, "PART_BYTES", 1)
    monkeypatch.setattr(replay, "MERGE_BYTES_MAX", 3 * size, raising=False)

    async def scenario(simulation: Simulation, db: Database) -> None:
        open_table: Any = db.strong if table == "stock" else db.table
        async with archiving(db, tmp_path) as archiver:
            for number in range(versions):
                await open_table(table, RAW).put("k", last := random.Random(number).randbytes(size))
                at = await archiver.flush()
        source = await replay.open_point(db, str(tmp_path), at, None, table=table)
        tracemalloc.start()
        try:
            ((_, record),) = source.read_records()
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert last in record
        assert peak < versions * size / 2

    simulate(scenario)


@pytest.mark.long
def test_latest_is_the_newest_state_after_the_clocks_were_set_back(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        for key, offset_ms in (("fast", 3_600_000), ("corrected", 0)):
            for machine in simulation.cluster.members():
                machine.clock.offset_ms = offset_ms
            await simulation.passing(2000)  # the nodes compare their clocks
            async with db.clone() as client, archiving(client, tmp_path) as archiver:
                await client.table("cart").put(key, 1)
                await archiver.flush()
        async with db.clone() as client:
            assert await restore_cart(client, tmp_path, "latest") == {b"fast", b"corrected"}

    simulate(scenario)


@pytest.mark.long
def test_a_refusal_tells_a_time_that_is_not_stored_yet_from_a_future_one(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path, commit_interval_s=15) as archiver:
            at = await archiver.flush() + timedelta(seconds=1)
            await simulation.passing(3000)
            with pytest.raises(NotRestorable, match="try again"):
                await restore_cart(db, tmp_path, at)
            with pytest.raises(NotRestorable, match="the cluster's time is only"):
                await restore_cart(db, tmp_path, at + timedelta(hours=2))
            await archiver.flush()
            assert not await restore_cart(db, tmp_path, at)

    simulate(scenario)


@pytest.mark.long
def test_an_interrupted_restore_names_the_time_that_resumes_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def interrupt(*_: object) -> None:
        raise TimeoutError

    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            await db.table("cart").put("k", 1)
            await archiver.flush()
            with monkeypatch.context() as patch:
                patch.setattr(table_shares, "copy_values", interrupt)
                with pytest.raises(TimeoutError):
                    await restore_cart(db, tmp_path, "latest")
            await db.table("cart").put("later", 1)
            await archiver.flush()
            with pytest.raises(InvalidRequest, match="--at") as refused:
                await restore_cart(db, tmp_path, "latest")
            (at,) = re.findall(r"--at (\S+),", str(refused.value))
            assert await restore_cart(db, tmp_path, at) == {b"k"}

    simulate(scenario)


@pytest.mark.long
def test_a_time_before_a_later_backup_and_in_another_zone_is_exact(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cart = db.table("cart")
        await cart.put("deleted", 1)
        async with archiving(db, tmp_path, every="4s") as archiver:
            await cart.delete("deleted", (await cart.get("deleted")).context)
            await cart.put("before", 1)
            at = (await archiver.flush()).astimezone(timezone(timedelta(hours=-9, minutes=-30)))
            await cart.put("after", 1)
            await simulation.passing(12_000)  # idle, while the tombstone is collected
            await archiver.flush()
        assert len(list_ids(tmp_path)) > 1
        assert len(await backups.list_periods(db, tmp_path)) == 1
        assert await restore_cart(db, tmp_path, at.isoformat()) == {b"before"}
        assert await restore_cart(db, tmp_path, "latest") == {b"before", b"after"}

    simulate(scenario)


@pytest.mark.long
def test_a_restored_table_and_a_later_index_are_restored_again(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> Any:
        async with archiving(db, tmp_path) as archiver:
            await db.transactions.create_table("orders")
            await db.transactions.table("orders").put("k", {"tag": "good"})
            at = await archiver.flush()
            await db.transactions.drop_table("orders")
            await backups.restore_table(db, tmp_path, "orders", at=at)
            await db.transactions.table("orders").put("second", {"tag": "good"})
            await db.transactions.create_index("orders", Index("by-tag", "tag"))
            return await archiver.flush()

    async def restore(_: Simulation, db: Database) -> None:
        await backups.restore(db, tmp_path, at=at)
        found = db.transactions.table("orders").query_index("by-tag", "good")
        assert {each.key async for each in found} == {b"k", b"second"}

    at = simulate(scenario)
    simulate(restore, seed=1)


@pytest.mark.long
def test_stopping_and_starting_again_under_one_name_loses_nothing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    location = tmp_path / "backups"

    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, location):
            pass
        await simulation.passing(100)
        await backups.stop_continuous(db, tmp_path / "typo")
        assert f"but keep log for {location}" in caplog.text
        await backups.stop_continuous(db, location / ".." / "backups")
        assert not any("archives" in node for node in (await db.status())["nodes"].values())
        for number in range(30):
            await db.table("cart").put(f"k{number}", bytes(20_000))
        async with archiving(db, location):
            assert len(await restore_cart(db, location, "latest")) == 30

    simulate(scenario)


@pytest.mark.long
def test_an_archiver_without_a_key_stops_storing_when_a_node_encrypts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_status = Database.status

    async def add_encryption(db: Database, **options: Any) -> Any:
        status = await read_status(db, **options)
        status["nodes"]["n1"]["disk"] = {"encryption": {}}
        return status

    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            monkeypatch.setattr(Database, "status", add_encryption)
            await simulation.passing(2000)
            await db.table("cart").put("k", "confidential")
            with pytest.raises(Unavailable, match="add --key-file"):
                await archiver.flush(3)
        assert "confidential" not in read_log(tmp_path)

    simulate(scenario)


@pytest.mark.long
def test_a_dropped_table_of_another_region_is_not_archived(tmp_path: Path) -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = [await simulation.connect_in(name, timeout_ms=3000) for name in ("eu", "us")]
        await simulation.start_in("us", check(eu, us))

    async def check(eu: Database, us: Database) -> None:
        async with archiving(us, tmp_path):
            pass
        await eu.table("cards").put("k", "stays in eu")
        for name, table in (await eu.tables()).items():
            if "us" not in dict(table["regions"]):
                await eu.drop_table(name, timeout_ms=30_000)
        await us.table("cart").put("k", "from us")
        async with archiving(us, tmp_path):
            pass
        assert "from us" in read_log(tmp_path)
        assert "stays in eu" not in read_log(tmp_path)

    RegionSimulation(0, THREE_REGIONS._replace(limit_ms=300_000.0)).run(scenario)
