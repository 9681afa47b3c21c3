"""Deletes expired items, which it finds through the store's due index.

    local write or scan ─▶ index ─▶ first reachable owner, or a retry? ─▶ due here? ─▶ agenda

Invariant: an item leaves the index only when a local read finds that it no longer expires. Until
then it has a retry entry, so a failure or a restart loses nothing.
"""

import asyncio

from dynamo.toolkit.process import offload
from dynamo.transactions.engine.background import TIMEOUT_MS, run_all
from dynamo.transactions.engine.catalog import ItemLocation
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.expiry import find_expiry_s
from dynamo.transactions.storage.definition import Definition, load_field
from dynamo.transactions.storage.envelope import Envelope, decode_fields
from dynamo.transactions.storage.port import Slot
from dynamo.transactions.upkeep.directory import Directory, LocalTable
from dynamo.transactions.upkeep.due_items import POLL_S, DueItems
from dynamo.transactions.upkeep.expiry_index import Entry, ExpiryIndex
from dynamo.transactions.upkeep.expiry_pace import ExpiryPace
from dynamo.transactions.upkeep.failures import FailureLog
from dynamo.transactions.upkeep.pacing import LOCAL_SCAN, Pacer
from dynamo.transactions.upkeep.replicas import LocalReplicas
from dynamo.transactions.upkeep.sweep import expire_item

STANDBY_S = 8
"""How long each owner waits for the one before it."""
RECHECK_S = 10
"""When an item that was due is looked at again. Raising it delays the retries after an outage."""
READY_ITEMS = 1024
"""Due items that are taken from the index ahead of their deletion."""
BATCH_ENTRIES = 64
ADJUST_S, COMPACT_S = 1.0, 10.0


class Expiries(DueItems):
    def __init__(
        self, engine: Engine, replicas: LocalReplicas, directory: Directory, failures: FailureLog
    ) -> None:
        super().__init__(engine, replicas, directory, failures)
        self.index, self._pace = ExpiryIndex(replicas), ExpiryPace()
        self._overdue_s = self._overdue_until_s = 0
        """The time of the last expired item that a scan found. It stands for those yet unread."""
        self.unmatched_writes = 0
        """The writes of items that this node will have to delete, less its deletes."""

    @property
    def _width(self) -> int:
        return self._pace.width

    def follow_directory(self) -> None:
        self.index.follow_tables(self._directory.tables, self._now_s())

    async def schedule(self, table: LocalTable, slot: Slot, envelope: Envelope) -> None:
        """Take note of a local write."""
        due_s = await offload.compute(self._find_due_s, table.definition, envelope)
        if due_s is not None:
            self.index.add(Entry(slot, max(due_s, self._now_s())))
            if not (envelope.intent or envelope.outbox) and self._find_rank(slot) == 0:
                self._pace.writes[table.name] += 1
                self.unmatched_writes += 1

    def has_work(self) -> bool:
        """Return whether items are due, or a scan may yet find some."""
        is_due = self.index.find_earliest_s() <= self._now_s()
        return is_due or bool(self._visits or len(self._agenda) or self.index.list_scans())

    def measure_lag_s(self) -> float:
        now_s = self._now_s()
        unscanned = self.index.list_scans() and now_s < self._overdue_until_s
        oldest_s = min(self.index.find_earliest_s(), self._overdue_s if unscanned else now_s)
        return max(super().measure_lag_s(), now_s - oldest_s)

    async def run_scans(self) -> None:
        """Advance all scans in turn, so that a large table delays no other."""
        pacer, compact_ms = Pacer(self._store, LOCAL_SCAN, self._replicas.governor), 0.0
        while True:
            if self._store.now_ms() >= compact_ms:
                compact_ms = self._store.now_ms() + 1000 * COMPACT_S
                self.index.compact()
            if not (tables := self.index.list_scans()):
                await asyncio.sleep(POLL_S)
            for id in tables:
                started_ms = self._store.now_ms()
                async for slot, payload in self.index.scan(id, pacer.width):
                    await self._add_scanned(slot, payload)
                await pacer.rest(started_ms)

    async def adjust_pace(self) -> None:
        pace, request_pause = self._pace, self._engine.backpressure.request_pause
        while True:
            await asyncio.sleep(ADJUST_S)
            tables = pace.adjust(self._turns.busy_ms)
            with self._failures.catch("the pace of expiry"):
                await run_all(request_pause(name, pace.pause_ms) for name in tables)

    async def _add_scanned(self, slot: Slot, payload: bytes | None) -> None:
        if (due_s := await self._parse_due_s(slot, payload)) is not None:
            self.index.add(Entry(slot, due_s))
            if due_s <= (now_s := self._now_s()):
                self._overdue_s = max(due_s, self.index.get_since_s(slot.table))
                self._overdue_until_s = now_s + RECHECK_S

    async def _take(self) -> Slot | None:
        while len(self._agenda) < READY_ITEMS and (
            entries := self.index.take(self._now_s(), BATCH_ENTRIES)
        ):
            count = len(entries)
            try:
                while entries:
                    await self._check(entries[-1])
                    entries.pop()
            finally:
                for entry in entries:
                    self.index.add(entry)
            await self._turns.count(count)
        self._agenda.reopen()  # what it has dropped is still in the index
        return self._agenda.take(self._now_s())

    async def _check(self, entry: Entry) -> None:
        """Move an entry to its next time, and its item to the agenda if that is due."""
        slot, now_s = entry.slot, self._now_s()
        if (rank := self._find_rank(slot)) is None:
            return
        due_s = await self._parse_due_s(slot, await self._replicas.read(slot))
        if due_s is None:
            return
        if due_s > now_s:
            self.index.add(Entry(slot, due_s))
        elif rank and not entry.is_retry:
            self.index.add(Entry(slot, now_s + rank * STANDBY_S, is_retry=True))
        else:
            self.index.add(Entry(slot, now_s + RECHECK_S, is_retry=True))
            self._agenda.add(slot, entry.due_s)

    def _now_s(self) -> int:
        return min(super()._now_s(), self._store.deletion_ms() // 1000)

    def _retry_later(self, slot: Slot) -> None:
        """The item has a retry entry already."""

    def _record_failure(self, slot: Slot, due_s: int) -> None:
        super()._record_failure(slot, due_s)
        self._pace.failures += 1

    def _find_due_s(self, definition: Definition, envelope: Envelope) -> int | None:
        if (field := load_field(definition.expiry)) is None:
            return None
        # The intent of a writer that died after its commit has the item's real value.
        images = envelope.image, envelope.intent.image if envelope.intent else None
        values = [decode_fields(image, [field.path]) for image in images]
        times_s = [find_expiry_s(field, value, self._now_s()) for value in values]
        return min((each for each in times_s if each is not None), default=None)

    async def _work(self, item: ItemLocation, deadline_ms: float) -> bool:
        await self._engine.backpressure.wait_for_queues(item.table, deadline_ms - TIMEOUT_MS / 2)
        was_checked = self._store.is_time_checked()
        await expire_item(self._engine, item, deadline_ms)
        self._pace.deletes += 1
        self.unmatched_writes -= 1
        return was_checked and self._store.is_time_checked()
