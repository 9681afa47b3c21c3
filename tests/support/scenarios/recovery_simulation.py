"""A continuous backup under load and faults, and restores that are checked against the history.

Each key has one writer, so a restored value must be that of a write that had begun by the requested
time, and no older than the last one that was acknowledged before the restore point.
"""

import asyncio
import sys
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from itertools import count
from math import inf
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import pytest
from drivers.backup_checks import content
from simulator.simulated_loop import AS_OVER_TCP, CLIENT, Simulation
from simulator.simulated_regions import MAJORITY, THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo_client import Action, Database, DynamoError, Index, backups
from dynamo_client.backups.continuous import node_logs
from dynamo_client.backups.continuous.archiver import Archiver
from dynamo_client.backups.continuous.periods import MARKING_MS_MAX, Period
from dynamo_client.backups.continuous.replay import open_point
from dynamo_client.backups.restoring.committed_items import BATCH_RECORDS, decide_items

TABLES = (
    TableConfig("cart", TableId(1)),
    TableConfig("session", TableId(2), conflict_rule="lww"),
    TableConfig("document", TableId(3), conflict_rule="crdt"),
    TableConfig("stock", TableId(4), conflict_rule="strong"),
)
FLAT = ScenarioConfig(
    nodes=4,
    spares=1,
    tables=TABLES,
    timing=replace(TIMING, tombstone_age_ms=3000),
    kinds=tuple(kind for kind in AS_OVER_TCP if kind != "clock skew"),
    tracks=1,
    gap_ms=700.0,
    limit_ms=600_000.0,
)
REGIONS = THREE_REGIONS._replace(gap_ms=5000.0, limit_ms=600_000.0)
CALM = FLAT._replace(nodes=3, spares=0, tracks=0)
BANKS, ACCOUNTS = ("checking", "savings"), ("a", "b", "c")
STALE_MS_MAX = 10_000

Scenario = Callable[[Simulation, Database], Awaitable[Any]]


class Plan(NamedTuple):
    shape: ScenarioConfig = FLAT
    seconds: float = 12.0
    restores: int = 2
    archiver_restarts: int = 1
    request_delay_ms: float = 120.0
    """Each request of the archiver is late by up to this, so its cuts are ragged."""


@dataclass
class _Write:
    value: int | None
    began_ms: float
    acknowledged_ms: float = inf


@asynccontextmanager
async def archiving(db: Database, location: Path | str, **options: Any) -> AsyncIterator[Archiver]:
    """Run a quick archiver, from its first restore point on."""
    options = {"point_interval_s": 0.5, "commit_interval_s": 1.0} | options
    archiver = Archiver(db, location, **options)
    task = asyncio.create_task(archiver.run())
    try:
        flushing = asyncio.create_task(archiver.flush(120))
        for done in (await asyncio.wait([task, flushing], return_when="FIRST_COMPLETED"))[0]:
            flushing.cancel()
            done.result()
        yield archiver
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


def simulate(scenario: Scenario, shape: ScenarioConfig = CALM, seed: int = 0) -> Any:
    return Simulation(seed, shape).run(scenario)


def list_ids(location: Path) -> list[str]:
    return sorted(file.parent.name for file in location.glob("0*/backup.json"))


async def restore_cart(db: Database, location: Path, at: Any, **options: Any) -> set[bytes]:
    await backups.restore_table(db, location, "cart", as_table="copy", at=at, **options)
    keys = {*await content(db, "copy")}
    await db.drop_table("copy")
    return keys


def run_seed(seed: int, plan: Plan) -> tuple[list[str], Counter[str]]:
    """Return the violations, and what happened."""
    kind = RegionSimulation if plan.shape.regions else Simulation
    simulation = kind(seed, plan.shape)
    with TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        run = _Run(plan, Random(seed), directory)
        patch.setattr(node_logs, "_ask_all", run.delay(node_logs._ask_all))
        simulation.run(run.load)
        for at in run.draw_times(plan.restores):
            target = Simulation(seed + 1000, CALM, begins_ms=simulation.world.now)
            target.run(lambda _, db, at=at: run.check_cluster(db, at))
    return run.violations, run.counts + Counter(simulation.faults.counts)


class _Run:
    def __init__(self, plan: Plan, rng: Random, location: str) -> None:
        self._plan, self._rng, self._location = plan, rng, location
        self._history = defaultdict[tuple[str, str], list[_Write]](list)
        self._periods: list[Period] = []
        self._is_loading = True
        self.violations: list[str] = []
        self.counts = Counter[str]()

    def delay(self, ask_all: Any) -> Any:
        async def ask_one(db: Database, kind: int, node: str, body: Any) -> Any:
            await self._passing(self._rng.uniform(0, self._plan.request_delay_ms))
            return await ask_all(db, kind, {node: body})

        async def ask(db: Database, kind: int, bodies: Any) -> Any:
            found = await asyncio.gather(*(ask_one(db, kind, *each) for each in bodies.items()))
            return {node: position for each in found for node, position in each.items()}

        return ask

    async def load(self, simulation: Simulation, db: Database) -> None:
        plan, self._passing = self._plan, simulation.passing
        if isinstance(simulation, RegionSimulation):
            db = await simulation.connect_in("eu", timeout_ms=3000)
        self._now_ms = lambda: node_logs.read_clock_ms(db)
        regions = dict(MAJORITY) if plan.shape.regions else None
        for name in BANKS:
            await db.transactions.create_table(
                name, indexes=[Index("by-tag", "tag")], regions=regions
            )
        async with asyncio.TaskGroup() as tasks:
            writers = [db, await simulation.connect_in("us")] if regions else [db]
            for number, client in enumerate(writers):
                for table in TABLES:
                    tasks.create_task(self._write(client, table.name, f"w{number}-"))
            for _ in range(3):
                tasks.create_task(self._transfer(db))
            for turn in range(plan.archiver_restarts + 1):
                async with archiving(db, self._location, every="5s") as archiver:
                    if not turn:
                        simulation.faults.begin([CLIENT])
                    await simulation.passing(1000 * plan.seconds / (plan.archiver_restarts + 1))
                    if turn == plan.archiver_restarts:
                        self._is_loading = False
                        simulation.faults.stop()
                        await archiver.flush(120)
        await simulation.until(lambda: not simulation.cluster.topology.is_joint)
        self._periods = await backups.list_periods(db, self._location)
        self.counts["periods"] = len(self._periods)
        for at in self.draw_times(12):
            await self._check_balance(db, at)
        (at,), table = self.draw_times(1), self._rng.choice(TABLES).name
        restored = await backups.restore_table(db, self._location, table, as_table="copy", at=at)
        self._check_history(table, await _read_table(db, table, "copy"), at, restored.manifest)

    def draw_times(self, number: int) -> list[datetime]:
        lengths = [(end - start).total_seconds() + 0.1 for start, end in self._periods]
        chosen = self._rng.choices(self._periods, lengths, k=number)
        return [start + (end - start) * self._rng.random() for start, end in chosen]

    async def check_cluster(self, db: Database, at: datetime) -> None:
        restored = await backups.restore(db, self._location, at=at)
        if restored.differing:
            self.violations.append(f"partitions differ at {at}")
        for table in TABLES:
            found = await _read_table(db, table.name, table.name)
            self._check_history(table.name, found, at, restored.manifest)
        total = 0
        for name in BANKS:
            bank = db.transactions.table(name)
            items = {record.key: record.value async for record in bank.scan()}
            total += sum(value["balance"] for value in items.values())
            for key, value in items.items():
                if key not in [each.key async for each in bank.query_index("by-tag", value["tag"])]:
                    self.violations.append(f"the index of {name} lacks {key!r} at {at}")
        if total:
            self.violations.append(f"a part of a transaction was restored at {at}")

    async def _check_balance(self, db: Database, at: datetime) -> None:
        """Cheaper than a restore, so more points can be checked."""
        source, total = await open_point(db, self._location, at, None), 0
        for name in BANKS:
            async for records in decide_items(source.manifest, name, source.batches(BATCH_RECORDS)):
                total += sum(record.value["balance"] for record in records)
        if total:
            self.violations.append(f"a part of a transaction was restored at {at}")

    def _check_history(self, table: str, found: dict[str, Any], at: datetime, saved: Any) -> None:
        at_ms, point_ms = _to_ms(at), _to_ms(datetime.fromisoformat(saved.taken))
        if not at_ms - STALE_MS_MAX + MARKING_MS_MAX <= point_ms <= at_ms:
            self.violations.append(f"the state for {at} is that of {saved.taken}")
        lagging = saved.regions["watermarks"].get(table, {}) if saved.regions else {}
        settled_ms = min([point_ms - MARKING_MS_MAX, *lagging.values()])
        for (name, key), writes in self._history.items():
            if name == table:
                writes = [_Write(None, -inf, -inf), *writes]
                last = max(i for i, each in enumerate(writes) if each.acknowledged_ms < settled_ms)
                allowed = {
                    each.value
                    for index, each in enumerate(writes)
                    if each.began_ms <= at_ms and (index >= last or each.acknowledged_ms == inf)
                }
                self.counts["keys checked"] += 1
                if found.get(key) not in allowed:
                    problem = f"{table}/{key} is {found.get(key)} at {at}, not one of {allowed}"
                    self.violations.append(problem)

    async def _write(self, db: Database, table: str, prefix: str) -> None:
        """Insert keys, so that a lost write stays lost; then overwrite or delete some."""
        for number in count(1):
            if not self._is_loading:
                return
            is_new = number < 3 or self._rng.random() < 0.5
            key = f"{prefix}{number if is_new else self._rng.randrange(1, number)}"
            writes = self._history[table, key]
            if any(each.acknowledged_ms == inf for each in writes):
                continue  # It may still take effect, after any later write.
            write = _Write(number if is_new or number % 2 else None, self._now_ms())
            writes.append(write)
            with suppress(DynamoError):
                await _WRITERS[table](db, key, write.value)
                write.acknowledged_ms = self._now_ms()
                self.counts["writes"] += 1
            await self._passing(80)

    async def _transfer(self, db: Database) -> None:
        while self._is_loading:
            amount, tag = self._rng.randrange(1, 1000), f"t{self._rng.randrange(5)}"
            accounts = self._rng.sample([(bank, key) for bank in BANKS for key in ACCOUNTS], 2)
            actions = [
                Action(db.transactions.table(bank), key, _add(sign * amount, tag))
                for (bank, key), sign in zip(accounts, (1, -1), strict=True)
            ]
            with suppress(DynamoError):
                await db.transactions.write(actions)
                self.counts["transactions"] += 1
            await self._passing(100)


def _add(amount: int, tag: str) -> Callable[[Any], Any]:
    return lambda old: {"balance": (old["balance"] if old else 0) + amount, "tag": tag}


def _build_plain_writer(name: str) -> Callable[[Database, str, int | None], Awaitable[None]]:
    async def write(db: Database, key: str, value: int | None) -> None:
        table = db.table(name, strict=True)
        context = (await table.get(key)).context
        await (table.delete(key, context) if value is None else table.put(key, value, context))

    return write


async def _write_strong(db: Database, key: str, value: int | None) -> None:
    table = db.strong("stock")
    await (table.delete(key) if value is None else table.put(key, value))


async def _write_document(db: Database, key: str, value: int | None) -> None:
    """A set only grows here; its largest member stands for the value, and 0 for none."""
    await db.table("document").set(key).add(next(_ORDER) * 10**6 + (value or 0))


_ORDER = count(1)
_WRITERS = {
    "cart": _build_plain_writer("cart"),
    "session": _build_plain_writer("session"),
    "document": _write_document,
    "stock": _write_strong,
}


async def _read_table(db: Database, kind: str, name: str) -> dict[str, Any]:
    if kind == "stock":
        return {each.key.decode(): each.value async for each in db.strong(name).scan()}
    entries = {each.key.decode(): each.values async for each in db.table(name).scan()}
    if kind == "document":
        return {key: max(values[0]) % 10**6 or None for key, values in entries.items()}
    return {key: values[0] if len(values) == 1 else values for key, values in entries.items()}


def _to_ms(time: datetime) -> float:
    return (time - datetime.fromtimestamp(0, UTC)) / timedelta(milliseconds=1)


if __name__ == "__main__":
    for each in range(int(sys.argv[1]), int(sys.argv[2])):
        print(each, *run_seed(each, Plan(REGIONS if sys.argv[3:] else FLAT)), flush=True)
