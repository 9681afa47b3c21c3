"""Starts background work only if it is still needed a moment later.

A task or a timer that a blocked caller creates wakes the loop's thread. Most locks are released
long before their first renewal, so they share one task that looks for those that are still held.
"""

import asyncio
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import TypeAlias

DELAY_MS = 100.0
"""The longest delay. Raising it excludes short leases; lowering it wakes the thread more often."""

Start: TypeAlias = Callable[[bool], None]
"""Its argument is False if the loop is closing."""


class DelayedStarts:
    """The pending starts of one loop. Its task ends after an interval in which none was added."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._pending: dict[Start, None] = {}
        self._is_used = True
        self._task = loop.create_task(self._run(loop), name="dynamo-lock", context=Context())
        self._task.add_done_callback(partial(self._close, loop))

    def add(self, start: Start) -> None:
        """Call `start` within DELAY_MS, unless it is discarded."""
        self._is_used, self._pending[start] = True, None

    def discard(self, start: Start) -> None:
        self._pending.pop(start, None)

    async def _run(self, loop: asyncio.AbstractEventLoop) -> None:
        while self._is_used:
            self._is_used = False
            await asyncio.sleep(DELAY_MS / 1000)
            self._call_pending(is_open=True)
        self._close(loop)

    def _close(self, loop: asyncio.AbstractEventLoop, _task: object = None) -> None:
        if _BY_LOOP.get(loop) is self:
            del _BY_LOOP[loop]
        self._call_pending(is_open=False)

    def _call_pending(self, *, is_open: bool) -> None:
        pending, self._pending = self._pending, {}
        for start in pending:
            start(is_open)


_BY_LOOP: dict[asyncio.AbstractEventLoop, DelayedStarts] = {}


def open_delayed_starts(loop: asyncio.AbstractEventLoop) -> DelayedStarts:
    """Return the running loop's instance. Add to it before the next `await`."""
    if (starts := _BY_LOOP.get(loop)) is None:
        starts = _BY_LOOP[loop] = DelayedStarts(loop)
    return starts
