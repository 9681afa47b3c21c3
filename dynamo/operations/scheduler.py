"""The clock, pauses and concurrency that operations need, and their asyncio implementation."""

import asyncio
from collections.abc import Awaitable, Iterable
from random import Random
from typing import Protocol

from dynamo.toolkit.process.real_time import choose_clock


class Scheduler(Protocol):
    """The runtime on which an operation runs."""

    def now_ms(self) -> float:
        """Return a monotonic time."""

    async def back_off(self, pause_ms: float) -> None:
        """Sleep for a random time between half of `pause_ms` and all of it."""

    async def gather[T](self, calls: Iterable[Awaitable[T]]) -> list[T]:
        """Run every call to completion; return the results in order or raise the first error."""


class AsyncioScheduler(Scheduler):
    """Runs operations on the current event loop."""

    def __init__(self, jitter: Random) -> None:
        self._jitter = jitter

    def now_ms(self) -> float:
        """Return the event loop's time."""
        return choose_clock(asyncio.get_running_loop().time)() * 1000

    async def back_off(self, pause_ms: float) -> None:
        """Sleep with jitter."""
        await asyncio.sleep(self._jitter.uniform(0.5, 1.0) * pause_ms / 1000)

    async def gather[T](self, calls: Iterable[Awaitable[T]]) -> list[T]:
        """Run the calls as concurrent tasks."""
        results: list[T] = []
        for result in await asyncio.gather(*calls, return_exceptions=True):
            if isinstance(result, BaseException):
                try:
                    raise result
                finally:
                    del result  # Its traceback refers to this frame, which forms a cycle.
            results.append(result)
        return results


ASYNCIO = AsyncioScheduler(Random())
