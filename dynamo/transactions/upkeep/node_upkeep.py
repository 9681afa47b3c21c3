"""One node's part of the upkeep of all transactional tables.

Work belongs to the first reachable owner of the data that it concerns. Every step is safe to repeat
and to run on several nodes at once, so nodes that disagree about ownership only waste requests.

See design/transactions.md#background-work.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from dynamo.transactions.engine.background import TIMEOUT_MS
from dynamo.transactions.engine.catalog import COMMITS, TableRef
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import Definition
from dynamo.transactions.storage.port import Segment, Slot
from dynamo.transactions.upkeep.backfill import SharedBackfill
from dynamo.transactions.upkeep.directory import Directory, LocalTable
from dynamo.transactions.upkeep.dropped_rows import remove_dropped_rows
from dynamo.transactions.upkeep.due_items import POLL_S, AbandonedChanges
from dynamo.transactions.upkeep.expiries import Expiries
from dynamo.transactions.upkeep.failures import FailureLog
from dynamo.transactions.upkeep.lifecycle import TableLifecycle
from dynamo.transactions.upkeep.observer import ReplicaObserver
from dynamo.transactions.upkeep.pacing import LOCAL_SCAN, GarbagePacer, Pacer
from dynamo.transactions.upkeep.replicas import LocalReplicas
from dynamo.transactions.upkeep.rewind import reset_tables
from dynamo.transactions.upkeep.sweep import sweep_items, sweep_rows

REFRESH_MS, REFRESH_MS_PER_NODE = 1000.0, 50.0
"""How often a node asks for catalog changes. A cluster sends at most 20 such reads a second."""
INTERRUPTED_MS = 5000.0
"""How long a creation or drop is left to the client that began it."""
TAKEOVER_MS = 300_000.0
"""How long each owner of its entry then waits for the one before it, which may be sweeping."""
CHANGES_AT_ONCE = 8
SWEEP_MS = 600_000.0
"""The pause between sweeps of the tables that have changed. Raising it keeps garbage longer."""
FULL_SWEEP_MS = 86_400_000.0
"""The same for all tables, including the partitions in which this node has nothing."""
CATCH_UP_MS, CATCH_UP_POLL_S = 500.0, 0.002
"""Raising the first clears a backlog in fewer runs of an embedded store, which closes later."""


class UpkeepLag(NamedTuple):
    """The gauges of a node's upkeep."""

    expiry_lag_seconds: float = 0.0
    change_log_lag_seconds: float = 0.0
    backfill_lag_seconds: float = 0.0
    backfill_partitions_left: int = 0
    index_garbage_lag_seconds: float = 0.0


class NodeUpkeep:
    def __init__(self, engine: Engine, replicas: LocalReplicas) -> None:
        self._engine, self._store, self._replicas = engine, engine.store, replicas
        self._failures = failures = FailureLog(engine.store)
        self._directory = directory = Directory(engine, replicas)
        self._expiries = Expiries(engine, replicas, directory, failures)
        self._changes = AbandonedChanges(engine, replicas, directory, failures)
        self._observer = ReplicaObserver(
            engine.store, replicas, directory, self._expiries, self._changes, failures
        )
        self._has_directory = asyncio.Event()
        self._garbage: GarbagePacer | None = None
        self._backfills: dict[LocalTable, SharedBackfill] = {}

    def measure_lag(self) -> UpkeepLag:
        now_ms, backfills = self._store.now_ms(), self._backfills.values()
        unseen_s = self._observer.measure_lag_s()
        return UpkeepLag(
            max(self._expiries.measure_lag_s(), unseen_s),
            max(self._changes.measure_lag_s(), unseen_s),
            max([0.0, *((now_ms - each.advanced_ms) / 1000 for each in backfills)]),
            sum(each.partitions_left for each in backfills),
            self._garbage.measure_lag_s() if self._garbage else 0.0,
        )

    async def catch_up(self) -> None:
        """Give expiry and the cleanup of dropped indexes some time before the node stops."""
        await self._wait_for_expiry()
        with self._failures.catch("dropped indexes"):
            await remove_dropped_rows(self._engine, self._directory.tables.values(), CATCH_UP_MS)

    async def _wait_for_expiry(self) -> None:
        """Wait longer if it has yet to delete as many items as were written, and makes progress."""
        expiries, now_ms = self._expiries, self._store.now_ms
        started_ms = advanced_ms = now_ms()
        while now_ms() < min(advanced_ms + CATCH_UP_MS, started_ms + TIMEOUT_MS):
            before = expiries.unmatched_writes
            await asyncio.sleep(CATCH_UP_POLL_S)
            if self._has_directory.is_set() and not expiries.has_work():
                return
            if 0 < expiries.unmatched_writes < before:
                advanced_ms = now_ms()

    async def run(self) -> None:
        """Run until the catalog is closed, replaced or rewound."""
        async with asyncio.TaskGroup() as group:
            jobs = (
                self._observer.follow_writes,
                self._observer.run_scans,
                self._expiries.run,
                self._expiries.run_scans,
                self._expiries.adjust_pace,
                self._changes.run,
                self._finish_table_changes,
                self._run_backfills,
                self._collect_garbage,
            )
            tasks = [group.create_task(self._run_job(job)) for job in jobs]
            tasks.append(group.create_task(self._follow_catalog()))
            tasks.append(group.create_task(reset_tables(self._engine, self._failures)))
            while self._replicas.find_table(layout.CATALOG) and not self._store.is_superseded():
                await asyncio.sleep(POLL_S)
            for task in tasks:
                task.cancel()

    async def _run_job(self, job: Callable[[], Awaitable[None]]) -> None:
        """Without the directory, a job would discard the saved work of every table."""
        await self._has_directory.wait()
        await job()

    @property
    def _refresh_ms(self) -> float:
        return max(REFRESH_MS, REFRESH_MS_PER_NODE * self._replicas.members)

    async def _follow_catalog(self) -> None:
        while True:
            with self._failures.catch("the catalog"):
                if await self._directory.refresh():
                    self._observer.follow_directory()
                    self._has_directory.set()
            due_ms = self._store.now_ms() + self._refresh_ms
            await asyncio.sleep(POLL_S)
            while self._store.now_ms() < due_ms and not self._directory.has_news:
                await asyncio.sleep(POLL_S)

    async def _finish_table_changes(self) -> None:
        """Complete interrupted creations and drops, and forget the logs that have expired."""
        seen_ms: dict[tuple[str, Definition], float] = {}
        running: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                await asyncio.sleep(INTERRUPTED_MS / 2000)
                now_ms, wall_ms = self._store.now_ms(), self._store.wall_ms()
                running = {name: task for name, task in running.items() if not task.done()}
                seen_ms = {
                    (name, each): seen_ms.get((name, each), now_ms)
                    for name, each in self._directory.definitions.items()
                    if each.state in ("creating", "deleting")
                    or each.logs != each.list_retained_logs(wall_ms)
                }
                for (name, _), since_ms in seen_ms.items():
                    rank = self._find_entry_rank(name)
                    if rank is None or name in running or len(running) >= CHANGES_AT_ONCE:
                        continue
                    if now_ms >= since_ms + INTERRUPTED_MS + rank * TAKEOVER_MS:
                        running[name] = tasks.create_task(self._finish_table_change(name))

    async def _finish_table_change(self, name: str) -> None:
        pacer = Pacer(self._store, LOCAL_SCAN, self._replicas.governor)
        lifecycle = TableLifecycle(self._engine, pacer)
        with self._failures.catch(name):
            current = await self._engine.catalog.read(name, self._store.now_ms() + TIMEOUT_MS)
            if current is not None and not self._replicas.is_restoring(name):
                await lifecycle.finish(name, current)
                await lifecycle.remove_expired_logs(name, current)

    async def _run_backfills(self) -> None:
        """Advance the backfills in turn, so that several cost clients no more than one."""
        while True:
            self._backfills = {
                table: self._backfills.get(table)
                or SharedBackfill(self._engine, self._replicas, table.ref)
                for table in self._directory.tables.values()
                if table.definition.filled < table.definition.generation
            }
            has_worked = False
            for table, backfill in self._backfills.items():
                if not self._replicas.is_restoring(table.name):
                    with self._failures.catch(table.name):
                        has_worked |= await backfill.advance()
            if not has_worked:
                await asyncio.sleep(self._refresh_ms / 2000)

    async def _collect_garbage(self) -> None:
        """Remove marks, reservations and dead index rows, and do what the agendas have missed."""
        store, written = self._store, self._observer.written
        swept: dict[int, LocalTable] = {}
        full_ms = store.now_ms() + FULL_SWEEP_MS
        while True:
            await asyncio.sleep(store.random.uniform(0.5, 1.0) * SWEEP_MS / 1000)
            if is_full := store.now_ms() >= full_ms:
                full_ms = store.now_ms() + FULL_SWEEP_MS
            changed, before, swept = {*written}, swept, {}
            written.clear()
            if commits := self._replicas.find_table(layout.COMMITS):
                with self._failures.catch(layout.COMMITS):
                    await self._sweep(COMMITS, commits, is_full=is_full)
            for id, table in self._directory.tables.items():
                with self._failures.catch(table.name):
                    if is_full or id in changed or before.get(id) != table:
                        await self._sweep(table.ref, id, is_full=is_full)
                        if rows := self._replicas.find_table(layout.name_rows(table.name)):
                            await self._sweep(table.ref, rows, is_full=is_full, is_rows=True)
                    swept[id] = table
            self._garbage = None

    async def _sweep(self, ref: TableRef, id: int, *, is_full: bool, is_rows: bool = False) -> None:
        replicas = self._replicas
        pacer = self._garbage = GarbagePacer(self._store, replicas.governor)
        for partition in range(replicas.partitions):
            if replicas.find_rank(id, partition) != 0:
                continue
            segment = Segment(partition, replicas.partitions)
            if not is_full and await replicas.is_empty(id, partition):
                await asyncio.sleep(0)
            elif is_rows:
                await sweep_rows(self._engine, ref, id, segment, pacer)
            else:
                await sweep_items(self._engine, ref, segment, pacer)

    def _find_entry_rank(self, name: str) -> int | None:
        slot = Slot(self._replicas.find_table(layout.CATALOG) or 0, layout.build_shared_key(name))
        return self._replicas.find_rank(slot.table, self._replicas.find_partition(slot))
