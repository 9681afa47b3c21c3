"""An archiver never joins the logs from before and after a revert of every node."""

from pathlib import Path

import pytest
from msgspec.structs import replace
from scenarios.recovery_simulation import archiving, list_ids, restore_cart, simulate
from simulator.simulated_loop import Simulation

from dynamo_client import Database, backups
from dynamo_client.backups.continuous.node_logs import NodeLogs, name_archive
from dynamo_client.backups.repository.layout import SUMMARY
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.spans import encode_summary, read_summary

pytestmark = pytest.mark.slow

KEYS = {b"%d" % number for number in range(40)}


async def write_keys(db: Database) -> None:
    for key in sorted(KEYS):
        await db.table("cart").put(key, 1)


def list_positions(simulation: Simulation) -> dict[str, int]:
    machines = simulation.cluster.members()
    return {each.name: each.process.store.engine.feed.position() for each in machines}


@pytest.mark.rotating
@pytest.mark.parametrize("then", ["nothing", "restart", "reconnect", "same position"])
def test_machines_that_were_reverted_with_their_memory(tmp_path: Path, then: str) -> None:
    """Two runs of one seed share their beginning, which stands for the images."""
    location = tmp_path / "archive"

    async def before(simulation: Simulation, db: Database) -> None:
        async with archiving(db, location) as archiver:
            await db.table("cart").put("undone", 1)
            await archiver.flush()
        location.rename(tmp_path / "kept")

    async def after(simulation: Simulation, db: Database) -> None:
        async with archiving(db, location):
            pass
        location.rename(tmp_path / "unused")
        (tmp_path / "kept").rename(location)
        await write_keys(db)
        await simulation.passing(10_000)
        if then == "restart":
            for machine in simulation.cluster.members()[1:]:
                machine.kill()
                machine.start()
                await simulation.passing(3000)
        elif then == "reconnect":
            async with db.clone() as other:
                logs = NodeLogs(other, name_archive(str(location)), lambda _: ("", 0, -1))
                await logs.mark(db.view(), db.view().rings.members)
        elif then == "same position":
            (id,) = list_ids(location)
            summary = read_summary(open_location(str(location)), id)
            for node, position in list_positions(simulation).items():
                summary.streams[node] = replace(summary.streams[node], position=position)
            (location / id / SUMMARY).write_bytes(encode_summary(summary))
        async with archiving(db, location) as archiver:
            assert await restore_cart(db, location, await archiver.flush()) == KEYS
            for period in (await backups.list_periods(db, location))[1:]:
                assert await restore_cart(db, location, period.start) == KEYS

    simulate(before)
    simulate(after)


@pytest.mark.rotating
@pytest.mark.parametrize("is_reverted", [True, False])
def test_all_nodes_restart_between_two_points(tmp_path: Path, is_reverted: bool) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        machines = simulation.cluster.members()
        async with archiving(db, tmp_path, point_interval_s=30) as archiver:
            images = [machine.disk.image() for machine in machines]
            await db.table("cart").put("later", 1)
            await archiver.flush()
            for machine, image in zip(machines, images, strict=True):
                machine.lose_disk(image) if is_reverted else machine.lose_power()
            for machine in machines:
                machine.start()
            await simulation.passing(8000)
            await write_keys(db)
            found = await restore_cart(db, tmp_path, await archiver.flush(120))
        assert found == (KEYS if is_reverted else KEYS | {b"later"})
        assert len(list_ids(tmp_path)) == 1 + is_reverted

    simulate(scenario)


def test_archivers_add_nothing_to_idle_logs(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with archiving(db, tmp_path / "a"), archiving(db, tmp_path / "b"):
            await simulation.passing(5000)
            positions = list_positions(simulation)
            await simulation.passing(5000)
            assert list_positions(simulation) == positions

    simulate(scenario)
