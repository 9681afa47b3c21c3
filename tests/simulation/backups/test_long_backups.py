"""Backups that outlast every timeout, on more nodes than N, while the cluster changes."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from scenarios.recovery_simulation import restore_cart
from simulator import simulated_loop
from simulator.simulated_loop import ClientProcess, Simulation

from dynamo.config import Timing
from dynamo.repair.backup.snapshot import IDLE_MS
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, Unavailable, backups, connect
from dynamo_client.backups.continuous.archiver import Archiver
from dynamo_client.backups.single_table import read_table
from dynamo_client.backups.snapshots.runs import SortedRun
from dynamo_client.backups.snapshots.snapshot_writer import open_snapshot

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
RARELY = Timing(
    exchange_interval_ms=600_000, probe_interval_ms=20_000, suspicion_ms=60_000, hold_ms_max=120_000
)
SIX = ScenarioConfig(nodes=6, spares=0, partitions=16, timing=RARELY, limit_ms=5 * HOUR_MS)
KEYS = {b"k%d" % number for number in range(60)}


@pytest.fixture(autouse=True)
def coarse_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulated_loop, "GRAIN_MS", 10.0)


def delay_reading(monkeypatch: pytest.MonkeyPatch, event: Callable[[], Awaitable[None]]) -> None:
    """Run `event` once, between the pinning of the nodes and the first records."""
    read, start = SortedRun.read, cache(lambda: asyncio.ensure_future(event()))

    async def read_later(*arguments: Any) -> None:
        await start()
        await read(*arguments)

    monkeypatch.setattr(SortedRun, "read", read_later)


async def restart(simulation: Simulation, node: str) -> None:
    machines = [m for name, m in simulation.cluster.machines.items() if name.startswith(node)]
    for machine in machines:
        machine.kill()
    await simulation.passing(5000)
    for machine in machines:
        machine.start()
    await simulation.passing(5000)


async def count_views(db: Database) -> int:
    return sum(node.get("snapshots_read", 0) for node in (await db.status())["nodes"].values())


@pytest.mark.rotating
@pytest.mark.parametrize("pause_ms", [1.2 * IDLE_MS, pytest.param(HOUR_MS, marks=pytest.mark.long)])
@pytest.mark.parametrize(
    ("kind", "workers"), [("backup", 2), ("snapshot", 1), ("archiver", 1), ("gateway", 1)]
)
def test_a_slow_reader_keeps_its_instant_through_table_changes_and_a_restart(
    kind: str, workers: int, pause_ms: float, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    location = tmp_path / "saved"

    async def scenario(simulation: Simulation, _: Database) -> None:
        async with connect(simulation.cluster.config.nodes[0].seed, timeout_ms=10_000) as db:
            await check(simulation, db)
            assert await count_views(db) == 0

    async def check(simulation: Simulation, db: Database) -> None:
        info = await db.transactions.create_table("orders")
        tables = db.table("cart"), db.transactions.table(info)
        for table in tables:
            await table.batch_put([(key, 1) for key in sorted(KEYS)])

        async def change_cluster() -> None:
            await simulation.passing(pause_ms)
            await db.create_table("wide", n=5, r=3, w=3)
            await db.alter_table("session", n=4, r=2, w=3)
            await restart(simulation, "n2")
            for table in tables:
                await table.put("late", 2)
            await simulation.passing(pause_ms)

        delay_reading(monkeypatch, change_cluster)
        if kind == "gateway":
            async with read_table(db, info) as (_, batches):
                assert {item.key async for batch in batches for item in batch} == KEYS
            return
        if kind == "snapshot":
            manifest = await backups.snapshot(db, location)
        elif kind == "backup":
            manifest = (await backups.create_backup(db, location)).snapshot
        else:
            made = []
            archiver = Archiver(db, location, on_backup=lambda backup, _: made.append(backup))
            task = asyncio.create_task(archiver.run())
            await simulation.until(lambda: bool(made))
            latest, manifest = await archiver.flush(), made[0].snapshot
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            assert await restore_cart(db, location, latest) == KEYS | {b"late"}
        assert {node[:2] for node in manifest.lacking} == {"n2"}
        first = None if kind == "snapshot" else "1"
        assert await restore_cart(db, location, None, backup=first) == KEYS

    Simulation(0, SIX._replace(workers=workers)).run(scenario)


@pytest.mark.rotating
@pytest.mark.parametrize("take", [backups.create_backup, backups.snapshot])
@pytest.mark.parametrize("returns", [True, False])
def test_a_backup_that_needs_a_restarted_node_starts_again(
    take: Any, returns: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.create_table("single", n=1, r=1, w=1)
        await db.table("single").batch_put([(key, 1) for key in sorted(KEYS)])

        async def stop_node() -> None:
            (machine := simulation.cluster.machines["n2"]).kill()
            if returns:
                asyncio.get_running_loop().call_later(20, machine.start)

        delay_reading(monkeypatch, stop_node)
        if returns:
            await take(db, tmp_path / "saved")
            restored = await backups.restore_table(db, tmp_path / "saved", "single", as_table="new")
            assert restored.items == len(KEYS)
        else:
            with pytest.raises(Unavailable, match="table single"):
                await take(db, tmp_path / "saved")
        assert await count_views(db) == 0

    Simulation(0, SIX).run(scenario)


def test_a_frozen_reader_loses_its_views(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async def read_forever() -> None:
            async with db.clone() as own, open_snapshot(own):
                await asyncio.Event().wait()

        process = ClientProcess("c2")
        task = asyncio.create_task(read_forever(), context=process.context)
        await simulation.passing(1.5 * IDLE_MS)
        assert await count_views(db) == SIX.nodes
        process.pause()
        await simulation.passing(IDLE_MS + 1000)
        assert await count_views(db) == 0
        await backups.create_backup(db, tmp_path)
        process.resume()
        task.cancel()
        await asyncio.wait([task])

    Simulation(0, SIX).run(scenario)
