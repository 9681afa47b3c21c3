"""Transactional tables on simulated nodes: transfers under faults and during snapshots."""

import asyncio
from collections import Counter, defaultdict
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random

import pytest
from drivers.transfer_workload import Bank, check_tables
from scenarios.transaction_simulation.upkeep import run_upkeep
from simulator.simulated_loop import AS_OVER_TCP, Simulation

from dynamo.repair.backup.snapshot import SnapshotService
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import CursorTooOld, Database, DynamoError, Unavailable, backups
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


async def follow_changes(simulation: Simulation, db: Database) -> None:
    """A watch that resumes at each change sees every change once. A group sees each at least once,
    although one member hangs."""
    await db.create_table("group-leases", conflict_rule="strong")
    table = db.transactions.table(await db.transactions.create_table("counts", change_log=True))
    keys, leases, first = [b"a", b"b", b"c", b"d", b"e"], db.strong("group-leases"), table.watch()
    watched, processed, joined = defaultdict[bytes, list[int]](list), set(), []
    await first.begin()

    async def watch(cursor: bytes | None) -> None:
        while True:
            change = await anext(changes := table.watch(cursor))
            watched[change.key].append(change.value)
            cursor = changes.cursor

    async def consume(hang_at: int) -> None:
        async with table.group("all", leases, lease_ms=800, processing_ms=800, slices=3) as changes:
            joined.append(changes)
            async for change in changes:
                if not (hang_at := hang_at - 1):
                    await asyncio.Event().wait()
                processed.add((change.key, change.value))

    async def increment(key: bytes) -> None:
        for _ in range(8):
            with suppress(DynamoError):
                await table.update(key, lambda count: (count or 0) + 1)
            await simulation.passing(300)

    async with run_upkeep(simulation, Counter()), asyncio.TaskGroup() as tasks:
        readers = [tasks.create_task(consume(hang_at)) for hang_at in (3, -1)]
        await simulation.until(lambda: len(joined) == 2 and all(each.slices for each in joined))
        readers.append(tasks.create_task(watch(first.cursor)))
        simulation.hurt()
        await asyncio.gather(*map(increment, keys))
        simulation.faults.stop()
        counts = {key: await table.get(key, timeout_ms=30_000) for key in keys}
        written = {(key, number + 1) for key in keys for number in range(counts[key])}
        await simulation.until(lambda: written <= processed)
        await simulation.until(lambda: sum(map(len, watched.values())) >= len(written))
        for reader in readers:
            reader.cancel()
    assert len(written) > len(keys)
    assert simulation.faults.counts.total() >= 2
    assert processed == written
    assert watched == {key: [*range(1, counts[key] + 1)] for key in keys}


@pytest.mark.parametrize("seed", SEEDS[:4])
def test_watches_and_groups_under_node_faults(seed: int) -> None:
    Simulation(seed, CONFIG).run(follow_changes)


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
