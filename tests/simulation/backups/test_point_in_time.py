"""Continuous backups and restores to a time, on simulated nodes."""

import random
import re
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from drivers.backup_checks import find_files
from scenarios.recovery_simulation import CALM, archiving, list_ids, restore_cart, simulate
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import THREE_REGIONS, RegionSimulation
from typer.testing import CliRunner

from dynamo.encryption.errors import KeyUnavailable
from dynamo.encryption.key_file import create_key_file, retire_key, rotate_key
from dynamo.errors import CorruptData
from dynamo.limits import NodeLimits
from dynamo.model.keys import register_key
from dynamo.storage.memory import recent_groups
from dynamo_client import Database, Index, InvalidRequest, Unavailable, backups
from dynamo_client.backups.continuous import span_writer
from dynamo_client.backups.continuous.periods import (
    NotRestorable,
    Timeline,
    format_time,
    parse_time,
)
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.retention import Retention, find_expired
from dynamo_client.backups.repository.spans import read_entries
from dynamo_client.cli import app

pytestmark = pytest.mark.slow


async def list_archives(db: Database) -> list[dict[str, Any]]:
    nodes = (await db.status())["nodes"].values()
    return [archive for node in nodes for archive in node.get("archives", {}).values()]


def run_backup(*words: object) -> Any:
    return CliRunner().invoke(app, ["backup", *map(str, words)])


async def write_all(db: Database, value: int) -> None:
    cart = db.table("cart")
    await cart.put("k", value, (await cart.get("k")).context)
    await db.table("session").put("k", value)
    await db.table("document").counter("k").add(1)
    await db.strong("stock").put("k", value)
    await db.transactions.table("orders").put("k", {"value": f"v{value}"})


async def check_all(db: Database, value: int, prefix: str = "") -> None:
    for name in ("cart", "session"):
        assert (await db.table(prefix + name).get("k")).values == [value]
    assert await db.table(prefix + "document").counter("k").get() == value
    assert (await db.strong(prefix + "stock").get("k")).value == value
    found = db.transactions.table(prefix + "orders").query_index("by-value", f"v{value}")
    assert [each.key async for each in found] == [b"k"]


def test_every_kind_of_table_is_restored_to_a_time(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> Any:
        await db.transactions.create_table("orders", indexes=[Index("by-value", "value")])
        await write_all(db, 1)
        async with archiving(db, tmp_path) as archiver:
            await write_all(db, 2)
            at = await archiver.flush()
            await write_all(db, 3)
            await archiver.flush()
            for name in ("cart", "session", "document", "stock", "orders"):
                await backups.restore_table(db, tmp_path, name, as_table=f"old-{name}", at=at)
        await check_all(db, 2, "old-")
        await check_all(db, 3)
        return at

    async def restore(_: Simulation, db: Database) -> None:
        assert not (await backups.restore(db, tmp_path, at=at)).differing
        await check_all(db, 2)

    at = simulate(scenario)
    simulate(restore, seed=1)


def test_a_time_outside_the_periods_is_refused_with_the_nearest(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        with pytest.raises(NotRestorable, match="--continuous"):
            await restore_cart(db, tmp_path, "latest")
        async with archiving(db, tmp_path) as archiver:
            await db.table("cart").put("first", 1)
            await archiver.flush()
        await db.table("cart").put("without an archiver", 1)
        _, n2, n3 = simulation.cluster.members()
        for machine, end in ((n2, n2.stop), (n2, n2.kill), (n3, n3.lose_power)):
            end()
            await simulation.passing(3000)
            machine.start()
            await simulation.until(machine.is_serving)
        async with archiving(db, tmp_path):
            before, after = await backups.list_periods(db, tmp_path)
        second = timedelta(seconds=1)
        for at, nearest in (
            (before.start - second, before.start),
            (before.end + second, before.end),
            (after.start - second, after.start),
            (after.end + second, after.end),
        ):
            with pytest.raises(NotRestorable, match=re.escape(format_time(nearest))) as refused:
                await restore_cart(db, tmp_path, at)
            assert refused.value.nearest == nearest
        assert await restore_cart(db, tmp_path, format_time(before.end)) == {b"first"}
        assert await restore_cart(db, tmp_path, "latest") == {b"first", b"without an archiver"}
        assert len(list_ids(tmp_path)) == 1, "the nodes kept their logs across restarts"

    simulate(scenario)


@pytest.mark.parametrize(
    "at", ["", "soon", "2030-01-31T12:00:00", "9999d9 ago", 5, "0001-01-01T00:00+01:00"]
)
def test_a_bad_time_is_refused(at: Any) -> None:
    with pytest.raises(InvalidRequest, match="use a form such as"):
        parse_time(at)


@pytest.mark.long
def test_a_dropped_and_recreated_table_has_each_content_at_its_time(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            await db.table("cart").put("old", 1)
            old = await archiver.flush()
            await db.drop_table("cart")
            dropped = await archiver.flush()
            with pytest.raises(NotRestorable, match="table cart"):
                await restore_cart(db, tmp_path, dropped)
            await db.create_table("cart", conflict_rule="lww")
            await db.table("cart").put("new", 1)
            new = await archiver.flush()
        assert await restore_cart(db, tmp_path, old) == {b"old"}
        assert await restore_cart(db, tmp_path, new) == {b"new"}

    simulate(scenario)


def test_a_stalled_archive_is_reported_and_bounded_and_recovers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recent_groups, "RECENT_BYTES_MAX", 0)
    bound = 2 * CALM.options.segment_bytes

    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path):
            with pytest.raises(InvalidRequest, match="stop it first"):
                await backups.stop_continuous(db, tmp_path)
        for number in range(60):
            await db.table("cart").put(f"k{number}", bytes(20_000))
        await simulation.passing(2000)
        for archive in await list_archives(db):
            assert 0 < archive["kept_bytes"] <= bound
            assert archive["lag_ms"] > 2000
            assert not archive["has_archiver"]
        async with archiving(db, tmp_path):
            assert len(await restore_cart(db, tmp_path, "latest")) == 60
        assert len(list_ids(tmp_path)) == 2
        await simulation.passing(100)
        await backups.stop_continuous(db, tmp_path)
        assert not await list_archives(db)

    simulate(scenario, CALM._replace(node_limits=NodeLimits(archive_bytes_max=bound)))


def test_a_standby_takes_over_the_same_span(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with AsyncExitStack() as later:
            async with archiving(db, tmp_path) as first:
                second = await later.enter_async_context(archiving(db, tmp_path))
                assert (first.is_active, second.is_active) == (True, False)
                await db.table("cart").put("a", 1)
            await db.table("cart").put("b", 1)
            assert await restore_cart(db, tmp_path, await second.flush()) == {b"a", b"b"}
        assert len(await backups.list_periods(db, tmp_path)) == len(list_ids(tmp_path)) == 1
        assert await restore_cart(db, tmp_path, None) == {b"a", b"b"}

    simulate(scenario)


@pytest.mark.long
def test_an_archiver_leaves_a_span_that_another_has_written(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            (summary,) = find_files(tmp_path, "0*/log.json")
            theirs = summary.read_bytes()
            await db.table("cart").put("k", 1)
            await archiver.flush()
            summary.write_bytes(theirs)
            assert await restore_cart(db, tmp_path, await archiver.flush()) == {b"k"}
            assert (summary.read_bytes(), len(list_ids(tmp_path))) == (theirs, 2)

    simulate(scenario)


@pytest.mark.parametrize("points_max", [1000, 2])
@pytest.mark.long
def test_points_wait_while_the_location_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, points_max: int
) -> None:
    monkeypatch.setattr(span_writer, "POINTS_MAX", points_max)
    monkeypatch.setattr(span_writer, "CHUNK_BYTES", 1)
    location, hidden = tmp_path / "backups", tmp_path / "hidden"

    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, location) as archiver:
            location.rename(hidden)
            location.write_text("not a directory")
            await db.table("cart").put("meanwhile", 1)
            with pytest.raises(Unavailable, match="cannot write"):
                await archiver.flush(11)
            location.unlink()
            hidden.rename(location)
            assert await restore_cart(db, location, await archiver.flush()) == {b"meanwhile"}
            assert not archiver.problem
        assert len(await backups.list_periods(db, location)) == (1 if points_max > 2 else 2)

    simulate(scenario)


@pytest.mark.long
def test_no_point_is_restorable_while_acknowledged_writes_may_be_missing(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        _, n2, n3 = simulation.cluster.members()
        await db.alter_table("cart", w=1)
        async with archiving(db, tmp_path) as archiver:
            await db.alter_table("cart", w=2, timeout_ms=30_000)
            await simulation.until(lambda: not simulation.cluster.table(1).is_settling)
            await archiver.flush()
            n3.kill()
            await db.table("cart").put("one down", 1)
            assert await restore_cart(db, tmp_path, await archiver.flush()) == {b"one down"}
            n2.kill()
            with pytest.raises(Unavailable):
                await archiver.flush(3)
            n2.start()
            n3.lose_disk()
            n3.start()
            await simulation.until(lambda: len(list_ids(tmp_path)) > 1 and n3.is_intact())
            await simulation.until(simulation.cluster.is_quiet)
            n2.kill()
            await db.table("cart").put("on the new disk", 1)
            at = await archiver.flush()
            n2.start()
            await simulation.until(simulation.cluster.is_quiet)
            assert await restore_cart(db, tmp_path, at) == {b"one down", b"on the new disk"}

    simulate(scenario)


@pytest.mark.parametrize(
    "damage",
    ["flipped", *(pytest.param(each, marks=pytest.mark.long) for each in ("missing", "swapped"))],
)
def test_a_damaged_log_restores_only_up_to_the_damage(tmp_path: Path, damage: str) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            await db.table("cart").put("early", 1)
            early = await archiver.flush()
            await db.table("cart").put("late", 1)
            late = await archiver.flush()
            first, *_, last = find_files(tmp_path, "continuous/*/*")
            if damage == "missing":
                last.unlink()
            else:
                intact = last.read_bytes()
                flipped = intact[:-1] + bytes([intact[-1] ^ 1])
                last.write_bytes(first.read_bytes() if damage == "swapped" else flipped)
            with pytest.raises(CorruptData, match="or earlier") as refused:
                await restore_cart(db, tmp_path, late)
            intact_until = re.search(r"restore to (\S+)", str(refused.value))[1]
            assert early <= parse_time(intact_until) < late
            assert "copy" not in await db.tables()
            assert await restore_cart(db, tmp_path, early) == {b"early"}
            verified = CliRunner().invoke(app, ["backup", "verify", str(tmp_path)])
            listed = CliRunner().invoke(app, ["backup", "list", str(tmp_path)])
            assert (verified.exit_code, listed.exit_code) == (1, 1)
            assert f"to {intact_until}" in listed.stdout
            await simulation.until(lambda: len(list_ids(tmp_path)) == 2)
            assert await restore_cart(db, tmp_path, await archiver.flush()) == {b"early", b"late"}
        with pytest.raises(NotRestorable, match="time is only") as too_late:
            await restore_cart(db, tmp_path, late + timedelta(days=1))
        assert "unusable" not in str(too_late.value), "the damage is not the cause"
        assert run_backup("delete", tmp_path, "--backup", 1, "--yes").exit_code == 0
        assert run_backup("list", tmp_path).exit_code == 0
        assert await restore_cart(db, tmp_path, "latest") == {b"early", b"late"}

    simulate(scenario)


@pytest.mark.parametrize("lost", ["{}/log.json", "continuous/{}/*"], ids=["summary", "chunks"])
def test_a_log_that_is_lost_without_an_archiver_is_reported(tmp_path: Path, lost: str) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path, every="5s") as archiver:
            await simulation.until(lambda: len(list_ids(tmp_path)) == 2)
            await db.table("cart").put("late", 1)
            await archiver.flush()
        newest = list_ids(tmp_path)[-1]
        for file in find_files(tmp_path, lost.format(newest)):
            file.unlink()
        with pytest.raises((NotRestorable, CorruptData), match="is missing"):
            await restore_cart(db, tmp_path, "latest")
        assert run_backup("list", tmp_path).exit_code == 1
        assert (await backups.create_backup(db, tmp_path)).parent is None
        assert run_backup("verify", tmp_path, "--backup", newest).exit_code == 1
        assert run_backup("delete", tmp_path, "--backup", 1, "--yes").exit_code == 0
        assert not find_files(tmp_path, "continuous/*/*")
        assert run_backup("verify", tmp_path, "--trial").exit_code == 0

    simulate(scenario)


def test_a_location_that_is_one_level_off_names_the_right_one(tmp_path: Path) -> None:
    location = tmp_path / "dynamodb-recovery"

    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.transactions.create_table("orders")
        async with archiving(db, location):
            (id,) = list_ids(location)
        for given, remedy in (
            (tmp_path, f"is in {location}"),
            (location / id, f"use {location} and --backup {id}"),
            (tmp_path / "typo", "check the path"),
        ):
            assert remedy in run_backup("list", given).stderr
            for at in (None, "latest"):
                with pytest.raises(InvalidRequest, match=re.escape(remedy)):
                    await restore_cart(db, given, at)
        assert ", orders," in run_backup("list", location).stdout

    simulate(scenario)


@pytest.mark.long
def test_a_new_key_begins_a_new_span_and_retention_deletes_the_old(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "dynamo_client.backups.repository.retention.OPEN_SPAN_GRACE", timedelta(seconds=-60)
    )
    location, key_file = tmp_path / "backups", tmp_path / "keys"
    create_key_file(key_file)

    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, location, key_file=key_file, retention=Retention(1)) as archiver:
            await db.table("cart").put("secret", random.Random(0).randbytes(5000))
            at, (old,) = await archiver.flush(), list_ids(location)
            assert not any(b"secret" in file.read_bytes() for file in location.glob("*/*/*"))
            with pytest.raises(KeyUnavailable):
                await restore_cart(db, location, at)
            assert await restore_cart(db, location, at, key_file=key_file) == {b"secret"}
            rotate_key(key_file)
            await simulation.until(lambda: old not in list_ids(location))
            assert not [*location.rglob(old)]
            retire_key(key_file, 1)
            at = await archiver.flush()
            assert await restore_cart(db, location, at, key_file=key_file) == {b"secret"}

    simulate(scenario)


@pytest.mark.long
def test_a_backup_stays_while_its_log_is_within_the_retention(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> Any:
        async with archiving(db, tmp_path, every="3s", full_every=1):
            await simulation.until(lambda: len(list_ids(tmp_path)) == 2)
        return (await backups.list_periods(db, tmp_path))[0].end

    ended, catalog = simulate(scenario), Catalog(open_location(str(tmp_path)))
    for id, backup in catalog.backups.items():
        snapshot = replace(backup.snapshot, taken="2000-01-01T00:00:00+00:00")
        catalog.backups[id] = replace(backup, snapshot=snapshot)
    for hours, expired in ((23, []), (25, list_ids(tmp_path)[:1])):
        now = ended + timedelta(hours=hours)
        assert find_expired(catalog, Retention(keep_for="1d"), now) == expired


@pytest.mark.long
def test_a_cluster_that_is_restored_while_archived_restores_again(tmp_path: Path) -> None:
    async def take_snapshot(_: Simulation, db: Database) -> None:
        await db.strong("stock").put("k", "restored")
        await backups.snapshot(db, tmp_path / "snapshot")

    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path / "backups") as archiver:
            await backups.restore(db, tmp_path / "snapshot")
            at = await archiver.flush()
        await backups.restore_table(db, tmp_path / "backups", "stock", as_table="copy", at=at)
        assert (await db.strong("copy").get("k")).value == "restored"

    simulate(take_snapshot)
    simulate(scenario, seed=1)


def test_a_lagging_replica_does_not_undo_the_backup(tmp_path: Path) -> None:
    """Its promise logs an old value, which must lose to the backup's by ballot."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        stock, lagging = db.strong("stock"), simulation.cluster.members()[2]
        await stock.put("k", "old")
        key = register_key(simulation.cluster.item(db.view().table("stock").id, b"k"))
        old = lagging.process.store.engine.get(key)
        await stock.put("k", "new")
        async with archiving(db, tmp_path) as archiver:
            lagging.process.store.engine.put(key, old, None)
            lagging.process.store.write_through()
            at = await archiver.flush()
        await backups.restore_table(db, tmp_path, "stock", as_table="copy", at=at)
        assert (await db.strong("copy").get("k")).value == "new"

    simulate(scenario)


@pytest.mark.long
def test_an_archiver_takes_its_region_and_goes_on_without_another(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = [await simulation.connect_in(name, timeout_ms=3000) for name in ("eu", "us")]
        await simulation.start_in("us", check(simulation, eu, us))

    async def check(simulation: RegionSimulation, eu: Database, us: Database) -> None:
        async with archiving(us, tmp_path) as archiver:
            await eu.table("cards").put("k", "stays in eu")
            await eu.table("cart").put("from eu", 1)
            await archiver.flush()
            simulation.regions.isolate("eu")
            await us.table("cart").put("from us", 1)
            at = await archiver.flush()
        catalog = Catalog(open_location(str(tmp_path)))
        for span in Timeline(catalog, [*catalog.files]).spans:
            entries = [*read_entries(catalog.location, span.backup.id, span.summary, None)]
            assert "stays in eu" not in repr(entries)
        assert not await backups.list_periods(us, tmp_path, table="cards")
        assert await restore_cart(us, tmp_path, at) == {b"from eu", b"from us"}
        assert "may lack what was written in eu from" in caplog.text

    RegionSimulation(0, THREE_REGIONS._replace(limit_ms=300_000.0)).run(scenario)


@pytest.mark.long
def test_a_node_with_workers_is_one_missing_log(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        machines, saved = simulation.cluster.machines, [b"%d" % at for at in range(8)]
        async with archiving(db, tmp_path) as archiver:
            for worker in "n3", "n3+1":
                machines[worker].kill()
            for key in saved:
                await db.table("cart").put(key, 1)
            at = await archiver.flush(5)
            for worker in "n2", "n2+1":
                machines[worker].kill()
            with pytest.raises(Unavailable):
                await archiver.flush(3)
            for worker in "n2", "n2+1", "n3", "n3+1":
                machines[worker].start()
            await simulation.until(simulation.cluster.is_quiet)
            assert await restore_cart(db, tmp_path, at) == set(saved)

    simulate(scenario, CALM._replace(workers=2))


@pytest.mark.long
def test_a_continuous_backup_follows_fewer_and_more_workers(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster, saved, points = simulation.cluster, set(), []
        async with archiving(db, tmp_path) as archiver:
            for workers in 1, 2:
                assert (await db.change_members("workers", "n2", workers)).verdict == "won"
                while len(saved) < 8 * workers or cluster.topology.is_joint:
                    await db.table("cart").put(key := b"%d" % len(saved), 1)
                    saved.add(key)
                    await simulation.passing(50)
                await simulation.passing(2000)
                points.append((await archiver.flush(), set(saved)))
        for at, expected in points:
            assert await restore_cart(db, tmp_path, at) == expected

    simulate(scenario, CALM._replace(workers=2))


@pytest.mark.long
def test_the_archiver_keeps_pace_with_writers_that_never_pause(tmp_path: Path) -> None:
    """The nodes keep a fraction of the log, so falling behind would take a second backup."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            for batch in range(250):
                await db.table("cart").batch_put([(f"{batch} {n}", bytes(500)) for n in range(100)])
            assert all(each["lag_ms"] < 2000 for each in await list_archives(db))
            await archiver.flush()
        assert len(list_ids(tmp_path)) == 1

    simulate(scenario, CALM._replace(node_limits=NodeLimits(archive_bytes_max=8 << 20)))
