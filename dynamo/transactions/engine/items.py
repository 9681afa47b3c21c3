"""Linearizable reads and writes of single items, which may meet other clients' intents."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from dynamo.errors import (
    AccessDenied,
    Code,
    DynamoError,
    Failure,
    OutcomeUnknown,
    Unavailable,
    UnknownTable,
)
from dynamo.operations.overload import is_disk_full
from dynamo.transactions.engine import edits
from dynamo.transactions.engine.catalog import Catalog, ItemLocation, OpenTable, TableRef
from dynamo.transactions.engine.change_log import ChangePublisher
from dynamo.transactions.engine.edits import BlockedByIntent
from dynamo.transactions.engine.recovery import CommitStatus, IntentRecovery
from dynamo.transactions.engine.registers import EnvelopeFull, ItemBackoff, Registers, Resume, Step
from dynamo.transactions.errors import TransactionConflict
from dynamo.transactions.expiry import has_expired
from dynamo.transactions.storage.envelope import Envelope
from dynamo.transactions.storage.port import Store
from dynamo.transactions.values import Update, Written

_LOG_IS_BEHIND = Failure(
    Code.OVERLOADED, "the item changes faster than its log is written", retry_after_ms=50
)


class Items:
    def __init__(
        self,
        store: Store,
        catalog: Catalog,
        registers: Registers,
        recovery: IntentRecovery,
        publisher: ChangePublisher,
    ) -> None:
        self._store, self._catalog, self._registers = store, catalog, registers
        self._recovery, self._publisher = recovery, publisher

    async def get(self, item: ItemLocation, deadline_ms: float) -> bytes | None:
        """Return the item's image."""
        envelope = await self._registers.read(item.slot, deadline_ms)
        return await self.find_image(item, envelope, deadline_ms)

    async def find_image(
        self, item: ItemLocation, envelope: Envelope | None, deadline_ms: float
    ) -> bytes | None:
        """Return an image that the item has had since `envelope` was read."""
        image, _ = await self.trace_image(item, envelope, deadline_ms)
        return image

    async def trace_image(
        self, item: ItemLocation, envelope: Envelope | None, deadline_ms: float
    ) -> tuple[bytes | None, bool]:
        """Return what `find_image` does, and whether that image is one of `envelope`'s own."""
        is_own = True
        if envelope and (intent := envelope.intent) and intent.is_change:
            if await self._recovery.read_status(intent, deadline_ms) is CommitStatus.COMMITTED:
                return intent.image, True
            # It may have committed and lost its mark, but then the intent is gone. If another has
            # taken its place, the envelope's image was current when that happened.
            envelope = await self._registers.read(item.slot, deadline_ms)
            is_own = envelope is not None and envelope.intent == intent
        if envelope is None or envelope.image is None:
            return None, is_own
        table = await self._catalog.open(item.table.ref, deadline_ms)
        if envelope.generation < table.generation and envelope.intent is None:
            try:
                await self.upgrade(item._replace(table=table), deadline_ms)
            except (AccessDenied, Unavailable) as error:  # a sweep can upgrade it instead
                if not (isinstance(error, AccessDenied) or is_disk_full(error)):
                    raise
        return envelope.image, is_own

    async def write(
        self, item: ItemLocation, fn: Update, deadline_ms: float, *, is_expiry: bool = False
    ) -> Written:
        """Change an item. Raises UpdateRejected."""
        step = partial(edits.write, self._store, fn=fn, is_expiry=is_expiry)
        written: Written = await self._run(item, step, deadline_ms, may_queue=not is_expiry)
        if self._catalog.find(item.table.ref) is not item.table:
            await self._catch_up(item, deadline_ms)
        return written

    async def write_direct(
        self, items: Sequence[ItemLocation], fns: Sequence[Update], deadline_ms: float
    ) -> tuple[dict[int, Written], dict[int, Resume[Written]]]:
        """Try to `write` items of one table together; return the results and the unfinished writes.

        The other items are unchanged.
        """
        steps = [partial(edits.write, self._store, fn=fn) for fn in fns]
        results, unfinished = await self._registers.write_direct(items, steps, deadline_ms)

        async def catch_up(at: int, written: Written | None) -> Written | None:
            if written is not None:
                await self._catch_up(items[at], deadline_ms)
            return written

        async def finish(at: int, resume: Resume[Written]) -> Written | None:
            return await catch_up(at, await resume())

        rest: dict[int, Resume[Written]] = {
            at: partial(finish, at, resume) for at, resume in unfinished.items()
        }
        with suppress(DynamoError):
            table = await self._catalog.open(items[0].table.ref, deadline_ms)
            if table.generation <= items[0].table.generation:
                return results, rest
        return {}, rest | {at: partial(catch_up, at, each) for at, each in results.items()}

    async def _catch_up(self, item: ItemLocation, deadline_ms: float) -> None:
        """Upgrade a written item if its table has changed meanwhile. Raises OutcomeUnknown."""
        deadline_ms = self._store.extend_deadline(deadline_ms)
        try:
            table = await self._catalog.open(item.table.ref, deadline_ms)
            if table.generation > item.table.generation:
                await self.upgrade(item._replace(table=table), deadline_ms)
        except UnknownTable:
            self._catalog.forget(item.table.name)
        except DynamoError as error:
            # The write is stored, but it may be missing from an index that was added meanwhile.
            failure = error.failure if isinstance(error, Unavailable) else None
            raise OutcomeUnknown(failure or Failure(Code.NOT_SERVING, str(error)), "") from None

    async def upgrade(self, item: ItemLocation, deadline_ms: float) -> Envelope:
        """Bring an envelope up to the table's generation, and return it."""

        def step(item: ItemLocation, envelope: Envelope) -> tuple[Envelope, Envelope]:
            if envelope.generation < item.table.generation:
                envelope = edits.upgrade(self._store, item, envelope)
            return envelope, envelope

        return await self._run(item, step, deadline_ms)

    async def remove_obstacle(
        self, item: ItemLocation, obstacle: BlockedByIntent | EnvelopeFull, deadline_ms: float
    ) -> bool:
        """Try to make a step possible; return False if another transaction must finish first."""
        if isinstance(obstacle, BlockedByIntent):
            return await self._recovery.resolve(item, obstacle.intent, deadline_ms)
        envelope = obstacle.envelope
        if envelope.marks:
            await self._recovery.finish(item, envelope.marks, deadline_ms)
        if envelope.outbox and not await self._publisher.drain(item, envelope, deadline_ms):
            raise _LOG_IS_BEHIND.error()
        return bool(envelope.marks or envelope.outbox)

    async def _run[T](
        self, item: ItemLocation, step: Step[T], deadline_ms: float, *, may_queue: bool = False
    ) -> T:
        backoff = None
        while True:
            try:
                return await self._registers.submit(item, step, deadline_ms, may_queue=may_queue)
            except (BlockedByIntent, EnvelopeFull) as obstacle:
                try:
                    if await self.remove_obstacle(item, obstacle, deadline_ms):
                        continue
                except OutcomeUnknown as error:
                    raise as_not_applied(error) from None
            backoff = backoff or ItemBackoff(self._store, deadline_ms)
            if not await backoff.wait():
                raise TransactionConflict()


def is_hidden(ref: TableRef, table: OpenTable, value: Any, now_ms: int) -> bool:
    """Return whether a value has expired, and so is missing for the caller that passed `ref`."""
    field = None if ref.shows_expired else table.expiry
    return field is not None and has_expired(field, value, now_ms)


def as_not_applied(error: OutcomeUnknown) -> DynamoError:
    """Convert the failure of a preparatory write, which leaves the caller's own write undone."""
    return error.failure._replace(unknown=False).error()
