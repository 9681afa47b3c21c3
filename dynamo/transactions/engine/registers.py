"""The only writer of envelopes: it runs an item's waiting steps and swaps in their joint result.

    steps ─▶ remembered, guessed or read envelope ─▶ new index rows ─▶ swap ─▶ results
                           ▲───────────── conflict ────────────────────┘

Invariant: a step's result or exception is delivered only if the envelope that it ran on was current
at some moment since it was submitted. A successful swap proves that, and so does a read.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import Any, NamedTuple

from dynamo.errors import Code, DynamoError, Failure, OutcomeUnknown, UnknownTable
from dynamo.operations.backoff import Backoff
from dynamo.toolkit.process import offload
from dynamo.transactions.engine.background import BackgroundTasks
from dynamo.transactions.engine.catalog import Catalog, ItemLocation, OpenTable
from dynamo.transactions.engine.edits import (
    NONCE_BYTES,
    BlockedByIntent,
    UpdateRejected,
    retire_marks,
)
from dynamo.transactions.engine.indexes import IndexWriter, compare_rows
from dynamo.transactions.storage.envelope import Envelope, decode_envelope, encode_envelope
from dynamo.transactions.storage.port import ABSENT, Slot, Store, Stored, Swap, Turns
from dynamo.util.tuples import new_tuple

type Step[T] = Callable[[ItemLocation, Envelope], tuple[Envelope, T]]
type Resume[T] = Callable[[], Awaitable[T | None]]
"""Continues a direct write whose first attempt failed. None means that the item is unchanged."""

WAITING_MAX = 1024
"""Steps that wait for one item; further ones fail with Overloaded."""
FOLDED_MAX = 64
"""Steps per swap. Raising it speeds up a hot item but lengthens event loop pauses."""
REMEMBERED_BYTES_MAX = 32 << 20
"""Memory for envelopes that save a read before the next write; those unchanged for longest go."""
FINISHED_MAX = 32_768
"""Finished transactions whose marks the next write removes; others must be verified again."""
OUTBOX_MAX, MARKS_MAX = 256, 64
"""Entries and marks per envelope. At the limit, a write first waits for their removal."""
PAUSE_MS_MIN, PAUSE_MS_MAX = 2.0, 64.0
"""Bounds of the backoff on a contended item."""
HOLD_MS = 100.0
"""How long steps wait behind a direct write of their item. Raising it lets the slowest item of a
batch delay the writers of its other items; lowering it wastes swaps on slow disks."""

_ENTRY_BYTES = 400
"""The memory of a remembered envelope apart from its keys and payload."""
_SPARE_BYTES = 512
"""Room for what `release` and `upgrade` add."""
_TOO_MANY = Failure(Code.OVERLOADED, "too many writes wait for this item", retry_after_ms=50)
_TOO_LATE = Failure(Code.DEADLINE_EXCEEDED, "other writes kept the item busy; raise timeout_ms")
_STOPPED = Failure(Code.NOT_SERVING, "the connection was closed", unknown=True)


class EnvelopeFull(Exception):
    """The envelope has no room until its outbox is published and its marks are removed."""

    def __init__(self, envelope: Envelope) -> None:
        self.envelope = envelope


class ItemBackoff(Backoff):
    """Pauses between the attempts of one operation on a contended item, until its deadline."""

    def __init__(self, store: Store, deadline_ms: float) -> None:
        super().__init__(PAUSE_MS_MIN, PAUSE_MS_MAX)
        self._store, self._deadline_ms = store, deadline_ms

    async def wait(self) -> bool:
        """Pause, or return False if too little time is left for another attempt."""
        if has_time := self._store.now_ms() + 2 * self.pause_ms < self._deadline_ms:
            await asyncio.sleep(self.draw_s(self._store.random, share_min=0.0))
        return has_time


class _Request(NamedTuple):
    item: ItemLocation
    step: Step[Any]
    deadline_ms: float
    is_cleanup: bool
    future: asyncio.Future[Any]
    may_queue: bool


_Outcome = tuple[Any, Exception | None]


class Registers:
    def __init__(
        self, store: Store, catalog: Catalog, indexes: IndexWriter, background: BackgroundTasks
    ) -> None:
        self._store, self._catalog = store, catalog
        self._indexes, self._background = indexes, background
        self._waiting: dict[Slot, list[_Request]] = {}
        self._remembered: OrderedDict[Slot, Stored] = OrderedDict()
        self._remembered_bytes = 0
        self.finished: OrderedDict[bytes, None] = OrderedDict()
        self.observers: list[Callable[[ItemLocation, Envelope], None]] = []
        """Called after each write that leaves marks or outbox entries."""

    def submit[T](
        self,
        item: ItemLocation,
        step: Step[T],
        deadline_ms: float,
        *,
        is_cleanup: bool = False,
        may_queue: bool = False,
    ) -> asyncio.Future[T]:
        """Queue a step. It may also fail with DynamoError, or EnvelopeFull unless `is_cleanup`.

        With `may_queue` it takes turns with other engines. A transaction's steps must not, because
        it holds intents, and its caller may have the turn already.
        """
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        waiting = self._waiting.get(item.slot)
        if waiting is None:
            waiting = self._waiting[item.slot] = []
            self._background.start(self._serve(item.slot, waiting))
        if len(waiting) < WAITING_MAX:
            waiting.append(
                new_tuple(_Request, (item, step, deadline_ms, is_cleanup, future, may_queue))
            )
        else:
            future.set_exception(_TOO_MANY.error())
        return future

    async def write_direct[T](
        self, items: Sequence[ItemLocation], steps: Sequence[Step[T]], deadline_ms: float
    ) -> tuple[dict[int, T], dict[int, Resume[T]]]:
        """Run one step on each of a table's items, and swap them together, once.

        Return the results and the unfinished writes by position. The other items are unchanged and
        need `submit`, as do all in a table with indexes or a log, whose writes have more to do.
        """
        store, table = self._store, items[0].table
        if table.indexes or table.definition.log:
            return {}, {}
        slots = {at: item.slot for at, item in enumerate(items) if item.slot not in self._waiting}
        unknown = [slot for slot in slots.values() if slot not in self._remembered]
        if unknown and not table.expects_inserts:
            contents = await store.read_direct(unknown, deadline_ms)
            for slot, stored in zip(unknown, contents, strict=True):
                if stored is not None:
                    self.remember(slot, stored)
            table.expects_inserts = {*contents} - {None} == {ABSENT}
        known = {at: self._remembered.get(slot, ABSENT) for at, slot in slots.items()}
        if (await self._catalog.open(table.ref, deadline_ms)).generation != table.generation:
            return {}, {}
        planned = await offload.compute(self._plan_swaps, items, steps, known)
        planned = [each for each in planned if each[1].slot not in self._waiting]
        if not planned or store.now_ms() >= deadline_ms:
            return {}, {}
        swaps = [swap for _, swap, _ in planned]
        held: dict[Slot, list[_Request]] = {swap.slot: [] for swap in swaps}
        self._waiting.update(held)  # a step that ran now would only lose its swap
        timer = asyncio.get_running_loop().call_later(HOLD_MS / 1000, self._release, held)
        try:
            outcomes = await store.swap_all(swaps, deadline_ms)
        finally:
            timer.cancel()
            self._release(held)
        results: dict[int, T] = {}
        unfinished: dict[int, Resume[T]] = {}
        for (at, swap, result), outcome in zip(planned, outcomes, strict=True):
            if isinstance(outcome, tuple):
                self.remember(swap.slot, outcome[1])
                if outcome[0]:
                    results[at] = result
                elif not swap.version:
                    table.expects_inserts = False
            else:
                unfinished[at] = partial(self._resume, swap, outcome, result, deadline_ms)
        return results, unfinished

    async def _resume[T](
        self, swap: Swap, error: DynamoError, result: T, deadline_ms: float
    ) -> T | None:
        try:
            is_applied, stored = await self._store.resume_swap(swap, error, deadline_ms)
        except UnknownTable:  # the table may only have been replaced
            return None
        self.remember(swap.slot, stored)
        return result if is_applied else None

    def _release(self, held: dict[Slot, list[_Request]]) -> None:
        for slot, waiting in held.items():
            if waiting:
                self._background.start(self._serve(slot, waiting))
            else:
                del self._waiting[slot]
        held.clear()

    def _plan_swaps[T](
        self, items: Sequence[ItemLocation], steps: Sequence[Step[T]], known: dict[int, Stored]
    ) -> list[tuple[int, Swap, T]]:
        """Leave out a step that raises or changes nothing: only a read could confirm that."""
        planned: list[tuple[int, Swap, T]] = []
        for at, stored in known.items():
            item = items[at]
            try:
                before = self._open_envelope(item, stored)
                if before.generation != item.table.generation or before.marks or before.outbox:
                    continue
                after, result = steps[at](item, before)
                payload = stored.payload if after is before else encode_envelope(after)
            except BlockedByIntent, UpdateRejected, DynamoError:  # `submit` reports it
                continue
            if payload != stored.payload and not self._is_overfull(after, payload):
                planned.append((at, new_tuple(Swap, (item.slot, payload, stored.version)), result))
        return planned

    def clean(
        self, item: ItemLocation, edit: Callable[[Envelope], Envelope], deadline_ms: float
    ) -> asyncio.Future[Envelope]:
        """Queue an edit that needs no room, and return the envelope after it."""

        def step(_: ItemLocation, envelope: Envelope) -> tuple[Envelope, Envelope]:
            after = edit(envelope)
            return after, after

        return self.submit(item, step, deadline_ms, is_cleanup=True)

    async def read(self, slot: Slot, deadline_ms: float) -> Envelope | None:
        stored = await self._store.read(slot, deadline_ms)
        self.remember(slot, stored)
        return None if stored.payload is None else decode_envelope(stored.payload)

    def recall(self, slot: Slot) -> Envelope | None:
        """Return an envelope that the item once had, if one is remembered."""
        payload = self._remembered.get(slot, ABSENT).payload
        return None if payload is None else decode_envelope(payload)

    def remember(self, slot: Slot, stored: Stored) -> None:
        remembered = self._remembered
        if (previous := remembered.get(slot)) is None:
            self._remembered_bytes += _measure(slot, stored)
        elif previous == stored:
            return
        else:
            self._remembered_bytes += len(stored.payload or b"") - len(previous.payload or b"")
            remembered.move_to_end(slot)
        remembered[slot] = stored
        while self._remembered_bytes > REMEMBERED_BYTES_MAX:
            self._remembered_bytes -= _measure(*remembered.popitem(last=False))

    def mark_finished(self, transaction: bytes) -> None:
        self.finished[transaction] = None
        if len(self.finished) > FINISHED_MAX:
            self.finished.popitem(last=False)

    async def _serve(self, slot: Slot, waiting: list[_Request]) -> None:
        batch: list[_Request] = []
        try:
            while waiting:
                batch, waiting[:] = waiting[:FOLDED_MAX], waiting[FOLDED_MAX:]
                try:
                    outcomes = await self._write(batch)
                except Exception as error:
                    outcomes = [(None, error)] * len(batch)
                for request, (result, problem) in zip(batch, outcomes, strict=True):
                    if request.future.done():
                        continue
                    if problem is None:
                        request.future.set_result(result)
                    else:
                        request.future.set_exception(problem)
        except asyncio.CancelledError:
            for request in (*batch, *waiting):
                if not request.future.done():
                    request.future.set_exception(OutcomeUnknown(_STOPPED, ""))
            raise
        finally:
            del self._waiting[slot]

    async def _write(self, batch: list[_Request]) -> list[_Outcome]:
        may_queue = all(request.may_queue for request in batch)
        turns = self._store.contend(batch[0].item.slot) if may_queue else None
        try:
            return await self._write_in_turn(batch, turns)
        finally:
            if turns is not None:
                turns.finish()

    async def _write_in_turn(self, batch: list[_Request], turns: Turns | None) -> list[_Outcome]:
        store, item, deadline_ms = self._store, batch[0].item, batch[0].deadline_ms
        for request in batch[1:]:
            deadline_ms = max(deadline_ms, request.deadline_ms)
            other = request.item
            table = other.table if other.table.generation >= item.table.generation else item.table
            item = ItemLocation(table, _find_long_key(other) or item.key, item.slot)
        stored, backoff = self._remembered.get(item.slot), None
        is_unknown, is_fresh = stored is None, False
        if stored is None and item.table.expects_inserts:
            stored = ABSENT
        if turns and turns.should_queue and await turns.queue(deadline_ms) and turns.has_waited:
            stored = None
        while True:
            if stored is None:
                stored, is_fresh = await store.read(item.slot, deadline_ms), True
            if is_fresh:
                self.remember(item.slot, stored)
                if is_unknown:
                    item.table.expects_inserts, is_unknown = stored.payload is None, False
            before = self._open_envelope(item, stored)
            if stored.payload is not None and not self._is_up_to_date(item, before):
                table = await self._open_table(item, before, deadline_ms)
                item = item if table is item.table else item._replace(table=table)
            after, payload, outcomes = await offload.compute(
                self._fold, item, before, stored.payload, batch, store.now_ms()
            )
            if payload == stored.payload:
                if is_fresh:
                    return outcomes
                stored = None
                continue
            is_applied, stored = await self._swap(item, before, after, payload, stored, deadline_ms)
            if is_applied:
                return outcomes
            is_fresh = True
            if backoff is None:
                backoff = ItemBackoff(store, deadline_ms)
            elif await (turns.wait_after_conflict(deadline_ms) if turns else backoff.wait()):
                stored = None
            else:
                raise _TOO_LATE.error()

    def _is_up_to_date(self, item: ItemLocation, envelope: Envelope) -> bool:
        """Return whether `_open_table` would return the item's own, without a request."""
        table = item.table
        return envelope.generation == table.generation and self._catalog.find(table.ref) is table

    async def _open_table(
        self, item: ItemLocation, envelope: Envelope, deadline_ms: float
    ) -> OpenTable:
        """Return a definition that is recent enough for an envelope that a backfill missed."""
        table = await self._catalog.open(item.table.ref, deadline_ms)
        log = table.definition.log
        # Only the current catalog tells whether the item is older than the log, or a late insert.
        is_unclear = log and max(envelope.generation, table.definition.filled) < log.generation
        if is_unclear or envelope.generation > table.generation:
            return await self._catalog.reload(table.ref, deadline_ms)
        return table

    def _open_envelope(self, item: ItemLocation, stored: Stored) -> Envelope:
        if stored.payload is not None:
            return decode_envelope(stored.payload)
        nonce = self._store.random.randbytes(NONCE_BYTES)
        return Envelope(nonce, item.table.generation, None, _find_long_key(item))

    def _fold(
        self,
        item: ItemLocation,
        envelope: Envelope,
        payload: bytes | None,
        batch: list[_Request],
        now_ms: float,
    ) -> tuple[Envelope, bytes | None, list[_Outcome]]:
        """Run the steps in order. One that raises leaves the envelope as it was."""
        outcomes: list[_Outcome] = []
        for request in batch:
            try:
                if request.future.done() or now_ms >= request.deadline_ms:
                    raise _TOO_LATE.error()
                after, result = request.step(item, envelope)
                if after is not envelope:
                    after = retire_marks(after, self.finished) if after.marks else after
                    encoded = encode_envelope(after)
                    if not request.is_cleanup and self._is_overfull(after, encoded):
                        raise EnvelopeFull(envelope)
                    envelope, payload = after, encoded
            except Exception as error:
                outcomes.append((None, error))
            else:
                outcomes.append((result, None))
        return envelope, payload, outcomes

    def _is_overfull(self, envelope: Envelope, payload: bytes | None) -> bool:
        return (
            len(payload or b"") > self._store.register_bytes - _SPARE_BYTES
            or len(envelope.outbox) > OUTBOX_MAX
            or len(envelope.marks) > MARKS_MAX
        )

    async def _swap(
        self,
        item: ItemLocation,
        before: Envelope,
        after: Envelope,
        payload: bytes | None,
        stored: Stored,
        deadline_ms: float,
    ) -> tuple[bool, Stored]:
        added: dict[Slot, bytes] = {}
        removed: Collection[Slot] = ()
        if item.table.indexes:
            added, removed = await offload.compute(compare_rows, item, before, after)
        if added:
            await self._indexes.add(item, added, stored.version, deadline_ms)
        if self._store.now_ms() >= deadline_ms:  # a sweep relies on this after a very long stall
            raise _TOO_LATE.error()
        is_applied, stored = await self._store.swap(item.slot, payload, stored.version, deadline_ms)
        if not is_applied:
            self._indexes.discard(added)
            return False, stored
        self.remember(item.slot, stored)
        self._indexes.discard(removed)
        if after.outbox or after.marks:
            for observer in self.observers:
                observer(item, after)
        return True, stored


def _measure(slot: Slot, stored: Stored) -> int:
    return _ENTRY_BYTES + len(slot.key) + len(slot.sort_key) + len(stored.payload or b"")


def _find_long_key(item: ItemLocation) -> bytes:
    return b"" if item.key == item.slot.key else item.key
