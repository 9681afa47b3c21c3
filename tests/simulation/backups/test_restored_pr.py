"""A table keeps its PR, or its lack of one, through restores and changes of size."""

from pathlib import Path

import pytest
from scenarios.recovery_simulation import CALM, simulate
from simulator.simulated_loop import Simulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.testing.faults.membership import MemberFaults
from dynamo_client import Database, backups

pytestmark = pytest.mark.slow

PR = {"unset": None, "none": 0, "one": 1, "two": 2}
SINGLE = TableConfig("other", TableId(1), 1, 1, 1)
EMPTY = CALM._replace(nodes=4, spares=1, tables=(SINGLE,))


async def create_tables(db: Database) -> None:
    for name, pr in PR.items():
        await db.create_table(name, pr=pr)
        await db.table(name).put("key", name)


async def read_pr(db: Database, suffix: str = "") -> dict[str, int | None]:
    tables = await db.tables()
    return {name: tables[name + suffix].get("pr") for name in PR}


def test_restores_keep_it(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def back_up(simulation: Simulation, db: Database) -> None:
        await create_tables(db)
        await backups.create_backup(db, tmp_path)
        for name in PR:
            await backups.restore_table(db, tmp_path, name, as_table=f"{name}-copy")
        assert await read_pr(db, "-copy") == PR

    async def restore(simulation: Simulation, db: Database) -> None:
        await backups.restore(db, tmp_path)
        assert await read_pr(db) == PR

    async def restore_on_one_node(simulation: Simulation, db: Database) -> None:
        await backups.restore_table(db, tmp_path, "two")
        assert (await db.tables())["two"]["pr"] == 1

    simulate(back_up, EMPTY)
    simulate(restore, EMPTY, seed=2)
    assert "when it was backed up" not in caplog.text
    simulate(restore_on_one_node, EMPTY._replace(nodes=1, spares=0), seed=3)


@pytest.mark.parametrize(("present", "advice"), [(1, "alter unset pr=2`"), (2, None)])
def test_a_restore_says_if_an_existing_table_needs_fewer_owners(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, present: int, advice: str | None
) -> None:
    async def back_up(simulation: Simulation, db: Database) -> None:
        await db.create_table("unset", pr=None)
        await backups.create_backup(db, tmp_path)

    async def restore(simulation: Simulation, db: Database) -> None:
        await db.create_table("unset", pr=present)
        await backups.restore(db, tmp_path)

    simulate(back_up, EMPTY)
    simulate(restore, EMPTY, seed=2)
    assert advice in caplog.text if advice else "when it was backed up" not in caplog.text


def test_a_change_of_n_or_of_the_members_keeps_it() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster = simulation.cluster
        await create_tables(db)
        for name in PR:
            await db.alter_table(name, n=4, r=3)
            assert await read_pr(db) == PR
            await simulation.until(lambda: not cluster.topology.is_resizing)
        joiner = MemberFaults(cluster).describe_joiner("n5")
        assert (await db.change_members("join", *joiner)).verdict == "won"
        await simulation.until(lambda: not cluster.topology.is_joint)
        assert await read_pr(db) == PR

    simulate(scenario, EMPTY)
