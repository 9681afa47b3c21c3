"""Traffic classes and their bulkheads.

A request keeps its class through every call that it causes, so a catalog read for a checkout is
never shed.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from enum import StrEnum

from dynamo_shop.domain.errors import Busy
from dynamo_shop.runtime.load import DEGRADED, LoadMonitor


class Traffic(StrEnum):
    CHECKOUT = "checkout"
    """Carts, logins, purchases and background work."""
    BROWSE = "browse"
    SEARCH = "search"


TRAFFIC = ContextVar("traffic", default=Traffic.CHECKOUT)
TRAFFIC_HEADER = "shop-traffic"

SLOTS = {Traffic.CHECKOUT: 100, Traffic.BROWSE: 30, Traffic.SEARCH: 50}
"""Concurrent requests of each class in one gateway."""
WAITING_MAX = 200
"""Requests of one class that wait for a slot."""
WAIT_S = {Traffic.CHECKOUT: 2.0, Traffic.BROWSE: 0.5, Traffic.SEARCH: 0.5}


def check_priority(traffic: Traffic, load: LoadMonitor) -> None:
    """Raises Busy if the request is shed in favour of checkout."""
    if traffic is not Traffic.CHECKOUT and not load.admit_browsing():
        raise Busy("the shop is overloaded and serves checkout first; retry later")


class Bulkheads:
    """Separate slots and queues per class, so that a flood of one cannot starve another."""

    def __init__(self, load: LoadMonitor) -> None:
        self._load = load
        self._slots = {traffic: asyncio.Semaphore(count) for traffic, count in SLOTS.items()}
        self._waiting: Counter[Traffic] = Counter()

    @asynccontextmanager
    async def admit(self, traffic: Traffic) -> AsyncIterator[None]:
        """Hold a slot and set the current class and degradation. Raises Busy."""
        check_priority(traffic, self._load)
        await self._acquire(traffic)
        token, degraded = TRAFFIC.set(traffic), DEGRADED.set(self._load.is_degraded)
        clock = asyncio.get_running_loop().time
        started_s = clock()
        try:
            yield
        finally:
            DEGRADED.reset(degraded)
            TRAFFIC.reset(token)
            self._slots[traffic].release()
            if traffic is Traffic.CHECKOUT:
                self._load.record_checkout(clock() - started_s)
            else:
                self._load.record_browsing(clock() - started_s)

    async def _acquire(self, traffic: Traffic) -> None:
        full = f"too many {traffic} requests are in flight; retry later"
        if self._waiting[traffic] >= WAITING_MAX:
            raise Busy(full)
        self._waiting[traffic] += 1
        try:
            async with asyncio.timeout(WAIT_S[traffic]):
                await self._slots[traffic].acquire()
        except TimeoutError:
            self._load.record_slow_call()
            raise Busy(full) from None
        finally:
            self._waiting[traffic] -= 1
