"""Durable alarms: what has to be looked at again, whoever is still alive then.

    set(id, due) ── before the effect that needs it ──▶  key: kind and minute    sort key: due, id
    ring(now)    ── every second or two, by every process ──▶ look(id) ──▶ None: done with it
                                                                     └──▶ a later time: set anew

A hold that must not outlive its deadline, a purchase whose orchestrator died, an answer that never
came: each has an alarm. Several processes may look at the same thing at once; looking must be safe
to repeat. An alarm is removed only after its look, so none is lost with a process.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeAlias

import structlog

from dynamo_client import DynamoError, Entry, Table
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.runtime.concurrency import for_each
from dynamo_shop.store.tables import TableSpec

ALARMS = TableSpec("shop_alarm", "lww")

SLOT_MS = 60_000
"""Alarms of one minute lie together. Raising it: longer reads; lowering it: more of them."""
LATE_MS = 3 * SLOT_MS
"""A slot is read for so long after its end, for alarms whose writing took long, and for clocks that
differ. Raising it: more reads of nothing."""
RINGS_MAX = 200
"""Alarms of one slot that one round looks at; the others wait for the next."""
LOOKS_AT_ONCE = 16
"""Lowering it: in a busy shop alarms are set faster than they are looked at."""
SWEEP_MS, RECENT_MS = 30_000, 3_000
"""So often all open slots are read; rounds between begin RECENT_MS before where the last one ended.
Raising the first: an alarm that is written after its time waits longer; lowering it: the store goes
through the tombstones of all that has rung for minutes more often."""
AGAIN_MS = 5_000
"""After a look that failed."""

ROUNDED_MS = 1_000
"""Times to look again are whole seconds, so that the alarms of several processes that looked at the
same thing at once are one again."""
_START = "start"
_DIGITS = 15

Look: TypeAlias = Callable[[str, int], Awaitable[int | None]]
"""An id, and when it was first set -> when to look at it again; None: never. All in milliseconds
since 1970."""


class Alarms:
    """The alarms of one kind."""

    def __init__(self, table: Table, kind: str, wall_ms: Callable[[], int]) -> None:
        self._table, self._kind, self._wall_ms = table, kind, wall_ms
        self._is_begun = False
        self._rung_ms = 0
        """Up to when the last round has looked at all that was there."""

    async def set(self, id: str, due_ms: int, timeout_ms: float | None = None) -> None:
        """Have `id` looked at then. Raises DynamoError."""
        if not self._is_begun:
            if await self._stored_ms() is None:
                first_ms = min(due_ms, self._wall_ms())  # others may set earlier ones
                await self._table.put(self._kind, first_ms // SLOT_MS * SLOT_MS, sort_key=_START)
            self._is_begun = True
        await self._set(id, due_ms, self._wall_ms(), timeout_ms)

    async def watch(self, look: Look, interval_s: float) -> None:
        """Ring for ever; where the store does not answer, in the next round."""
        swept_ms = -SWEEP_MS
        while True:
            with suppress(DynamoError):
                now_ms = self._wall_ms()
                if max(swept_ms, self._rung_ms) <= now_ms < swept_ms + SWEEP_MS:
                    await self._ring_recent(look)
                else:
                    await self.ring(look)
                    swept_ms = now_ms
            await asyncio.sleep(interval_s)

    async def ring(self, look: Look) -> int:
        """Look at all that is due; how much that was. What fails is looked at again a little later.
        Raises DynamoError."""
        now_ms, stored_ms, rung = self._wall_ms(), await self._stored_ms(), 0
        latest_ms = (now_ms - LATE_MS - SLOT_MS) // SLOT_MS * SLOT_MS
        start_ms = latest_ms if stored_ms is None else min(stored_ms, latest_ms)
        rung_ms = now_ms
        for slot_ms in range(start_ms, now_ms + 1, SLOT_MS):
            rung_here, reached_ms = await self._ring_slot(slot_ms, now_ms, look)
            rung, rung_ms = rung + rung_here, min(rung_ms, reached_ms)
            is_over = rung_here == 0 and slot_ms + SLOT_MS + LATE_MS < now_ms
            if is_over and slot_ms == start_ms:
                start_ms += SLOT_MS
        if start_ms != stored_ms:
            await self._table.put(self._kind, start_ms, sort_key=_START)
        self._rung_ms = rung_ms
        return rung

    async def _ring_recent(self, look: Look) -> None:
        """Look at what has become due since the last round."""
        now_ms, from_ms = self._wall_ms(), self._rung_ms - RECENT_MS
        rung_ms = now_ms
        for slot_ms in range(from_ms // SLOT_MS * SLOT_MS, now_ms + 1, SLOT_MS):
            _, reached_ms = await self._ring_slot(max(slot_ms, from_ms), now_ms, look)
            rung_ms = min(rung_ms, reached_ms)
        self._rung_ms = rung_ms

    async def _ring_slot(self, from_ms: int, now_ms: int, look: Look) -> tuple[int, int]:
        """Look at what is due in one slot, from a time in it; how much that was, and up to when
        nothing is left."""
        slot, start, stop = self._slot(from_ms), _sort_key(from_ms, ""), _sort_key(now_ms + 1, "")

        async def ring(entry: Entry) -> None:
            id, since_ms = entry.sort_key[_DIGITS + 1 :].decode(), entry.value
            again_ms = await _looked(look, id, since_ms, self._wall_ms)
            if again_ms is not None:
                await self._set(id, max(again_ms, self._wall_ms() + 1), since_ms)
            await self._table.delete(slot, entry.context, sort_key=entry.sort_key)

        found = self._table.query(slot, start=start, stop=stop, limit=RINGS_MAX)
        due = [entry async for entry in found]
        await for_each(due, ring, LOOKS_AT_ONCE)
        return len(due), now_ms if len(due) < RINGS_MAX else int(due[-1].sort_key[:_DIGITS])

    async def _set(
        self, id: str, due_ms: int, since_ms: int, timeout_ms: float | None = None
    ) -> None:
        place = _sort_key(due_ms, id)
        await self._table.put(self._slot(due_ms), since_ms, sort_key=place, timeout_ms=timeout_ms)

    async def _stored_ms(self) -> int | None:
        """The first slot that may have alarms, as far as anybody has written it down."""
        known = (await self._table.get(self._kind, sort_key=_START)).values
        return int(known[0]) if known else None

    def _slot(self, at_ms: int) -> str:
        return f"{self._kind}/{at_ms // SLOT_MS}"


async def _looked(look: Look, id: str, since_ms: int, wall_ms: Callable[[], int]) -> int | None:
    """When to look again. A defect in one look must not keep all others waiting."""
    try:
        again_ms = await look(id, since_ms)
    except (ShopError, DynamoError):
        again_ms = wall_ms() + AGAIN_MS
    except Exception:
        structlog.get_logger().exception("an alarm's look failed", id=id)
        again_ms = wall_ms() + AGAIN_MS
    return None if again_ms is None else -(-again_ms // ROUNDED_MS) * ROUNDED_MS


def _sort_key(due_ms: int, id: str) -> str:
    return f"{due_ms:0{_DIGITS}}/{id}"
