"""Paces upkeep by its measured effect on requests.

A job runs its steps in batches. Its requests wait in the same queues as those of clients, on every
owner, so a batch that takes much longer than a single step also delays clients. Beside clients, a
batch therefore grows only while it takes at most LATENCY_FACTOR times as long as a single step.
If requests wait all the same, the governor lowers its share (dynamo.pacing). That shrinks the
batches further, and adds pauses between them.

Invariant: at the full share, a job pauses no more than on an idle node.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from math import ceil
from typing import NamedTuple

from dynamo.operations.bulk_pacer import SliceSize
from dynamo.pacing import Governor, Pace
from dynamo.transactions.engine.background import run_all
from dynamo.transactions.storage.port import Store

STEPS_MAX = 64
"""Steps in flight among all the runs that share a pacer. Further ones wait."""
TURN_ITEMS = 16
"""Items checked locally between two turns of the event loop, by a job that keeps up."""
DOUBLING_MS, DOUBLINGS = 500.0, 6
LATENCY_FACTOR = 2.0
"""Raising it builds an index sooner beside clients, and raises their p99."""
PROBE_INTERVAL_MS, PROBE_MS = 2000, 150
"""How often and for how long steps run singly. All nodes do so at the same cluster time, or each
would take the delay from the others' batches for normal."""
CLOCK_RESOLUTION_MS = 1.0


class Batches(NamedTuple):
    """The pace of a kind of upkeep, and its items at once at the full and the lowest share."""

    pace: Pace
    width: int
    width_min: int = 1
    work_share: float = 0.25
    """The part of a batch's time that it spends on this node's event loop, rather than waiting."""


FULL_SPEED = Batches(Pace(share_min=1.0), 64, 64)
DUE_ITEMS = Batches(Pace(share_min=0.5), 32, 32)
"""Expiry and publishing must keep up with the clients' writes, so they slow down least."""
BACKFILL = Batches(Pace(slows_below=1 / 16), 32)
"""Queries wait for a backfill, so it pauses only if smaller batches have not helped."""
DISTANT_BACKFILL = Batches(Pace(), 32, work_share=0.01)
"""A backfill across regions runs many batches at once, so it needs the pauses sooner."""
LOCAL_SCAN = Batches(Pace(share_min=0.1, duty=0.5, idle_duty=0.5), 64, 16)
GARBAGE = Batches(Pace(duty=0.05, idle_duty=0.05), 16)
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
    def __init__(self, store: Store, batches: Batches, governor: Governor | None = None) -> None:
        self._store, self._batches, self._governor = store, batches, governor or Governor()
        self._size = SliceSize(2, batches.width, LATENCY_FACTOR)
        self._slots = asyncio.Semaphore(STEPS_MAX)

    @property
    def width(self) -> int:
        """How many items to handle at once."""
        _, width, width_min, _ = self._batches
        if not self._governor.has_clients:
            return width
        return max(min(int(self._size.items), ceil(width * self._governor.share)), width_min)

    def record_garbage(self, found: int, examined: int) -> None:
        """Report the result of a sweep's last page."""

    async def run(self, steps: Iterable[Callable[[], Awaitable[None]]]) -> None:
        """Run steps, some at a time. Raises the first error."""
        steps, store, size = iter(steps), self._store, self._size
        while True:
            adapts = self._batches.width_min == 1 and self._governor.has_clients
            is_probe = adapts and (
                not size.fixed_ms or store.wall_ms() % PROBE_INTERVAL_MS < PROBE_MS
            )
            if not (batch := [*islice(steps, 1 if is_probe else self.width)]):
                return
            started_ms = store.now_ms()
            await run_all(self._run_step(step) for step in batch)
            if adapts:
                took_ms = max(store.now_ms() - started_ms, CLOCK_RESOLUTION_MS)
                size.record(1 if is_probe else int(size.items), len(batch) / size.items, took_ms)
            await self.rest(started_ms)

    async def _run_step(self, step: Callable[[], Awaitable[None]]) -> None:
        async with self._slots:
            await step()

    async def rest(self, started_ms: float) -> None:
        """Pause in proportion to the work that began at `started_ms`."""
        took_ms = self._store.now_ms() - started_ms
        self._governor.record_work(self._batches.work_share * took_ms)
        if pause_ms := self._governor.find_pause_ms(self._batches.pace, took_ms):
            await asyncio.sleep(pause_ms / 1000)


class GarbagePacer(Pacer):
    """Speeds up while over a tenth of what a sweep reads is garbage, which bounds that share."""

    def __init__(self, store: Store, governor: Governor) -> None:
        super().__init__(store, GARBAGE, governor)
        self._started_ms, self._garbage_share = store.now_ms(), 0.0

    def record_garbage(self, found: int, examined: int) -> None:
        if examined:
            weight = min(1.0, examined / STEPS_MAX)
            self._garbage_share += weight * (found / examined - self._garbage_share)
            self._batches = DUE_ITEMS if self._garbage_share > 0.1 else GARBAGE

    def measure_lag_s(self) -> float:
        """Return the sweep's age while it finds that much garbage, and otherwise 0."""
        return 0.0 if self._batches is GARBAGE else (self._store.now_ms() - self._started_ms) / 1000
