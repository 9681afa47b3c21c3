"""What the client itself decides, under the simulator's faults: sessions, consumer groups, batches
of strong items, snapshots and exports."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path

import pytest
from simulated_loop import AS_OVER_TCP, Simulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.records import sessions
from dynamo.testing.runner.scenario import TABLES, ScenarioConfig
from dynamo_client import Conflict, Database, OutcomeUnknown, Unavailable, backups
from dynamo_client._cluster.connections import RECONNECT_MS_MAX

pytestmark = pytest.mark.slow

LEDGER = TableConfig("ledger", TableId(5), conflict_rule="strong")
LEASES = replace(LEDGER, name="leases", id=TableId(6))
SHAPE = ScenarioConfig(
    nodes=4, spares=1, tables=(*TABLES, LEDGER, LEASES), kinds=AS_OVER_TCP, tracks=2
)
SEEDS = [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 30))]
KEYS = [b"k%d" % number for number in range(6)]


async def in_sessions(simulation: Simulation, db: Database) -> int:
    """Of each item one session writes rising numbers and another only reads, both at R=1 and going
    on from their token each time. How many reads were answered."""

    async def user(name: str, *, writes: bool) -> int:
        token, context, least, answered = b"", b"", 0, 0
        for number in range(1, 80):
            session = db.session(token)
            table = session.table(name)
            with suppress(Unavailable):
                if writes:
                    context, least = await table.put("k", number, context), number
                item = await table.get("k", r=1)
                shown = max(item.values, default=0)
                assert shown >= least, f"{name} goes back from {least} to {shown}"
                context, least, answered = item.context, shown, answered + 1
            token = session.token()
            await simulation.passing(15)
        return answered

    simulation.hurt()
    users = [user(table.name, writes=writes) for table in TABLES for writes in (True, False)]
    return sum(await asyncio.gather(*users))


@pytest.mark.parametrize("seed", SEEDS)
def test_a_session_reads_its_writes_and_never_backwards(seed: int) -> None:
    simulation = Simulation(seed, SHAPE)
    assert simulation.run(in_sessions) > 100
    assert simulation.faults.counts.total() >= 4


def test_a_session_that_believes_any_replica_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "_shows", lambda *_: True)
    with pytest.raises(AssertionError, match="goes back"):
        [Simulation(seed, SHAPE).run(in_sessions) for seed in range(4)]


def test_a_seed_repeats_its_run() -> None:
    runs = [Simulation(0, SHAPE) for _ in range(2)]
    assert len({(run.run(in_sessions), run.world.events) for run in runs}) == 1


async def in_a_group(simulation: Simulation, db: Database) -> None:
    """Batches change strong items; of three consumers one stands still for ever at its third
    change. Every version that was made reaches one of them, and none that was refused."""
    ledger = db.strong("ledger")
    made, refused, dealt_with = set(), set(), set()
    versions, joined = defaultdict[bytes, int](int), []

    async def consume(patience: int) -> None:
        async with ledger.group("all", db.strong("leases"), lease_ms=800, slices=3) as changes:
            joined.append(changes)
            async for change in changes:
                if not (patience := patience - 1):
                    await asyncio.Event().wait()
                dealt_with.add((change.key, change.value, change.version))

    async with asyncio.TaskGroup() as tasks:
        consumers = [tasks.create_task(consume(patience)) for patience in (3, -1, -1)]
        await simulation.until(lambda: len(joined) == 3 and all(each.slices for each in joined))
        simulation.hurt()
        for value in range(25):
            fates = await ledger.batch_put([(key, value, versions[key]) for key in KEYS])
            for key, fate in zip(KEYS, fates, strict=True):
                if isinstance(fate, int):
                    assert fate == versions[key] + 1
                    made.add((key, value, fate))
                    versions[key] = fate
                elif not isinstance(fate, OutcomeUnknown):
                    refused.add((key, value))
                if isinstance(fate, Conflict):
                    versions[key] = fate.item.version
            await simulation.passing(60)
        simulation.faults.stop()
        await simulation.until(lambda: made <= dealt_with)
        for consumer in consumers:
            consumer.cancel()
    assert len(made) > len(KEYS)
    assert not refused & {change[:2] for change in dealt_with}


@pytest.mark.parametrize("seed", SEEDS)
def test_a_group_deals_with_every_version_that_batches_made(seed: int) -> None:
    Simulation(seed, SHAPE).run(in_a_group)


Owed = set[tuple[str, bytes]]


async def backed_up(directory: Path, simulation: Simulation, db: Database) -> Owed:
    """An export and a snapshot among writes and faults, tried until they are whole. What was
    acknowledged before each began; of the export, under the name of the table it is to go into."""
    acknowledged: Owed = set()

    async def write(name: str) -> None:
        table = db.strong(name) if db.is_strong(name) else db.table(name)
        for number in count():
            with suppress(Unavailable):
                await table.put(key := b"%d" % number, key)
                acknowledged.add((name, key))
            await simulation.passing(25)

    async def before(backup: Callable[[], Awaitable[object]]) -> Owed:
        while True:
            owed = set(acknowledged)
            with suppress(Unavailable):
                await backup()
                return owed
            await simulation.passing(100)

    simulation.hurt()
    async with asyncio.TaskGroup() as tasks:
        writers = [tasks.create_task(write(name)) for name in ("cart", "basket", "ledger")]
        await simulation.until(lambda: len(acknowledged) > 100)
        exported = await before(lambda: backups.export_table(db, "cart", directory / "cart.jsonl"))
        kept = await before(lambda: backups.snapshot(db, directory / "all"))
        for writer in writers:
            writer.cancel()
    return kept | {("session", key) for name, key in exported if name == "cart"}


async def restored(directory: Path, simulation: Simulation, db: Database) -> Owed:
    """All that is there after a restore among crashes, and an import."""
    simulation.hurt()
    await simulation.passing(100)
    assert not (await backups.restore(db, directory / "all")).differing
    await simulation.healed()
    await simulation.passing(RECONNECT_MS_MAX)
    await backups.import_table(db, "session", directory / "cart.jsonl")
    tables = [db.strong("ledger"), *map(db.table, ("cart", "basket", "session"))]
    there = {(table.name, entry.value) for table in tables async for entry in table.scan()}
    async for entry in db.table("cart").scan(limit=5):  # under a dot of before it would be lost
        await db.table("cart").put(entry.key, b"new")
        assert {*(await db.table("cart").get(entry.key)).values} == {entry.value, b"new"}
    return there


@pytest.mark.parametrize("seed", SEEDS)
def test_backups_hold_what_was_acknowledged_before(seed: int, tmp_path: Path) -> None:
    old = Simulation(seed, SHAPE)
    owed = old.run(partial(backed_up, tmp_path))
    smaller = SHAPE._replace(nodes=3, spares=0, kinds=("crash", "delay", "loss"), tracks=1)
    new = Simulation(seed, smaller, begins_ms=old.world.now)
    assert owed <= new.run(partial(restored, tmp_path))
