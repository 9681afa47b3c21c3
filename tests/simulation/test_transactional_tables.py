"""Transactional tables on simulated nodes: transfers under faults and during snapshots."""

import asyncio
from collections import Counter
from functools import partial
from pathlib import Path
from random import Random

import pytest
from simulated_loop import AS_OVER_TCP, Simulation
from transfer_workload import Bank, check_tables

from dynamo.repair.backup.snapshot import SnapshotService
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import CursorTooOld, Database, Unavailable, backups
from dynamo_client._cluster.connections import RECONNECT_MS_MAX
from dynamo_client.backups.snapshots.snapshot_writer import SnapshotSources

pytestmark = pytest.mark.slow

CONFIG = ScenarioConfig(nodes=4, spares=1, kinds=AS_OVER_TCP, tracks=2)
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))]
SNAPSHOTS = 3


async def run_transfers(simulation: Simulation, db: Database) -> None:
    bank = Bank(Random(simulation.world.seed))
    await bank.found(db.transactions)
    async with db.clone() as other:

        async def work(client: Database) -> None:
            for _ in range(15):
                await bank.transfer(client.transactions)
                await bank.audit(client.transactions)

        simulation.hurt()
        await asyncio.gather(work(db), work(other), work(other))
        await simulation.healed()
        await simulation.passing(RECONNECT_MS_MAX)
    await bank.settle(db.transactions)
    await check_tables(db.transactions)
    assert bank.committed


@pytest.mark.parametrize("seed", SEEDS)
def test_transfers_under_node_faults(seed: int) -> None:
    Simulation(seed, CONFIG).run(run_transfers)


async def take_snapshots(directory: Path, simulation: Simulation, db: Database) -> None:
    bank = Bank(Random(simulation.world.seed))
    await bank.found(db.transactions)

    async def work() -> None:
        while True:
            await bank.transfer(db.transactions)

    async with asyncio.TaskGroup() as tasks:
        worker = tasks.create_task(work())
        for number in range(SNAPSHOTS):
            await simulation.until(partial(lambda least: bank.committed > least, bank.committed))
            await backups.snapshot(db, directory / str(number))
        worker.cancel()


async def check_restored(snapshot: Path, simulation: Simulation, db: Database) -> None:
    await backups.restore(db, snapshot)
    await check_tables(db.transactions)


def check_snapshots(seed: int, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Restore snapshots for which the nodes were pinned several transactions apart."""
    old, begin = Simulation(seed, CONFIG._replace(spares=0)), SnapshotSources.begin
    delays = Random(seed)

    async def begin_late(*arguments: object) -> object:
        await old.passing(delays.uniform(0, 150))
        return await begin(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(SnapshotSources, "begin", begin_late)
    old.run(partial(take_snapshots, directory))
    for number in range(SNAPSHOTS):
        new = Simulation(seed, CONFIG._replace(nodes=3, spares=0), begins_ms=old.world.now)
        new.run(partial(check_restored, directory / str(number)))


@pytest.mark.parametrize("seed", SEEDS)
def test_snapshot_restores_whole_transactions(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_snapshots(seed, tmp_path, monkeypatch)


@pytest.mark.long
def test_snapshot_check_fails_without_the_hold(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SnapshotService, "holds", lambda *_: "")

    def check_seeds() -> None:
        for seed in range(10):
            (tmp_path / f"seed{seed}").mkdir()
            with monkeypatch.context() as patch:
                check_snapshots(seed, tmp_path / f"seed{seed}", patch)

    with pytest.raises((AssertionError, CursorTooOld)):
        check_seeds()


@pytest.mark.parametrize(("round_", "is_held"), [(1, True), (2, False)])
def test_a_new_link_fails_a_snapshot_only_between_its_rounds(
    round_: int, is_held: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin, rounds = SnapshotSources.begin, Counter[str]()

    async def scenario(simulation: Simulation, db: Database) -> None:
        async def begin_on_new_link(sources: SnapshotSources, node: str, *more: float) -> object:
            rounds[node] += 1
            if node == "n2" and rounds[node] == round_:
                peer = db._require_router().peer(node)
                (old := peer.link).abort("the test broke it")
                await simulation.until(lambda: peer.link not in (None, old))
            return await begin(sources, node, *more)

        await db.transactions.create_table("north")
        monkeypatch.setattr(SnapshotSources, "begin", begin_on_new_link)
        if is_held:
            assert not (await backups.snapshot(db, tmp_path / "all")).lacking
        else:
            with pytest.raises(Unavailable, match="transactions resumed"):
                await backups.snapshot(db, tmp_path / "all")

    Simulation(0, CONFIG._replace(nodes=3, spares=0)).run(scenario)
