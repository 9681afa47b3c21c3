"""Decides and finishes transactions from what they left in envelopes. Any client can do so.

An intent's transaction is

    committed   if its primary has its mark,
    pending     if not, and the primary still has the intent's nonce,
    over        otherwise, which means aborted.

A mark is removed once every intent is applied. The last two verdicts therefore hold only if the
intent is still there afterwards, which a reader checks by reading again and a writer by its swap.

In a cluster with regions, `tx-commits` may be in regions that a table does not list. Its marks are
therefore *concealed*: they name partitions instead of keys
(design/regions.md#no-user-data-in-shared-tables).
"""

import asyncio
from collections.abc import Iterable
from enum import Enum
from functools import partial

from msgspec.structs import replace

from dynamo.errors import Code, Failure, UnknownTable
from dynamo.transactions.engine import edits
from dynamo.transactions.engine.background import TIMEOUT_MS, BackgroundTasks, run_all
from dynamo.transactions.engine.catalog import Catalog, ItemLocation, TableRef
from dynamo.transactions.engine.receipts import Receipts
from dynamo.transactions.engine.registers import Registers
from dynamo.transactions.storage.envelope import (
    Address,
    Envelope,
    Intent,
    Mark,
    decode_envelope,
    pack,
    unpack,
)
from dynamo.transactions.storage.port import Segment, Store

OVERDUE_MS = 2000
"""The age at which others abort a pending transaction. Raising it lets a dead client block its
items longer; lowering it aborts slow transactions under contention. Safety does not depend on it.
"""
OVERDUE_READS = 8
"""With regions, that age grows by the duration of this many reads of the primary, up to twice."""
MARKS_TOLERATED = 8
"""Marks of other clients that an envelope collects before a writer verifies and removes them."""

_CONCEALED = "#"
"""Starts the table name of a concealed address. Release 0.2.0 rejects it, and keeps the mark."""
_PAGE_ITEMS = 256
_NO_RECEIPT = Failure(Code.NOT_SERVING, "a transaction's token could not be written to tx-tokens")


class CommitStatus(Enum):
    PENDING = "pending"
    COMMITTED = "committed"
    OVER = "over"


def find_status(primary: Envelope | None, intent: Intent) -> CommitStatus:
    if primary is None:
        return CommitStatus.OVER
    if any(mark.transaction == intent.transaction for mark in primary.marks):
        return CommitStatus.COMMITTED
    return CommitStatus.PENDING if primary.nonce == intent.nonce else CommitStatus.OVER


def conceal(store: Store, items: Iterable[ItemLocation]) -> tuple[Address, ...]:
    """Return an address for each partition of these items, with its segment as the key."""
    places = dict.fromkeys(
        (item.table.ref, (*store.find_segment(item.slot)[:2], item.slot.table)) for item in items
    )
    return tuple(Address(_CONCEALED + ref.name, ref.id or "", pack(at), b"") for ref, at in places)


def is_concealed(mark: Mark) -> bool:
    return bool(mark.secondaries) and mark.secondaries[0].table.startswith(_CONCEALED)


class IntentRecovery:
    def __init__(
        self,
        store: Store,
        catalog: Catalog,
        registers: Registers,
        receipts: Receipts,
        background: BackgroundTasks,
    ) -> None:
        self._store, self._catalog, self._registers = store, catalog, registers
        self._receipts, self._background = receipts, background
        self.in_progress: set[bytes] = set()
        """The transactions that this client is committing or finishing."""
        registers.observers.append(self._on_written)

    async def read_status(self, intent: Intent, deadline_ms: float) -> CommitStatus:
        primary = await self._catalog.locate(intent.primary, deadline_ms)
        return find_status(await self._registers.read(primary.slot, deadline_ms), intent)

    async def abort(self, intent: Intent, deadline_ms: float) -> CommitStatus:
        """Abort a transaction unless it has committed; return which."""

        def replace_nonce(envelope: Envelope) -> Envelope:
            if find_status(envelope, intent) is not CommitStatus.PENDING:
                return envelope
            nonce = self._store.random.randbytes(edits.NONCE_BYTES)
            return replace(envelope, nonce=nonce, is_reserved=False)

        primary = await self._catalog.locate(intent.primary, deadline_ms)
        return find_status(await self._registers.clean(primary, replace_nonce, deadline_ms), intent)

    async def resolve(self, item: ItemLocation, intent: Intent, deadline_ms: float) -> bool:
        """Apply or remove an intent. Return False if its transaction is pending and not overdue."""
        store = self._store
        asked_ms = store.now_ms()
        status = await self.read_status(intent, deadline_ms)
        if status is CommitStatus.PENDING:
            wan_ms = OVERDUE_READS * (store.now_ms() - asked_ms) if store.has_regions else 0
            if abs(store.wall_ms() - intent.started_ms) < OVERDUE_MS + min(wan_ms, OVERDUE_MS):
                return False
            status = await self.abort(intent, deadline_ms)
        await self.release(item, intent.transaction, status is CommitStatus.COMMITTED, deadline_ms)
        return True

    def release(
        self, item: ItemLocation, transaction: bytes, is_committed: bool, deadline_ms: float
    ) -> asyncio.Future[Envelope]:
        """Queue the removal of an intent, ahead of this client's later writes of the item."""
        edit = partial(
            edits.release, self._store, transaction=transaction, is_committed=is_committed
        )
        return self._registers.clean(item, edit, deadline_ms)

    async def finish(
        self, primary: ItemLocation, marks: tuple[Mark, ...], deadline_ms: float
    ) -> None:
        """Apply the intents of committed transactions, and then remove their marks."""
        unfinished = [mark for mark in marks if mark.transaction not in self._registers.finished]
        if len(unfinished) > 1 and any(map(is_concealed, unfinished)):
            # A table whose region is away must not keep the other tables' marks in the register.
            await run_all(self.finish(primary, (mark,), deadline_ms) for mark in marks)
            return
        await run_all(self._finish_one(mark, deadline_ms) for mark in unfinished)
        if any(map(is_concealed, unfinished)):  # the search may have outlasted the deadline
            deadline_ms = max(deadline_ms, self._store.now_ms() + OVERDUE_MS)
        await self.remove_marks(primary, {mark.transaction for mark in marks}, deadline_ms)

    async def remove_marks(
        self, primary: ItemLocation, finished: set[bytes], deadline_ms: float
    ) -> None:
        edit = partial(edits.retire_marks, finished=finished)
        await self._registers.clean(primary, edit, deadline_ms)

    async def _finish_one(self, mark: Mark, deadline_ms: float) -> None:
        apply = self._apply_concealed if is_concealed(mark) else self._apply
        await run_all(apply(address, mark, deadline_ms) for address in mark.secondaries)
        if not await self._receipts.add(mark):
            raise (self._receipts.no_room or _NO_RECEIPT).error()
        self._registers.mark_finished(mark.transaction)

    async def _apply(self, address: Address, mark: Mark, deadline_ms: float) -> None:
        try:
            item = await self._catalog.locate(address, deadline_ms)
        except UnknownTable:
            return  # the intent went with its table
        await self.release(item, mark.transaction, True, deadline_ms)

    async def _apply_concealed(self, address: Address, mark: Mark, deadline_ms: float) -> None:
        """Search a partition for the intents. Each page has the time that the first one has."""
        store, ref = self._store, TableRef(address.table.removeprefix(_CONCEALED), address.table_id)
        step_ms, cursor = deadline_ms - store.now_ms(), None
        try:
            table = await self._catalog.open(ref, deadline_ms)
        except UnknownTable:
            return  # the intents went with their table
        number, total, items = unpack(address.key, tuple[int, int, int])
        # A restore changes the id of the items' table, and with it each item's partition.
        segment = Segment(number, total) if items == table.items else Segment()
        while True:
            deadline_ms = store.now_ms() + step_ms
            entries, cursor, _ = await store.read_page(
                table.items, segment, cursor, _PAGE_ITEMS, deadline_ms
            )
            for slot, (payload, _) in entries:
                intent = decode_envelope(payload).intent if payload else None
                if intent is not None and intent.transaction == mark.transaction:
                    item = ItemLocation(table, slot.key, slot)
                    await self.release(item, mark.transaction, True, deadline_ms)
            if cursor is None:
                return

    def _on_written(self, item: ItemLocation, envelope: Envelope) -> None:
        marks = tuple([mark for mark in envelope.marks if mark.transaction not in self.in_progress])
        is_due = len(marks) >= MARKS_TOLERATED or (envelope.image is None and item.table.name)
        if marks and is_due and not self._background.is_full:
            self.in_progress.update(mark.transaction for mark in marks)
            self._background.start(self._finish_later(item, marks))

    async def _finish_later(self, item: ItemLocation, marks: tuple[Mark, ...]) -> None:
        try:
            await self.finish(item, marks, self._store.now_ms() + TIMEOUT_MS)
        finally:
            self.in_progress.difference_update(mark.transaction for mark in marks)
