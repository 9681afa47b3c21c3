"""Each table's latest restorable time follows what is really broken, and so do its reports."""

from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from drivers.backup_checks import find_files, flip_bit
from scenarios.recovery_simulation import archiving, list_ids, restore_cart, simulate
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import CARDS, CART, THREE_REGIONS, RegionSimulation
from typer.testing import CliRunner

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo_client import Database, backups
from dynamo_client.backups.continuous.restorable import describe_overdue, find_restorable
from dynamo_client.backups.continuous.trials import TrialSchedule
from dynamo_client.backups.repository import ranges, writer
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Clusters
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.single_table import list_periods
from dynamo_client.cli import app

pytestmark = pytest.mark.slow

TWO_REGIONS = THREE_REGIONS._replace(
    nodes=2,
    regions=("eu", "us"),
    partitions=8,
    tables=(
        TableConfig(CART.name, TableId(1), 1, 1, 1, regions=(("eu", 1), ("us", 1))),
        TableConfig(CARDS.name, TableId(2), 1, 1, 1, regions=(("eu", 1),)),
    ),
)


def find_overdue(db: Database, location: Path, limit_ms: int = 3000) -> str | None:
    catalog = Catalog(open_location(str(location)))
    return describe_overdue(find_restorable(catalog, [*catalog.files], db.time_ms()), limit_ms, "")


async def read_reports(db: Database, part: str, field: str) -> list[Any]:
    nodes = (await db.status())["nodes"].values()
    return [each[field] for node in nodes for each in node.get(part, {}).values()]


def run(*words: object) -> Any:
    return CliRunner().invoke(app, ["backup", *map(str, words)])


@pytest.mark.parametrize("damage", ["verified", "missing part", "missing manifest"])
def test_the_archiver_leaves_a_chain_whose_base_is_damaged(tmp_path: Path, damage: str) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.table("cart").put("early", 1)
        await backups.create_backup(db, tmp_path)
        async with archiving(db, tmp_path) as archiver:
            if damage == "verified":
                flip_bit(tmp_path, "000001-*/records.*")
                assert run("verify", tmp_path, "--backup", 1).exit_code == 1
            else:
                name = "records.*" if damage == "missing part" else "backup.json"
                find_files(tmp_path, f"000001-*/{name}")[0].unlink()
            assert "no backup is younger" in find_overdue(db, tmp_path)
            await simulation.until(lambda: find_files(tmp_path, "000003-*/backup.json"))
            await db.table("cart").put("late", 1)
            assert await restore_cart(db, tmp_path, await archiver.flush()) == {b"early", b"late"}
            assert not find_overdue(db, tmp_path)

    simulate(scenario)


@pytest.mark.parametrize("pause_ms", [0, 4000], ids=["a backup follows at once", "none is due"])
def test_nodes_that_move_under_a_running_archiver_keep_their_history(
    tmp_path: Path, pause_ms: int
) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.table("cart").put("early", 1)
        async with archiving(db, tmp_path, every="1h") as archiver:
            before = await archiver.flush()
            statuses = (await db.status())["nodes"]
            for member in simulation.cluster.members():  # as after a restart on a new volume
                boots = statuses[member.name]["store"]["boots"]
                member.process.core.archive.identify_store("a new volume", boots)
            if pause_ms:
                await simulation.passing(pause_ms)
                assert await list_periods(db, str(tmp_path), "cart"), "as a gateway asks"
            archiver._backup_due_s = 0
            await simulation.until(lambda: len(list_ids(tmp_path)) == 2)
            await simulation.passing(2000)
            assert len(Clusters(Catalog(open_location(str(tmp_path)))).all) == 1
            assert await restore_cart(db, tmp_path, before) == {b"early"}

    simulate(scenario)


def test_the_lag_counts_no_point_of_a_damaged_chain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.table("cart").put("k", 1)
        async with archiving(db, tmp_path):
            await simulation.passing(8000)
            assert max(await read_reports(db, "archives", "lag_ms")) < 3000
            monkeypatch.setattr(writer, "CLAIM_ATTEMPTS", 0)  # No new backup succeeds.
            find_files(tmp_path, "000001-*/records.*")[0].unlink()
            await simulation.passing(4000)
            assert min(await read_reports(db, "archives", "lag_ms")) > 11_000
            assert "no restorable time" in (await read_reports(db, "archives", "problem"))[0]

    simulate(scenario)


@pytest.mark.parametrize("is_mount_point", [False, True])
def test_a_location_that_disappears_is_not_begun_anew(tmp_path: Path, is_mount_point: bool) -> None:
    location, volume = tmp_path / "backups", tmp_path / "volume"

    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.table("cart").put("early", 1)
        async with archiving(db, location) as archiver:
            location.rename(volume)
            if is_mount_point:
                location.mkdir()
            await db.table("cart").put("late", 1)
            await simulation.passing(6000)
            assert not [*location.glob("*")]
            assert "has disappeared" in (await read_reports(db, "archives", "problem"))[0]
            volume.rename(location)
            restored = await restore_cart(db, location, await archiver.flush(60))
            assert restored == {b"early", b"late"}

    simulate(scenario)


def test_the_age_is_that_of_each_tables_last_point(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.create_table("single", n=1, r=1, w=1)
        async with archiving(db, tmp_path):
            await backups.create_backup(db, tmp_path)  # newer than the backup with the log
            await simulation.passing(4000)
            assert not find_overdue(db, tmp_path)
            assert run("verify", tmp_path).stdout.count("intact") == 2
            simulation.cluster.members()[2].kill()
            await simulation.passing(4000)
            assert "has single," in find_overdue(db, tmp_path)
            assert "trial restore: passed" in run("verify", tmp_path, "--trial").stdout
        await simulation.passing(4000)
        assert "no backup is younger" in find_overdue(db, tmp_path)

    simulate(scenario)


@pytest.mark.parametrize("file", ["000001-*/records.*", "continuous/*/*.00000000"])
def test_a_trial_restore_finds_a_flipped_bit_and_the_archiver_recovers(
    tmp_path: Path, file: str
) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        results: list[str] = []
        await db.table("cart").put("k", 1)
        await db.strong("stock").put("k", 1)
        async with archiving(db, tmp_path, trial_every="3s", on_trial=results.append):
            await simulation.until(lambda: results)
            flip_bit(tmp_path, file)
            await simulation.until(lambda: len(results) == 2)
            await simulation.passing(100)
            assert (results[0], "damaged" in results[1]) == ("", True)
            assert await read_reports(db, "trials", "failure") == [results[1]] * 3
            await simulation.until(lambda: not results[-1] and len(list_ids(tmp_path)) == 2)
            await simulation.passing(100)
            assert await read_reports(db, "trials", "failure") == [""] * 3
        async with archiving(db, tmp_path):
            assert not await read_reports(db, "trials", "failure")

    simulate(scenario)


def test_a_trial_restore_finds_a_wrong_record_that_the_checksums_cover(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = ranges._ChangeWriter.write

    def write_wrongly(self: Any, rows: list[tuple[bytes, bytes, int]]) -> None:
        write(
            self, [(key, data[:-1] + bytes([data[-1] ^ 1]), hashed) for key, data, hashed in rows]
        )

    async def scenario(_: Simulation, db: Database) -> None:
        await db.table("cart").put("k", "value")
        await backups.create_backup(db, tmp_path)

    monkeypatch.setattr(ranges._ChangeWriter, "write", write_wrongly)
    simulate(scenario)
    plain, trial = run("verify", tmp_path), run("verify", tmp_path, "--trial")
    assert (plain.exit_code, trial.exit_code, "of cart" in trial.stderr) == (0, 1, True)


def test_a_prune_during_a_trial_restore_is_no_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    location, read, results = tmp_path / "backups", Catalog.read, list[str]()

    async def scenario(_: Simulation, db: Database) -> None:
        await db.table("cart").put("k", 1)
        old, new = [await backups.create_backup(db, location, full_every=1) for _ in range(2)]
        (location / new.id).rename(tmp_path / "held")

        def finish_and_prune(catalog: Catalog, *arguments: Any) -> Any:
            if (tmp_path / "held").exists():
                (tmp_path / "held").rename(location / new.id)
                catalog.delete(old.id)
            return read(catalog, *arguments)

        monkeypatch.setattr(Catalog, "read", finish_and_prune)
        await TrialSchedule(str(location), "1d", None, results.append).run_if_due(db, 0)
        assert (results, [each.name for each in location.iterdir()]) == ([""], [new.id])

    simulate(scenario)


def test_a_log_is_not_continued_once_every_node_has_restarted_unobserved(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async def restart_all() -> None:
            for machine in simulation.cluster.members():
                machine.kill()
                machine.start()
                await simulation.until(simulation.cluster.is_quiet)

        async with archiving(db, tmp_path) as archiver:
            await restart_all()
            await simulation.passing(3000)
            await archiver.flush()
        async with archiving(db, tmp_path):
            assert len(list_ids(tmp_path)) == 1
        await restart_all()
        async with archiving(db, tmp_path):
            assert len(list_ids(tmp_path)) == 2

    simulate(scenario)


@pytest.mark.parametrize("is_explicit", [False, True], ids=["by default", "--from-regions"])
def test_tables_that_a_regions_archiver_leaves_out_are_reported(
    tmp_path: Path, is_explicit: bool
) -> None:
    shared, other = tmp_path / "shared", tmp_path / "other"

    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = [await simulation.connect_in(name, timeout_ms=3000) for name in ("eu", "us")]

        async def list_left_out() -> set[str]:
            await simulation.passing(3000)
            return {
                name for each in await read_reports(eu, "archives", "left_out") for name in each
            }

        async with AsyncExitStack() as stack:
            await stack.enter_async_context(
                archiving(us, shared, from_regions="us" if is_explicit else None)
            )
            assert await list_left_out() == (set() if is_explicit else {"cards"})
            assert ("cards" in (find_overdue(us, shared) or "")) != is_explicit
            standby = await stack.enter_async_context(archiving(eu, shared))
            assert await list_left_out() == {"cards"}
            assert "leaves out cards" in standby.problem
            await stack.enter_async_context(archiving(eu, other))
            assert not await list_left_out()

    RegionSimulation(0, TWO_REGIONS).run(scenario)
