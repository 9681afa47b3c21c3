"""Expires items and publishes abandoned changes on time, without reading any other item.

    local write or scan ─▶ agenda ─▶ first reachable owner? ─ yes ─▶ still due here? ─▶ work
                                              └─ no ─▶ standby, for a time by rank ─────▲

Invariant: a majority of an item's owners have its last write, and each of them has the item in an
agenda, or a scan to do. The later ones normally find it done locally, and send nothing.
"""

import asyncio
from abc import ABC, abstractmethod
from math import ceil

from dynamo.errors import Unavailable
from dynamo.process import offload
from dynamo.transactions.engine.background import TIMEOUT_MS
from dynamo.transactions.engine.catalog import ItemLocation
from dynamo.transactions.engine.recovery import CommitStatus
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.errors import TransactionConflict
from dynamo.transactions.expiry import find_expiry_s
from dynamo.transactions.storage.definition import Definition, load_field
from dynamo.transactions.storage.envelope import Envelope, decode_envelope, decode_image
from dynamo.transactions.storage.port import Slot
from dynamo.transactions.upkeep.agenda import Agenda
from dynamo.transactions.upkeep.directory import Directory, LocalTable
from dynamo.transactions.upkeep.failures import FailureLog
from dynamo.transactions.upkeep.pacing import DUE_ITEMS, Pacer
from dynamo.transactions.upkeep.replicas import LocalReplicas
from dynamo.transactions.upkeep.sweep import expire_item

AGENDA_BYTES_MAX = 64 << 20
"""Memory for the items that expire next, at about 110 bytes each. A node that holds more scans its
replicas each time half of them have expired. Its three other agendas get an eighth of this each."""
POLL_S = 0.25
RETRY_S = 2
ABANDONED_MS = 3000
"""The age at which nodes take over a change from its writer. Raising it delays the records of a
dead client; lowering it makes nodes compete with slow ones."""
ABORT_MS = 15_000
"""The age at which nodes abort a pending transaction that blocks nobody."""
SKEW_MS = 60_000
"""A change from further in the future counts as abandoned."""
UNPUBLISHED_ITEMS = 256
"""Expiry slows down while more items wait for the log, or their changes would look abandoned."""
TAKE_ITEMS = 16
"""Items checked locally between two turns of the event loop."""


class DueItems(ABC):
    """One kind of work that becomes due at a time that an item's envelope tells."""

    standby_s: float
    """How long each owner waits for the one before it."""
    agenda_divisor: int

    def __init__(
        self, engine: Engine, replicas: LocalReplicas, directory: Directory, failures: FailureLog
    ) -> None:
        self._engine, self._store, self._replicas = engine, engine.store, replicas
        self._directory, self._failures = directory, failures
        self._agenda = Agenda(AGENDA_BYTES_MAX // self.agenda_divisor)
        self._standby = Agenda(AGENDA_BYTES_MAX // 8)
        self._pacer = Pacer(engine.store, DUE_ITEMS, replicas.measure_share)
        self._running: dict[Slot, int] = {}
        """When the work on each item in progress began."""
        self._failed_due_s = self._failed_until_s = 0
        self._checked_s = engine.store.wall_ms() // 1000

    @abstractmethod
    def applies_to(self, definition: Definition) -> bool: ...

    @abstractmethod
    def _find_due_s(self, definition: Definition, envelope: Envelope) -> int | None: ...

    @abstractmethod
    async def _work(self, item: ItemLocation, deadline_ms: float) -> bool:
        """Return False to be called again. The item may turn out to need nothing."""

    async def schedule(self, table: LocalTable, slot: Slot, envelope: Envelope) -> None:
        """Take note of a local register."""
        due_s = await offload.compute(self._find_due_s, table.definition, envelope)
        if due_s is not None:
            self._agenda.add(slot, max(due_s, self._now_s()))

    def reopen(self) -> bool:
        """Return True if items were dropped, and a scan should now find them again."""
        return self._agenda.reopen() | self._standby.reopen()

    def measure_lag_s(self) -> float:
        """Return for how long the oldest unfinished item has been due."""
        now_s = self._now_s()
        failed = [self._failed_due_s] if now_s < self._failed_until_s else []
        waiting = [each.measure_lag_s(now_s) for each in (self._agenda, self._standby)]
        return max(waiting + [now_s - due_s for due_s in (*failed, *self._running.values())])

    async def run(self) -> None:
        room = asyncio.Semaphore(DUE_ITEMS.width)
        async with asyncio.TaskGroup() as tasks:
            while True:
                for _ in range(TAKE_ITEMS):
                    now_s = self._now_s()
                    if slot := self._agenda.take(now_s):
                        rank = self._find_rank(slot)
                        if rank:
                            self._standby.add(slot, now_s + ceil(rank * self.standby_s))
                        if rank != 0:
                            continue
                    elif not (slot := self._standby.take(now_s)):
                        await asyncio.sleep(POLL_S)
                        break
                    await room.acquire()
                    tasks.create_task(self._visit(slot)).add_done_callback(lambda _: room.release())
                await asyncio.sleep(0)

    async def _visit(self, slot: Slot) -> None:
        table, started_ms = self._directory.tables.get(slot.table), self._store.now_ms()
        if table is None or self._replicas.is_restoring(table.name):
            return  # if it comes back, it is scanned
        with self._failures.catch(table.name):
            if (payload := await self._replicas.read(slot)) is None:
                return
            due_s = await offload.compute(
                self._find_due_s, table.definition, decode_envelope(payload)
            )
            if due_s is None or due_s > self._now_s():
                return  # the write that changed it has scheduled it again
            if slot in self._running:
                self._agenda.add(slot, self._now_s() + RETRY_S)
                return
            await self._attempt(table, slot, due_s)
        await self._pacer.rest(started_ms)

    async def _attempt(self, table: LocalTable, slot: Slot, due_s: int) -> None:
        deadline_ms, self._running[slot] = self._store.now_ms() + TIMEOUT_MS, self._now_s()
        try:
            opened = await self._engine.catalog.open(table.ref, deadline_ms)
            if not await self._work(ItemLocation(opened, slot.key, slot), deadline_ms):
                self._retry(slot, due_s)
        except (Unavailable, TransactionConflict):
            self._retry(slot, due_s)
            await asyncio.sleep(POLL_S)  # a full disk refuses at once
            raise
        finally:
            del self._running[slot]

    def _retry(self, slot: Slot, due_s: int) -> None:
        now_s = self._now_s()
        self._agenda.add(slot, now_s + RETRY_S)
        if now_s >= self._failed_until_s or due_s <= self._failed_due_s:
            self._failed_due_s, self._failed_until_s = due_s, now_s + int(TIMEOUT_MS / 1000)

    def _find_rank(self, slot: Slot) -> int | None:
        return self._replicas.find_rank(slot.table, self._replicas.find_partition(slot))

    def _now_s(self) -> int:
        """The time stands still while it is unchecked, or a jump would empty the agendas."""
        now_s = self._store.wall_ms() // 1000
        if self._store.is_time_checked():
            self._checked_s = now_s
        return self._checked_s


class Expiries(DueItems):
    standby_s, agenda_divisor = 8.0, 1

    def applies_to(self, definition: Definition) -> bool:
        return definition.expiry is not None

    def _find_due_s(self, definition: Definition, envelope: Envelope) -> int | None:
        if (field := load_field(definition.expiry)) is None:
            return None
        # The intent of a writer that died after its commit has the item's real value.
        images = envelope.image, envelope.intent.image if envelope.intent else None
        times_s = [find_expiry_s(field, decode_image(image), self._now_s()) for image in images]
        return min((each for each in times_s if each is not None), default=None)

    async def _work(self, item: ItemLocation, deadline_ms: float) -> bool:
        if sum(map(len, self._engine.publisher.list_queues(item.table.name))) > UNPUBLISHED_ITEMS:
            await asyncio.sleep(POLL_S)
        was_checked = self._store.is_time_checked()
        await expire_item(self._engine, item, deadline_ms)
        return was_checked and self._store.is_time_checked()


class AbandonedChanges(DueItems):
    """Outbox entries, and intents that become such entries if their transaction has committed."""

    standby_s, agenda_divisor = 1.5, 8

    def applies_to(self, definition: Definition) -> bool:
        return any(log.table_id == definition.id for log in definition.logs)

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
