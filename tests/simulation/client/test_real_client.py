"""The real client under simulated faults: sessions, groups, strong batches and backups."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path

import pytest
from simulator.simulated_loop import AS_OVER_TCP, Simulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.records import sessions
from dynamo.testing.faults.membership import MemberFaults
from dynamo.testing.runner.scenario import TABLES, ScenarioConfig
from dynamo_client import Conflict, Database, OutcomeUnknown, Unavailable, backups
from dynamo_client._cluster.connections import RECONNECT_MS_MAX

pytestmark = pytest.mark.slow

LEDGER = TableConfig("ledger", TableId(5), conflict_rule="strong")
LEASES = replace(LEDGER, name="leases", id=TableId(6))
CONFIG = ScenarioConfig(
    nodes=4, spares=1, tables=(*TABLES, LEDGER, LEASES), kinds=AS_OVER_TCP, tracks=2
)
SEEDS = [*range(2), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 30))]
KEYS = [b"k%d" % number for number in range(6)]


async def run_sessions(simulation: Simulation, db: Database) -> int:
    """Run a writing and a reading session per table at R = 1; return the number of reads."""

    async def user(name: str, *, writes: bool) -> int:
        token, context, least, answered = b"", b"", 0, 0
        for number in range(1, 80):
            session = db.session(token)
            table = session.table(name)
            with suppress(Unavailable):
                if writes:
                    context, least = await table.put("k", number, context), number
                item = await table.get("k", r=1)
                value = max(item.values, default=0)
                assert value >= least, f"{name} goes back from {least} to {value}"
                context, least, answered = item.context, value, answered + 1
            token = session.token()
            await simulation.passing(15)
        return answered

    simulation.hurt()
    users = [user(table.name, writes=writes) for table in TABLES for writes in (True, False)]
    return sum(await asyncio.gather(*users))


@pytest.mark.parametrize("seed", SEEDS)
def test_a_session_reads_its_writes_and_never_backwards(seed: int) -> None:
    simulation = Simulation(seed, CONFIG)
    assert simulation.run(run_sessions) > 100
    assert simulation.faults.counts.total() >= 4


def test_checker_detects_a_session_that_accepts_stale_replicas(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sessions, "_shows", lambda *_: True)
    with pytest.raises(AssertionError, match="goes back"):
        [Simulation(seed, CONFIG).run(run_sessions) for seed in range(4)]


def test_a_seed_repeats_its_run() -> None:
    runs = [Simulation(0, CONFIG) for _ in range(2)]
    assert len({(run.run(run_sessions), run.world.events) for run in runs}) == 1


async def run_consumer_group(simulation: Simulation, db: Database) -> None:
    """A group processes every applied write and no refused one, while one consumer hangs."""
    ledger = db.strong("ledger")
    applied, refused, processed = set(), set(), set()
    versions, joined = defaultdict[bytes, int](int), []

    async def consume(hang_at: int) -> None:
        options = {"lease_ms": 800, "processing_ms": 800, "slices": 3}
        async with ledger.group("all", db.strong("leases"), **options) as changes:
            joined.append(changes)
            async for change in changes:
                if not (hang_at := hang_at - 1):
                    await asyncio.Event().wait()
                processed.add((change.key, change.value, change.version))

    async with asyncio.TaskGroup() as tasks:
        consumers = [tasks.create_task(consume(hang_at)) for hang_at in (3, -1, -1)]
        await simulation.until(lambda: len(joined) == 3 and all(each.slices for each in joined))
        simulation.hurt()
        for value in range(25):
            outcomes = await ledger.batch_put([(key, value, versions[key]) for key in KEYS])
            for key, outcome in zip(KEYS, outcomes, strict=True):
                if isinstance(outcome, int):
                    assert outcome == versions[key] + 1
                    applied.add((key, value, outcome))
                    versions[key] = outcome
                elif not isinstance(outcome, OutcomeUnknown):
                    refused.add((key, value))
                if isinstance(outcome, Conflict):
                    versions[key] = outcome.item.version
            await simulation.passing(60)
        simulation.faults.stop()
        await simulation.until(lambda: applied <= processed)
        for consumer in consumers:
            consumer.cancel()
    assert len(applied) > len(KEYS)
    assert not refused & {change[:2] for change in processed}


@pytest.mark.parametrize("seed", SEEDS)
def test_group_processes_every_version_written_by_batches(seed: int) -> None:
    # A lost disk together with a ring change may invalidate a cursor
    # (design/strong-tables.md#every-version-of-a-strong-item), so a run has one or the other.
    excluded = ("lost disk",) if seed % 2 else MemberFaults.KINDS
    kinds = tuple(kind for kind in CONFIG.kinds if kind not in excluded)
    Simulation(seed, CONFIG._replace(kinds=kinds)).run(run_consumer_group)


Items = set[tuple[str, bytes]]


async def take_backups(directory: Path, simulation: Simulation, db: Database) -> Items:
    """Export and snapshot under load and faults; return the items that a restore must contain.

    Exported items are listed under the table that they will be imported into.
    """
    acknowledged: Items = set()

    async def write(name: str) -> None:
        table = db.strong(name) if db.is_strong(name) else db.table(name)
        for number in count():
            with suppress(Unavailable):
                await table.put(key := b"%d" % number, key)
                acknowledged.add((name, key))
            await simulation.passing(25)

    async def retry_backup(backup: Callable[[], Awaitable[object]]) -> Items:
        while True:
            expected = set(acknowledged)
            with suppress(Unavailable):
                await backup()
                return expected
            await simulation.passing(100)

    simulation.hurt()
    async with asyncio.TaskGroup() as tasks:
        writers = [tasks.create_task(write(name)) for name in ("cart", "basket", "ledger")]
        await simulation.until(lambda: len(acknowledged) > 100)
        exported = await retry_backup(
            lambda: backups.export_table(db, "cart", directory / "cart.jsonl")
        )
        kept = await retry_backup(lambda: backups.snapshot(db, directory / "all"))
        for writer in writers:
            writer.cancel()
    return kept | {("session", key) for name, key in exported if name == "cart"}


async def restore_backups(directory: Path, simulation: Simulation, db: Database) -> Items:
    """Restore under crashes, import the export, and return all items."""
    simulation.hurt()
    await simulation.passing(100)
    assert not (await backups.restore(db, directory / "all")).differing
    await simulation.healed()
    await simulation.passing(RECONNECT_MS_MAX)
    await backups.import_table(db, "session", directory / "cart.jsonl")
    tables = [db.strong("ledger"), *map(db.table, ("cart", "basket", "session"))]
    present = {(table.name, entry.value) for table in tables async for entry in table.scan()}
    async for entry in db.table("cart").scan(limit=5):  # a reused dot would lose this write
        await db.table("cart").put(entry.key, b"new")
        assert {*(await db.table("cart").get(entry.key)).values} == {entry.value, b"new"}
    return present


@pytest.mark.parametrize("seed", SEEDS)
def test_backups_contain_all_earlier_acknowledged_writes(seed: int, tmp_path: Path) -> None:
    old = Simulation(seed, CONFIG)
    expected = old.run(partial(take_backups, tmp_path))
    smaller = CONFIG._replace(nodes=3, spares=0, kinds=("crash", "delay", "loss"), tracks=1)
    new = Simulation(seed, smaller, begins_ms=old.world.now)
    assert expected <= new.run(partial(restore_backups, tmp_path))
