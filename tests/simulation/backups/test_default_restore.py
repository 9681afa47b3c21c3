"""Without a backup or a time, a restore returns all that the location holds, or refuses."""

import re
from pathlib import Path
from typing import Any

import pytest
from drivers.backup_checks import find_files
from scenarios.recovery_simulation import archiving, list_ids, restore_cart, simulate
from simulator.simulated_loop import Simulation

from dynamo.errors import DynamoError
from dynamo_client import Database, InvalidRequest, backups
from dynamo_client.backups.restoring.closed_table import close_tables

pytestmark = pytest.mark.slow


def read_option(refusal: pytest.ExceptionInfo[Any]) -> dict[str, Any]:
    """Return the `backup` or `at` that an error recommends."""
    return dict(re.findall(r"--(at|backup) ([^\s,;]+)", str(refusal.value))[-1:])


def test_the_log_is_restored_to_its_end(tmp_path: Path) -> None:
    async def scenario(_: Simulation, db: Database) -> None:
        await db.table("cart").put("saved", 1)
        async with archiving(db, tmp_path) as archiver:
            await db.table("cart").put("logged", 1)
            await db.transactions.create_table("orders")
            await db.transactions.table("orders").put("logged", {"total": 1})
            await archiver.flush()
            await db.drop_table("cart")
            await archiver.flush()
        assert await restore_cart(db, tmp_path, None) == {b"saved", b"logged"}
        assert await restore_cart(db, tmp_path, None, backup="1") == {b"saved"}
        assert (await backups.restore_table(db, tmp_path, "orders", as_table="again")).items == 1

    async def restore(_: Simulation, db: Database) -> None:
        assert not (await backups.restore(db, tmp_path)).differing
        assert await db.transactions.table("orders").get("logged") == {"total": 1}

    simulate(scenario)
    simulate(restore, seed=1)


@pytest.mark.parametrize("at", [None, "latest"])
def test_the_later_of_a_backup_and_the_log_is_taken(tmp_path: Path, at: str | None) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            await backups.create_backup(db, tmp_path)
            await simulation.passing(1000)
            await db.table("cart").put("logged", 1)
            await archiver.flush()
        assert await restore_cart(db, tmp_path, at) == {b"logged"}
        await db.table("cart").put("saved", 1)
        await backups.create_backup(db, tmp_path)
        assert await restore_cart(db, tmp_path, at) == {b"logged", b"saved"}

    simulate(scenario)


@pytest.mark.parametrize("lost", ["0*/log.json", "continuous/*/*"])
def test_a_damaged_log_is_not_skipped(tmp_path: Path, lost: str) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.table("cart").put("saved", 1)
        async with archiving(db, tmp_path) as archiver:
            await db.table("cart").put("logged", 1)
            await archiver.flush()
        min(find_files(tmp_path, lost)).unlink()
        with pytest.raises(DynamoError) as refusal:
            await restore_cart(db, tmp_path, None)
        assert read_option(refusal) == {"backup": list_ids(tmp_path)[0]}
        assert await restore_cart(db, tmp_path, None, **read_option(refusal)) == {b"saved"}
        await backups.create_backup(db, tmp_path)
        assert await restore_cart(db, tmp_path, None) == {b"saved", b"logged"}

    simulate(scenario)


def test_tables_whose_log_goes_further_are_not_cut_short(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.create_table("fragile", n=1, r=1, w=1)
        async with archiving(db, tmp_path):
            simulation.cluster.members()[-1].kill()
            await simulation.passing(3000)
            await db.table("cart").put("late", 1)
            await simulation.passing(8000)

    async def restore(_: Simulation, db: Database) -> None:
        with pytest.raises(InvalidRequest, match="cart") as refusal:
            await backups.restore(db, tmp_path)
        await backups.restore(db, tmp_path, **read_option(refusal))
        assert await restore_cart(db, tmp_path, None) == {b"late"}

    simulate(scenario)
    simulate(restore, seed=1)


def test_a_half_restored_table_is_refused(tmp_path: Path) -> None:
    async def scenario(_: Simulation, db: Database) -> None:
        await db.table("cart").put("first", 1)
        await close_tables(db, ("cart",), "a" * 64, is_new=False)
        await backups.create_backup(db, tmp_path)
        with pytest.raises(InvalidRequest, match="may lack items") as refusal:
            await restore_cart(db, tmp_path, None)
        assert await restore_cart(db, tmp_path, None, **read_option(refusal)) == {b"first"}
        await backups.restore_table(db, tmp_path, "session", as_table="other")

    simulate(scenario)


def test_users_and_limits_come_from_the_log(tmp_path: Path) -> None:
    async def scenario(_: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path) as archiver:
            await db.security.limit_table("cart", 500)
            await archiver.flush()

    async def restore(_: Simulation, db: Database) -> None:
        assert (await backups.restore_users(db, tmp_path, backup="1")).limits == 0
        assert (await backups.restore_users(db, tmp_path)).limits == 1

    simulate(scenario)
    simulate(restore, seed=1)
