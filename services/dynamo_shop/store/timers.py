"""Durable timers, stored in a table and polled by every process.

    key: kind/minute    sort key: due time/id    value: when the timer was first set
    key: kind           sort key: due/hour       marks an hour that has timers
    key: kind           sort key: start          value: the oldest minute that may have timers

Set a timer before the write that may need recovery: a stock hold, a saga, a provider request. A
timer is deleted only after its handler returns, so a crash cannot lose it. Several processes may
fire the same timer, so handlers must be idempotent.

If its handler tolerates early calls, a timer that is due again soon stays where it is, and only the
process remembers the new time. That saves a put and a delete.

Releases up to 0.3.0 mark no hours, so the first sweep after a long downtime scans the table and
adds the marks. In a secured shop, services may not scan, and `dynamo-shop credentials` does it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple, TypeAlias

import structlog
from cachetools import LRUCache

from dynamo_client import DynamoError, Entry, PermissionDenied, Table, Write
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.store.batches import write_batch
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline
from dynamo_shop.util.priority import yield_to_foreground

TIMERS = TableSpec("shop_alarm", "lww", must_survive_region=True)

SLOT_MS = 60_000
"""Time span of one partition key. Raising it means longer queries; lowering it, more of them."""
LATE_MS = 3 * SLOT_MS
"""How long a slot is still read after it ends, to cover slow writes and clock skew. Raising it adds
empty reads."""
TIMERS_PER_POLL_MAX = 200
"""Timers fired per slot in one poll; the rest wait for the next poll."""
HANDLER_CONCURRENCY = 16
"""Lowering it lets a busy shop set timers faster than they fire."""
SWEEP_MS, RECENT_MS = 30_000, 3_000
"""Every SWEEP_MS all open slots are read; other polls start RECENT_MS before the last one ended.
Raising SWEEP_MS delays timers that were written late; lowering it rescans the tombstones of fired
timers more often."""
IDLE_SWEEP_MS = 4 * SWEEP_MS
"""Replaces SWEEP_MS while a process sets and fires nothing."""
QUIET_MS = 10_000
"""Polls pause for this long if no timer is due in that time. Raising it delays a short timer whose
process dies; lowering it costs an idle shop more reads."""
RETRY_DELAY_MS = 5_000
"""Delay before a failed handler is retried."""

ROUNDING_MS = 1_000
"""Rescheduled times are rounded up to this, so that processes which fire the same timer together
write the same successor."""
HOUR_MS = 60 * SLOT_MS
"""After a longer pause, only the marked hours are read."""
POSTPONE_MS = 2 * SLOT_MS
"""How far past its stored time a timer is postponed in memory. Must stay below LATE_MS."""
POSTPONED_MAX = 10_000
"""Per kind. Further timers are rewritten."""
_REMEMBERED_HOURS = 256
_START, _MARK = "start", "due/"
_DIGITS = 15

TimerHandler: TypeAlias = Callable[[str, int], Awaitable[int | None]]
"""(id, time first set) -> next due time, or None when done. Times are Unix milliseconds."""


class _Sweep(NamedTuple):
    fired: int
    fired_until_ms: int
    open_ms: int
    """The oldest of its slots that must be read again, or else the time of the sweep."""


def declare_timers(*kinds: str) -> TableSpec:
    """Return the table for `Service.tables`, limited to these kinds in a secured shop."""
    return TIMERS._replace(prefixes=kinds)


class DurableTimers:
    """The timers of one kind, such as `saga`."""

    def __init__(
        self, table: Table, kind: str, wall_ms: Callable[[], int], may_fire_early: bool = False
    ) -> None:
        self._table, self._kind, self._wall_ms = table, kind, wall_ms
        self._may_fire_early = may_fire_early
        self._postponed: dict[bytes, int] = {}
        """The next due time, by sort key."""
        self._has_start = self._is_idle = False
        self._marked: LRUCache[int, bool] = LRUCache(_REMEMBERED_HOURS)
        self._looked_ms = self._quiet_until_ms = 0
        self._fired_until_ms = 0
        """The last poll fired every timer it found up to this time."""

    async def set(self, id: str, due_ms: int, timeout_ms: float | None = None) -> None:
        """Schedule the handler for `id` at `due_ms`. Raises DynamoError."""
        await self._ensure_start(due_ms)
        await self._set(id, due_ms, self._wall_ms(), timeout_ms)

    async def set_all(self, dues_ms: Mapping[str, int], deadline: Deadline) -> None:
        """Like `set` for each id, in batches."""
        if not dues_ms:
            return
        await self._ensure_start(first_ms := min(dues_ms.values()))
        writes = []
        for id, due_ms in dues_ms.items():
            await self._mark(due_ms, deadline.left_ms())
            writes.append(Write(self._slot(due_ms), self._wall_ms(), None, _sort_key(due_ms, id)))
        try:
            await write_batch(self._table, writes, deadline)
        finally:
            self._quiet_until_ms, self._is_idle = min(self._quiet_until_ms, first_ms), False

    async def _ensure_start(self, due_ms: int) -> None:
        if not self._has_start:
            if (await self._read_start())[0] is None:
                first_ms = min(due_ms, self._wall_ms())  # others may set earlier ones
                await self._write_start(first_ms // SLOT_MS * SLOT_MS, True)
            self._has_start = True

    async def watch(self, handler: TimerHandler, interval_s: float) -> None:
        """Poll until cancelled. Store errors are retried in the next poll."""
        swept_ms = -IDLE_SWEEP_MS
        while True:
            await yield_to_foreground()
            with suppress(DynamoError):
                now_ms = self._wall_ms()
                sweep_ms = swept_ms + (IDLE_SWEEP_MS if self._is_idle else SWEEP_MS)
                is_swept = max(swept_ms, self._fired_until_ms) <= now_ms < sweep_ms
                if is_swept and now_ms - self._fired_until_ms <= HOUR_MS:
                    if self._postponed or not await self._is_quiet(now_ms):
                        await self._fire_recent(handler)
                else:
                    self._is_idle, swept_ms = True, -IDLE_SWEEP_MS
                    await self.fire_due(handler)
                    swept_ms = now_ms
            await asyncio.sleep(interval_s)

    async def watch_each_minute(self, handler: TimerHandler) -> None:
        """Like `watch` at a fraction of the reads, for timers that are due on full minutes."""
        while True:
            next_ms = (self._wall_ms() // SLOT_MS + 1) * SLOT_MS
            try:
                if await self.fire_due(handler):
                    continue  # a sweep fires a limited number
            except DynamoError:
                next_ms = self._wall_ms() + RETRY_DELAY_MS
            await asyncio.sleep(min(next_ms - self._wall_ms() + 1, SLOT_MS) / 1000)

    async def fire_due(self, handler: TimerHandler) -> int:
        """Sweep all open slots and return the number of timers fired. Raises DynamoError."""
        now_ms, (stored_ms, is_marked) = self._wall_ms(), await self._read_start()
        postponed = await self._fire_postponed(now_ms, handler)
        latest_ms = (now_ms - LATE_MS - SLOT_MS) // SLOT_MS * SLOT_MS
        start_ms = latest_ms if stored_ms is None else min(stored_ms, latest_ms)
        slots_ms: Iterable[int] = range(start_ms, now_ms + 1, SLOT_MS)
        if latest_ms - start_ms > HOUR_MS and (is_marked := is_marked or await self._mark_all()):
            missed_ms = await self._list_marked_slots(start_ms, latest_ms)
            slots_ms = [*missed_ms, *range(latest_ms, now_ms + 1, SLOT_MS)]
        swept = await self._sweep(slots_ms, now_ms, handler)
        if swept.open_ms != stored_ms:
            await self._write_start(swept.open_ms, is_marked)
        if stored_ms is not None and swept.open_ms // HOUR_MS > stored_ms // HOUR_MS:
            await self._delete_marks(swept.open_ms - HOUR_MS)
        self._fired_until_ms = swept.fired_until_ms
        return postponed + swept.fired

    async def list_ids(self, within_ms: int, deadline: Deadline) -> list[str]:
        """Return the ids that are overdue, or due within this time. Raises DynamoError.

        Slots are read in order, so a timer that is rescheduled meanwhile is still found.
        """
        start_ms, _ = await self._read_start()
        if start_ms is None:
            return []
        ids, stop_ms = list[str](), self._wall_ms() + within_ms + LATE_MS
        for slot_ms in await self._list_marked_slots(start_ms, stop_ms):
            entries = self._table.query(self._slot(slot_ms), timeout_ms=deadline.left_ms())
            ids += [entry.sort_key.decode().partition("/")[2] async for entry in entries]
        return list(dict.fromkeys(ids))

    async def upgrade(self) -> None:
        """Mark an earlier release's timers after a pause, for services that may not scan for them.

        Without a pause that release may still be setting timers. Raises DynamoError.
        """
        start_ms, is_marked = await self._read_start()
        if start_ms is not None and not is_marked and self._wall_ms() - start_ms > HOUR_MS:
            await self._write_start(start_ms, await self._mark_all())

    async def _sweep(self, slots_ms: Iterable[int], now_ms: int, handler: TimerHandler) -> _Sweep:
        fired, fired_until_ms, open_ms = 0, now_ms, now_ms
        for slot_ms in slots_ms:
            fired_in_slot, reached_ms = await self._fire_slot(slot_ms, now_ms, handler)
            fired, fired_until_ms = fired + fired_in_slot, min(fired_until_ms, reached_ms)
            if fired_in_slot or slot_ms + SLOT_MS + LATE_MS >= now_ms:
                open_ms = min(open_ms, slot_ms)
        return _Sweep(fired, fired_until_ms, open_ms)

    async def _is_quiet(self, now_ms: int) -> bool:
        """Return whether no timer is due, by looking QUIET_MS ahead once in that time."""
        if not self._looked_ms <= now_ms < self._looked_ms + QUIET_MS:
            from_ms, until_ms = self._fired_until_ms - RECENT_MS, now_ms + QUIET_MS
            start, stop = _sort_key(from_ms, ""), _sort_key(until_ms, "")
            self._quiet_until_ms = until_ms
            for slot_ms in range(from_ms // SLOT_MS * SLOT_MS, until_ms, SLOT_MS):
                first = self._table.query(self._slot(slot_ms), start=start, stop=stop, limit=1)
                if [entry async for entry in first]:
                    self._quiet_until_ms = 0
                    break
            else:
                self._fired_until_ms = now_ms
            self._looked_ms = now_ms
        return now_ms < self._quiet_until_ms

    async def _fire_recent(self, handler: TimerHandler) -> None:
        """Fire the timers that became due since the last poll."""
        now_ms, from_ms = self._wall_ms(), self._fired_until_ms - RECENT_MS
        await self._fire_postponed(now_ms, handler)
        fired_until_ms = now_ms
        for slot_ms in range(from_ms // SLOT_MS * SLOT_MS, now_ms + 1, SLOT_MS):
            _, reached_ms = await self._fire_slot(max(slot_ms, from_ms), now_ms, handler)
            fired_until_ms = min(fired_until_ms, reached_ms)
        self._fired_until_ms = fired_until_ms

    async def _fire_slot(self, from_ms: int, now_ms: int, handler: TimerHandler) -> tuple[int, int]:
        """Fire one slot's due timers; return their count and the time up to which none remain."""
        slot, start, stop = self._slot(from_ms), _sort_key(from_ms, ""), _sort_key(now_ms + 1, "")
        due: list[Entry] = []
        limit = TIMERS_PER_POLL_MAX + len(self._postponed)
        async for entry in self._table.query(slot, start=start, stop=stop, limit=limit):
            if entry.sort_key not in self._postponed and len(due) < TIMERS_PER_POLL_MAX:
                due.append(entry)
        await for_each(due, partial(self._fire, handler), HANDLER_CONCURRENCY)
        return len(due), now_ms if len(due) < TIMERS_PER_POLL_MAX else int(
            due[-1].sort_key[:_DIGITS]
        )

    async def _fire_postponed(self, now_ms: int, handler: TimerHandler) -> int:
        async def fire(sort_key: bytes) -> None:
            slot = self._slot(int(sort_key[:_DIGITS]))
            item = await self._table.get(slot, sort_key=sort_key)
            self._postponed.pop(sort_key, None)
            if item.values:  # otherwise another process has finished it
                await self._fire(handler, Entry(slot.encode(), sort_key, item.values, item.context))

        due = [sort_key for sort_key, due_ms in self._postponed.items() if due_ms <= now_ms]
        await for_each(due, fire, HANDLER_CONCURRENCY)
        return len(due)

    async def _fire(self, handler: TimerHandler, entry: Entry) -> None:
        id, since_ms = entry.sort_key[_DIGITS + 1 :].decode(), entry.value
        self._is_idle = False
        next_ms = await _run_handler(handler, id, since_ms, self._wall_ms)
        if next_ms is not None:
            next_ms = max(next_ms, self._wall_ms() + 1)
            is_soon = next_ms <= int(entry.sort_key[:_DIGITS]) + POSTPONE_MS
            if self._may_fire_early and is_soon and len(self._postponed) < POSTPONED_MAX:
                self._postponed[entry.sort_key] = next_ms
                return
            await self._set(id, next_ms, since_ms)
        await self._table.delete(entry.key, entry.context, sort_key=entry.sort_key)

    async def _set(
        self, id: str, due_ms: int, since_ms: int, timeout_ms: float | None = None
    ) -> None:
        await self._mark(due_ms, timeout_ms)
        sort_key = _sort_key(due_ms, id)
        try:
            await self._table.put(
                self._slot(due_ms), since_ms, sort_key=sort_key, timeout_ms=timeout_ms
            )
        finally:
            self._quiet_until_ms, self._is_idle = min(self._quiet_until_ms, due_ms), False

    async def _mark(self, due_ms: int, timeout_ms: float | None = None) -> None:
        if (hour := due_ms // HOUR_MS) not in self._marked:
            await self._table.put(self._kind, 0, sort_key=_mark_key(due_ms), timeout_ms=timeout_ms)
            self._marked[hour] = True

    async def _mark_all(self) -> bool:
        """Mark the timers of earlier releases. A secured shop's services may not scan for them."""
        try:
            async for entry in self._table.scan():
                if entry.key.startswith(f"{self._kind}/".encode()):
                    await self._mark(int(entry.sort_key[:_DIGITS]))
        except PermissionDenied:
            return False
        return True

    async def _list_marked_slots(self, start_ms: int, stop_ms: int) -> list[int]:
        first, stop = _mark_key(start_ms), _mark_key(stop_ms + HOUR_MS)
        slots_ms: list[int] = []
        async for mark in self._table.query(self._kind, start=first, stop=stop):
            hour_ms = int(mark.sort_key[len(_MARK) :]) * HOUR_MS
            slots_ms += range(max(hour_ms, start_ms), min(hour_ms + HOUR_MS, stop_ms), SLOT_MS)
        return slots_ms

    async def _delete_marks(self, before_ms: int) -> None:
        async for mark in self._table.query(self._kind, start=_MARK, stop=_mark_key(before_ms)):
            await self._table.delete(self._kind, mark.context, sort_key=mark.sort_key)

    async def _read_start(self) -> tuple[int | None, bool]:
        """Return the oldest slot that may hold timers, if recorded, and whether all have marks."""
        values = (await self._table.get(self._kind, sort_key=_START)).values
        return (int(values[0]), isinstance(values[0], str)) if values else (None, True)

    async def _write_start(self, start_ms: int, is_marked: bool) -> None:
        """Text says that all timers have marks. Releases up to 0.3.0 stored a number."""
        await self._table.put(self._kind, str(start_ms) if is_marked else start_ms, sort_key=_START)

    def _slot(self, at_ms: int) -> str:
        return f"{self._kind}/{at_ms // SLOT_MS}"


async def _run_handler(
    handler: TimerHandler, id: str, since_ms: int, wall_ms: Callable[[], int]
) -> int | None:
    """Return the next due time. A failing handler must not block other timers."""
    try:
        next_ms = await handler(id, since_ms)
    except ShopError, DynamoError:
        next_ms = wall_ms() + RETRY_DELAY_MS
    except Exception:
        structlog.get_logger().exception("timer handler failed", id=id)
        next_ms = wall_ms() + RETRY_DELAY_MS
    return None if next_ms is None else -(-next_ms // ROUNDING_MS) * ROUNDING_MS


def _sort_key(due_ms: int, id: str) -> str:
    return f"{due_ms:0{_DIGITS}}/{id}"


def _mark_key(due_ms: int) -> str:
    return f"{_MARK}{due_ms // HOUR_MS:0{_DIGITS}}"
