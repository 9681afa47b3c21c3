"""Slows upkeep down while clients use a node: fewer requests at once, and pauses between them."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import NamedTuple

from dynamo.transactions.engine.background import run_all
from dynamo.transactions.storage.port import Store

PAUSE_MS_MAX = 1000.0
"""The longest pause, so that a request that timed out does not stop the work for minutes."""
STEPS_MAX = 64
"""Steps in flight among all the runs that share a pacer. Further ones wait."""
TURN_ITEMS = 16
"""Items checked locally between two turns of the event loop, by a job that keeps up."""
DOUBLING_MS, DOUBLINGS = 500.0, 6


class Pace(NamedTuple):
    """The share of the time for which a kind of work runs, and its items at once."""

    idle_duty: float
    idle_width: int
    duty: float
    """Under client load. It is multiplied by the background throttle's share."""
    width: int
    duty_min: float = 0.0
    free_steps: int = 0
    """The first steps are not followed by a pause, so that a small job ends at once."""


FULL_SPEED = Pace(1.0, 64, 1.0, 64, 1.0)
DUE_ITEMS = Pace(1.0, 32, 1.0, 32, 0.5)
"""Expiry and publishing must keep up with the clients' writes, so they slow down least."""
BACKFILL = Pace(1.0, 32, 0.04, 1, free_steps=200)
"""Raising `duty` or `width` builds an index sooner under load, and raises the clients' p99."""
LOCAL_SCAN = Pace(0.5, 64, 0.2, 16, 0.05)
GARBAGE = Pace(0.05, 16, 0.05, 1)
"""The search for garbage. Where a sweep finds much of it, it goes on at the pace of DUE_ITEMS."""


class TurnLimit:
    """Ends a job's turn on the event loop. Its turns grow while it is behind, because a client's
    turn can write hundreds of items."""

    def __init__(self, store: Store) -> None:
        self._store, self._items = store, 0
        self._since_ms: float | None = None

    @property
    def busy_ms(self) -> float:
        """For how long the job has had work without a break."""
        return 0.0 if self._since_ms is None else self._store.now_ms() - self._since_ms

    async def count(self, items: int = 1) -> None:
        if self._since_ms is None:
            self._since_ms = self._store.now_ms()
        self._items += items
        if self._items >= TURN_ITEMS << min(int(self.busy_ms / DOUBLING_MS), DOUBLINGS):
            self._items = 0
            await asyncio.sleep(0)

    async def idle(self, pause_s: float) -> None:
        self._since_ms, self._items = None, 0
        await asyncio.sleep(pause_s)


class Pacer:
    def __init__(
        self, store: Store, pace: Pace, measure_share: Callable[[], float | None] = lambda: None
    ) -> None:
        """`measure_share` is that of `LocalReplicas`."""
        self._store, self._pace, self._measure_share = store, pace, measure_share
        self._free_steps, self._slots = pace.free_steps, asyncio.Semaphore(STEPS_MAX)

    @property
    def width(self) -> int:
        """How many items to handle at once."""
        return self._pace.idle_width if self._measure_share() is None else self._pace.width

    def record_garbage(self, found: int, examined: int) -> None:
        """Report the result of a sweep's last page."""

    async def run(self, steps: Iterable[Callable[[], Awaitable[None]]]) -> None:
        """Run steps, some at a time. Raises the first error."""
        steps = iter(steps)
        while batch := [*islice(steps, self.width)]:
            started_ms = self._store.now_ms()
            await run_all(self._run_step(step) for step in batch)
            await self.rest(started_ms)

    async def _run_step(self, step: Callable[[], Awaitable[None]]) -> None:
        async with self._slots:
            await step()

    async def rest(self, started_ms: float) -> None:
        """Pause in proportion to the work that began at `started_ms`."""
        pace, share = self._pace, self._measure_share()
        duty = pace.idle_duty if share is None else max(pace.duty * share, pace.duty_min)
        if duty < 1 and self._free_steps:
            self._free_steps -= 1
        elif duty < 1:
            pause_ms = (self._store.now_ms() - started_ms) * (1 / duty - 1)
            await asyncio.sleep(min(pause_ms, PAUSE_MS_MAX) / 1000)


class GarbagePacer(Pacer):
    """Speeds up while over a tenth of what a sweep reads is garbage, which bounds that share."""

    def __init__(self, store: Store, measure_share: Callable[[], float | None]) -> None:
        super().__init__(store, GARBAGE, measure_share)
        self._started_ms, self._garbage_share = store.now_ms(), 0.0

    def record_garbage(self, found: int, examined: int) -> None:
        if examined:
            weight = min(1.0, examined / STEPS_MAX)
            self._garbage_share += weight * (found / examined - self._garbage_share)
            self._pace = DUE_ITEMS if self._garbage_share > 0.1 else GARBAGE

    def measure_lag_s(self) -> float:
        """Return the sweep's age while it finds that much garbage, and otherwise 0."""
        return 0.0 if self._pace is GARBAGE else (self._store.now_ms() - self._started_ms) / 1000
