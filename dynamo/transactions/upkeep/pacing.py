"""Paces upkeep by its measured effect on requests.

A job runs its steps in batches. Its requests wait in the same queues as those of clients, on every
owner, so a batch that takes much longer than a single step also delays clients. Beside clients, a
batch therefore grows only while it takes at most LATENCY_FACTOR times as long as a single step.
If client latency rises all the same, the background throttle lowers its share. That shrinks the
batches further, and adds pauses between them.

Invariant: at the throttle's full share, a job pauses no more than on an idle node.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from math import ceil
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
LATENCY_FACTOR = 2.4
"""Raising it builds an index sooner beside clients, and raises their p99."""
GROWTH = 1.2
"""The factor by which one batch is larger or smaller than the previous one."""
TIMES_KEPT = 16
"""The samples from which the time of a single step is estimated."""
PROBE_INTERVAL_MS, PROBE_MS = 2000, 150
"""How often and for how long steps run singly. All nodes do so at the same cluster time, or each
would take the delay from the others' batches for normal."""
CLOCK_RESOLUTION_MS = 1.0


class Pace(NamedTuple):
    """The share of the time for which a kind of work runs, and its items at once."""

    duty: float
    width: int
    """Both apply while no client is delayed."""
    duty_min: float = 0.0
    width_min: int = 1
    pause_share: float = 1.0
    """The throttle's share below which `duty` falls in proportion."""


FULL_SPEED = Pace(1.0, 64, duty_min=1.0, width_min=64)
DUE_ITEMS = Pace(1.0, 32, duty_min=0.5, width_min=32)
"""Expiry and publishing must keep up with the clients' writes, so they slow down least."""
BACKFILL = Pace(1.0, 32, pause_share=1 / 16)
"""Queries wait for a backfill, so it pauses only if smaller batches have not helped."""
DISTANT_BACKFILL = Pace(1.0, 32)
"""A backfill across regions runs many batches at once, so it needs the pauses sooner."""
LOCAL_SCAN = Pace(0.5, 64, duty_min=0.05, width_min=16)
GARBAGE = Pace(0.05, 16)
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


def compute_pause_ratio(pace: Pace, share: float | None) -> float:
    """Return the pause after some work, as a multiple of the time that the work took."""
    slowdown = 1.0 if share is None else min(share / pace.pause_share, 1.0)
    return 1 / max(pace.duty * slowdown, pace.duty_min) - 1


class _BatchSize:
    """Finds how many steps at once take LATENCY_FACTOR times as long as one step."""

    def __init__(self) -> None:
        self.steps = 1.0
        self._single_ms: deque[float] = deque(maxlen=TIMES_KEPT)

    def needs_probe(self, wall_ms: int) -> bool:
        return len(self._single_ms) < TIMES_KEPT // 2 or wall_ms % PROBE_INTERVAL_MS < PROBE_MS

    def record_probe(self, took_ms: float) -> None:
        self._single_ms.append(max(took_ms, CLOCK_RESOLUTION_MS))

    def record_batch(self, steps: int, took_ms: float) -> None:
        median_ms = sorted(self._single_ms)[len(self._single_ms) // 2]
        if took_ms > LATENCY_FACTOR * median_ms:
            self.steps = max(self.steps / GROWTH, 1.0)
        elif steps >= int(self.steps):
            self.steps *= GROWTH


class Pacer:
    def __init__(
        self, store: Store, pace: Pace, measure_share: Callable[[], float | None] = lambda: None
    ) -> None:
        """`measure_share` is that of `LocalReplicas`."""
        self._store, self._pace, self._measure_share = store, pace, measure_share
        self._size, self._slots = _BatchSize(), asyncio.Semaphore(STEPS_MAX)

    @property
    def width(self) -> int:
        """How many items to handle at once."""
        pace, share = self._pace, self._measure_share()
        if share is None:
            return pace.width
        return max(min(int(self._size.steps), ceil(pace.width * share)), pace.width_min)

    def record_garbage(self, found: int, examined: int) -> None:
        """Report the result of a sweep's last page."""

    async def run(self, steps: Iterable[Callable[[], Awaitable[None]]]) -> None:
        """Run steps, some at a time. Raises the first error."""
        steps, store, size = iter(steps), self._store, self._size
        while True:
            adapts = self._pace.width_min == 1 and self._measure_share() is not None
            is_probe = adapts and size.needs_probe(store.wall_ms())
            if not (batch := [*islice(steps, 1 if is_probe else self.width)]):
                return
            started_ms = store.now_ms()
            await run_all(self._run_step(step) for step in batch)
            if is_probe:
                size.record_probe(store.now_ms() - started_ms)
            elif adapts:
                size.record_batch(len(batch), store.now_ms() - started_ms)
            await self.rest(started_ms)

    async def _run_step(self, step: Callable[[], Awaitable[None]]) -> None:
        async with self._slots:
            await step()

    async def rest(self, started_ms: float) -> None:
        """Pause in proportion to the work that began at `started_ms`."""
        if ratio := compute_pause_ratio(self._pace, self._measure_share()):
            pause_ms = (self._store.now_ms() - started_ms) * ratio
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
