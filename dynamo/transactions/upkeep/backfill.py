"""A backfill that the nodes share: each partition is swept by its first reachable owner.

Invariant: a partition's bit in the progress register is set only after a quorum scan of it that
began FENCE_MS after the register's generation was published. Ranks only prevent repeated work.
"""

import asyncio
from itertools import batched
from typing import NamedTuple

from dynamo.errors import Failure, Unavailable
from dynamo.operations.overload import is_disk_full
from dynamo.transactions.engine.background import TIMEOUT_MS, run_all
from dynamo.transactions.engine.catalog import FENCE_MS, OpenTable, TableRef
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.schema import BackfillProgress, TableInfo
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.storage.port import Segment, Slot
from dynamo.transactions.upkeep.lifecycle import BACKFILL_FAILURE, BACKFILL_PROGRESS
from dynamo.transactions.upkeep.pacing import BACKFILL, DISTANT_BACKFILL, Pacer
from dynamo.transactions.upkeep.replicas import LocalReplicas
from dynamo.transactions.upkeep.sweep import record_filled, sweep_items

REPORT_MS = 5000.0
"""How often a node records its partitions. Raising it repeats more work after a crash."""
STALL_MS = 60_000.0
"""The time without any progress after which an owner stops waiting for the one before it."""
FAILURE_MS = 3 * REPORT_MS
"""How long a recorded failure counts. Its node renews or removes it, unless that node has died."""
POLL_S = 0.25
DISTANT_PARTITIONS = 16
"""Partitions that a node sweeps at once if the table spans regions, where a step mostly waits.
Raising it builds an index sooner, and raises the clients' p99."""


class Progress(NamedTuple):
    table_id: str
    items: int
    """The id of the items' table. A restore changes it, and with it each item's partition."""
    partitions: int
    generation: int
    done: bytes
    """A bit for each partition."""


class _Stoppage(NamedTuple):
    """A node's record of why it cannot sweep its partitions."""

    table_id: str
    generation: int
    partitions: int
    time_ms: int
    failure: Failure


async def wait_for_backfill(engine: Engine, ref: TableRef, generation: int) -> None:
    """Return when the nodes have brought every item up to a generation. Raises Unavailable."""
    while True:
        deadline_ms = engine.store.now_ms() + TIMEOUT_MS
        table = await engine.catalog.reload(ref, deadline_ms)
        if table.definition.filled >= generation:
            return
        check_progress(ref.name, await read_progress(engine, table.info, deadline_ms))
        await asyncio.sleep(POLL_S)


def check_progress(table: str, progress: BackfillProgress | None) -> None:
    """Raise Unavailable if the nodes cannot continue a backfill."""
    if progress is not None and (failure := progress.failure) is not None:
        message = f"{table} was altered, but its backfill is stopped until this ends: "
        raise failure._replace(message=message + failure.message, unknown=False).error()


async def read_progress(
    engine: Engine, info: TableInfo, deadline_ms: float
) -> BackfillProgress | None:
    """Return what the nodes have reported about a table's newest generation, if anything."""
    store, current, found = engine.store, (info.id, info.generation), None
    slot = await _locate(engine, info.name, BACKFILL_PROGRESS)
    if payload := (await store.read(slot, deadline_ms)).payload:
        progress = unpack(payload, Progress)
        if (progress.table_id, progress.generation) == current:
            found = BackfillProgress(int.from_bytes(progress.done).bit_count(), progress.partitions)
    slot = await _locate(engine, info.name, BACKFILL_FAILURE)
    if payload := (await store.read(slot, deadline_ms)).payload:
        stoppage = unpack(payload, _Stoppage)
        is_recent = abs(store.wall_ms() - stoppage.time_ms) < FAILURE_MS
        if (stoppage.table_id, stoppage.generation) == current and is_recent:
            return BackfillProgress(
                found.done if found else 0, stoppage.partitions, stoppage.failure
            )
    return found


async def _locate(engine: Engine, table: str, job: str) -> Slot:
    return Slot(await engine.catalog.find_shared(layout.HEADS), layout.build_shared_key(table, job))


class SharedBackfill:
    def __init__(self, engine: Engine, replicas: LocalReplicas, ref: TableRef) -> None:
        self._engine, self._store, self._replicas, self._ref = engine, engine.store, replicas, ref
        self._pacer = Pacer(engine.store, BACKFILL, replicas.governor)
        self._distant_pacer = Pacer(engine.store, DISTANT_BACKFILL, replicas.governor)
        self._generation = self._done = self._rank_max = 0
        self._fenced_ms = self.advanced_ms = engine.store.now_ms()
        """`advanced_ms` is when this node last swept a page, or learned of a finished partition."""
        self._cursors: dict[tuple[int, Segment], bytes] = {}
        """Where this generation's interrupted sweeps resume, by items' table and partition."""
        self._failure_recorded_ms: float | None = None

    @property
    def partitions_left(self) -> int:
        return self._replicas.partitions - self._done.bit_count()

    async def advance(self) -> bool:
        """Sweep this node's next partitions, and return whether there were any."""
        store, replicas = self._store, self._replicas
        table = await self._engine.catalog.reload(self._ref, store.now_ms() + TIMEOUT_MS)
        if table.definition.filled >= table.generation:
            return False
        if table.generation != self._generation:
            self._generation, self._done, self._cursors = table.generation, 0, {}
            self._fenced_ms = self.advanced_ms = store.now_ms() + FENCE_MS
        if store.now_ms() < self._fenced_ms:
            return False
        await self._exchange(table)
        started_ms, before = store.now_ms(), self._done
        self._rank_max = max(self._rank_max, int((started_ms - self.advanced_ms) // STALL_MS))

        async def sweep(partition: int) -> None:
            await self._sweep(table, Segment(partition, replicas.partitions), pacer)
            self._done |= 1 << partition
            self.advanced_ms = store.now_ms()

        partitions, width, pacer = self._choose_partitions(table), 1, self._pacer
        if any(each.id == table.items and len(each.regions) > 1 for each in store.list_tables()):
            width, pacer = DISTANT_PARTITIONS, self._distant_pacer
        for chunk in batched(partitions, width, strict=False):
            await run_all(map(sweep, chunk))
            if store.now_ms() >= started_ms + REPORT_MS:
                break
        has_worked = self._done != before
        if has_worked:
            await self._exchange(table)
        if not self.partitions_left:
            await record_filled(self._engine, table)
        return has_worked

    async def _sweep(self, table: OpenTable, segment: Segment, pacer: Pacer) -> None:
        """Sweep a partition, and tell those who wait about a failure that is unlikely to pass."""
        store, recorded_ms = self._store, self._failure_recorded_ms
        place = table.items, segment

        def record_page(cursor: bytes) -> None:
            self._cursors[place], self.advanced_ms = cursor, store.now_ms()

        try:
            start = self._cursors.get(place)
            await sweep_items(self._engine, table.ref, segment, pacer, start, record_page)
        except Unavailable as error:
            is_lasting = is_disk_full(error) or store.now_ms() >= self.advanced_ms + STALL_MS
            if is_lasting and (recorded_ms is None or store.now_ms() >= recorded_ms + REPORT_MS):
                fields = table.id, table.generation, segment.total, store.wall_ms()
                await self._record_failure(table, pack(_Stoppage(*fields, error.failure)))
            raise
        self._cursors.pop(place, None)
        if recorded_ms is not None:
            await self._record_failure(table, None)

    async def _record_failure(self, table: OpenTable, payload: bytes | None) -> None:
        """A lost race does no harm, because every node that is still stopped records it again."""
        store, slot = self._store, await _locate(self._engine, table.name, BACKFILL_FAILURE)
        stored = await store.read(slot, store.now_ms() + TIMEOUT_MS)
        if payload != stored.payload:
            await store.swap(slot, payload, stored.version, store.now_ms() + TIMEOUT_MS)
        self._failure_recorded_ms = None if payload is None else store.now_ms()

    def _choose_partitions(self, table: OpenTable) -> list[int]:
        """Return this node's own, or else those of stalled owners, which begin at the other end."""
        left = [each for each in range(self._replicas.partitions) if not self._done >> each & 1]
        ranks = [(each, self._replicas.find_rank(table.items, each)) for each in left]
        own = [each for each, rank in ranks if rank == 0]
        return own or [each for each, rank in reversed(ranks) if rank and rank <= self._rank_max]

    async def _exchange(self, table: OpenTable) -> None:
        """Merge the partitions that this node knows to be done with those of the register."""
        store, partitions = self._store, self._replicas.partitions
        slot = await _locate(self._engine, table.name, BACKFILL_PROGRESS)
        ours = Progress(table.id, table.items, partitions, table.generation, b"")
        deadline_ms = store.now_ms() + TIMEOUT_MS
        stored = await store.read(slot, deadline_ms)
        while True:
            theirs = ours if stored.payload is None else unpack(stored.payload, Progress)
            if theirs.table_id == ours.table_id and theirs.generation > ours.generation:
                return
            done = int.from_bytes(theirs.done) if theirs._replace(done=b"") == ours else 0
            if done & ~self._done:
                self._done, self.advanced_ms = self._done | done, store.now_ms()
            if done == self._done:
                return
            payload = pack(ours._replace(done=self._done.to_bytes(partitions // 8 + 1)))
            _, stored = await store.swap(slot, payload, stored.version, deadline_ms)
