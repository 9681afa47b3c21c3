"""The steps of the load, and the fault that starts with each."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.shop.process import ShopProcess
from dynamo_client import connect

PEAK, CAPACITY = 10, 9
"""Multiples of the base rate: the peak, and the capacity measured with browsing alone."""
FAULT_SHARE = 0.3
"""Of its phase, for a fault that lasts."""
BROWSING_SERVICE, THROTTLED_TABLE = "recommendation", "shop_click"
PROVIDER_STOPPED_S, PROVIDER_RUNNING_S = 0.1, 0.02

Fault = Callable[[ShopProcess, float], Awaitable[None]]
"""Returns when the fault has ended, at most about the given number of seconds later."""


class Phase(NamedTuple):
    name: str
    factor: int
    """A multiple of the base rate."""
    weight: int
    """Its percentage of the run's time."""
    fault: Fault | None = None


async def kill_service(shop: ShopProcess, seconds: float) -> None:
    _signal(shop, BROWSING_SERVICE, signal.SIGKILL)


async def kill_node(shop: ShopProcess, seconds: float) -> None:
    _signal(shop, "n2", signal.SIGKILL)


async def throttle_table(shop: ShopProcess, seconds: float) -> None:
    async with connect(",".join(shop.facts["seeds"])) as database:
        await database.security.limit_table(THROTTLED_TABLE, 1)
        await asyncio.sleep(seconds)
        await database.security.limit_table(THROTTLED_TABLE, None)


async def slow_provider(shop: ShopProcess, seconds: float) -> None:
    """Delay the provider's responses by stopping its process most of the time."""
    until_s = time.monotonic() + seconds
    while time.monotonic() < until_s:
        _signal(shop, "provider", signal.SIGSTOP)
        try:
            await asyncio.sleep(PROVIDER_STOPPED_S)
        finally:
            _signal(shop, "provider", signal.SIGCONT)
        await asyncio.sleep(PROVIDER_RUNNING_S)


async def end_peak(shop: ShopProcess, seconds: float) -> None:
    """The fault was the previous phases' load, so recovery is measured from the start."""


def _signal(shop: ShopProcess, name: str, number: int) -> None:
    if not shop.kill(name, number):
        raise CannotMeasure(f"{name} was not running when its fault was due:\n{shop.log_tail()}")


PHASES = (
    Phase("base", 1, 6),
    Phase("service killed", 2, 14, kill_service),
    Phase("table throttled", 3, 18, throttle_table),
    Phase("ramp", 6, 8),
    Phase("peak", PEAK, 12),
    Phase("provider slow", PEAK, 12, slow_provider),
    Phase("node killed", PEAK, 15, kill_node),
    Phase("back to base", 1, 15, end_peak),
)
