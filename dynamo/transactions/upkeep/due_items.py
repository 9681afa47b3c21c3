"""Works on items when they become due, without reading any other item.

Invariant: a majority of an item's owners have its last write, and each of them has scheduled the
item, or has a scan to do. The later ones normally find it done locally, and send nothing.
"""

import asyncio
from abc import ABC, abstractmethod
from math import ceil

from dynamo.errors import Unavailable
from dynamo.toolkit.process import offload
from dynamo.transactions.engine.background import TIMEOUT_MS
from dynamo.transactions.engine.catalog import ItemLocation
from dynamo.transactions.engine.recovery import CommitStatus
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.errors import TransactionConflict
from dynamo.transactions.storage.definition import Definition
from dynamo.transactions.storage.envelope import Envelope, decode_envelope
from dynamo.transactions.storage.port import Slot
from dynamo.transactions.upkeep.agenda import Agenda
from dynamo.transactions.upkeep.directory import Directory, LocalTable
from dynamo.transactions.upkeep.failures import FailureLog
from dynamo.transactions.upkeep.pacing import DUE_ITEMS, Pacer, TurnLimit
from dynamo.transactions.upkeep.replicas import LocalReplicas

AGENDA_BYTES_MAX = 8 << 20
"""Memory for each agenda, at about 110 bytes an item. A node that has more unpublished changes
scans its replicas each time half of them are done."""
ITEM_BYTES = 32 << 10
"""A larger item waits until no more than the usual number of items is in progress."""
POLL_S = 0.25
RETRY_S = 2
ABANDONED_MS = 3000
"""The age at which nodes take over a change from its writer. Raising it delays the records of a
dead client; lowering it makes nodes compete with slow ones."""
ABORT_MS = 15_000
"""The age at which nodes abort a pending transaction that blocks nobody."""
SKEW_MS = 60_000
"""A change from further in the future counts as abandoned."""
STANDBY_S = 1.5
"""How long each owner leaves an abandoned change to the one before it."""
FAILURE_S = 25
"""How long a failed item counts as lag, unless it succeeds. That outlasts its next attempt."""


class DueItems(ABC):
    """One kind of work that becomes due at a time that an item's envelope tells."""

    def __init__(
        self, engine: Engine, replicas: LocalReplicas, directory: Directory, failures: FailureLog
    ) -> None:
        self._engine, self._store, self._replicas = engine, engine.store, replicas
        self._directory, self._failures = directory, failures
        self._agenda, self._turns = Agenda(AGENDA_BYTES_MAX), TurnLimit(engine.store)
        self._visits, self._has_room = 0, asyncio.Event()
        self._pacer = Pacer(engine.store, DUE_ITEMS, replicas.governor)
        self._running: dict[Slot, int] = {}
        """When the work on each item in progress began."""
        self._failed: Slot | None = None
        self._failed_due_s = self._failed_until_s = 0
        self._checked_s = engine.store.wall_ms() // 1000

    @property
    def _width(self) -> int:
        """How many items to work on at once."""
        return DUE_ITEMS.width

    @abstractmethod
    async def _take(self) -> Slot | None:
        """Return an item that may be due, and that no other owner should be working on."""

    @abstractmethod
    def _retry_later(self, slot: Slot) -> None: ...

    @abstractmethod
    def _find_due_s(self, definition: Definition, envelope: Envelope) -> int | None: ...

    @abstractmethod
    async def _work(self, item: ItemLocation, deadline_ms: float) -> bool:
        """Return False to be called again. The item may turn out to need nothing."""

    def measure_lag_s(self) -> float:
        """Return for how long the oldest unfinished item has been due."""
        now_s = self._now_s()
        failed = [self._failed_due_s] if now_s < self._failed_until_s else []
        started = [now_s - due_s for due_s in (*failed, *self._running.values())]
        return max([self._agenda.measure_lag_s(now_s), *started])

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            while True:
                await self._wait_for_room(self._width)
                if (slot := await self._take()) is None:
                    await self._turns.idle(POLL_S)
                    continue
                payload = await self._replicas.read(slot)
                due_s = await self._parse_due_s(slot, payload)
                if due_s is not None and due_s <= self._now_s():  # else it was scheduled again
                    if len(payload or b"") > ITEM_BYTES:
                        await self._wait_for_room(DUE_ITEMS.width)
                    self._visits += 1
                    tasks.create_task(self._visit(slot, due_s)).add_done_callback(self._on_visited)
                await self._turns.count()

    async def _wait_for_room(self, width: int) -> None:
        while self._visits >= width:
            self._has_room.clear()
            await self._has_room.wait()

    def _on_visited(self, _: object) -> None:
        self._visits -= 1
        self._has_room.set()

    async def _parse_due_s(self, slot: Slot, payload: bytes | None) -> int | None:
        table, due_s = self._directory.tables.get(slot.table), None
        if table is not None and payload is not None:
            with self._failures.catch(table.name):
                envelope = decode_envelope(payload)
                due_s = await offload.compute(self._find_due_s, table.definition, envelope)
        if slot == self._failed and due_s != self._failed_due_s:  # another has done the work
            self._failed_until_s = 0
        return due_s

    async def _visit(self, slot: Slot, due_s: int) -> None:
        table, started_ms = self._directory.tables.get(slot.table), self._store.now_ms()
        if table is None or self._replicas.is_restoring(table.name):
            return  # if it comes back, it is scanned
        if slot in self._running:
            self._retry_later(slot)
            return
        with self._failures.catch(table.name):
            await self._attempt(table, slot, due_s)
        await self._pacer.rest(started_ms)

    async def _attempt(self, table: LocalTable, slot: Slot, due_s: int) -> None:
        deadline_ms, self._running[slot] = self._store.now_ms() + TIMEOUT_MS, self._now_s()
        try:
            opened = await self._engine.catalog.open(table.ref, deadline_ms)
            if not await self._work(ItemLocation(opened, slot.key, slot), deadline_ms):
                self._record_failure(slot, due_s)
            elif slot == self._failed:
                self._failed_until_s = 0
        except Unavailable, TransactionConflict:
            self._record_failure(slot, due_s)
            await asyncio.sleep(POLL_S)  # a full disk refuses at once
            raise
        finally:
            del self._running[slot]

    def _record_failure(self, slot: Slot, due_s: int) -> None:
        now_s = self._now_s()
        self._retry_later(slot)
        if now_s >= self._failed_until_s or due_s <= self._failed_due_s:
            self._failed, self._failed_due_s, self._failed_until_s = slot, due_s, now_s + FAILURE_S

    def _find_rank(self, slot: Slot) -> int | None:
        return self._replicas.find_rank(slot.table, self._replicas.find_partition(slot))

    def _now_s(self) -> int:
        """The time stands still while it is unchecked, or a jump would empty the agendas."""
        now_s = self._store.wall_ms() // 1000
        if self._store.is_time_checked():
            self._checked_s = now_s
        return self._checked_s


class AbandonedChanges(DueItems):
    """Outbox entries, and intents that become such entries if their transaction has committed."""

    def __init__(
        self, engine: Engine, replicas: LocalReplicas, directory: Directory, failures: FailureLog
    ) -> None:
        super().__init__(engine, replicas, directory, failures)
        self._standby = Agenda(AGENDA_BYTES_MAX)

    def applies_to(self, definition: Definition) -> bool:
        return any(log.table_id == definition.id for log in definition.logs)

    def schedule(self, table: LocalTable, slot: Slot, envelope: Envelope) -> None:
        """Take note of a local register."""
        if (due_s := self._find_due_s(table.definition, envelope)) is not None:
            self._agenda.add(slot, due_s)

    def reopen(self) -> bool:
        """Return True if items were dropped, and a scan should now find them again."""
        return self._agenda.reopen() | self._standby.reopen()

    def measure_lag_s(self) -> float:
        return max(super().measure_lag_s(), self._standby.measure_lag_s(self._now_s()))

    async def _take(self) -> Slot | None:
        while slot := self._agenda.take(now_s := self._now_s()):
            if (rank := self._find_rank(slot)) == 0:
                return slot
            if rank:
                self._standby.add(slot, now_s + ceil(rank * STANDBY_S))
            await self._turns.count()
        return self._standby.take(now_s)

    def _retry_later(self, slot: Slot) -> None:
        self._agenda.add(slot, self._now_s() + RETRY_S)

    def _find_due_s(self, definition: Definition, envelope: Envelope) -> int | None:
        times_ms = [entry.time_ms for entry in envelope.outbox[:1]]
        if envelope.intent is not None:
            times_ms.append(envelope.intent.started_ms)
        if not times_ms:
            return None
        if min(times_ms) > self._store.wall_ms() + SKEW_MS:
            return self._now_s()
        return ceil((min(times_ms) + ABANDONED_MS) / 1000)

    async def _work(self, item: ItemLocation, deadline_ms: float) -> bool:
        engine, is_done = self._engine, True
        if any(item.slot in queue for queue in engine.publisher.list_queues(item.table.name)):
            return False
        envelope = await engine.registers.read(item.slot, deadline_ms)
        if envelope is None:
            return True
        if intent := envelope.intent:
            is_old = abs(self._store.wall_ms() - intent.started_ms) >= ABORT_MS
            is_done = (
                is_old
                or await engine.recovery.read_status(intent, deadline_ms) != CommitStatus.PENDING
            ) and await engine.recovery.resolve(item, intent, deadline_ms)
        return await engine.publisher.drain(item, envelope, deadline_ms) and is_done
