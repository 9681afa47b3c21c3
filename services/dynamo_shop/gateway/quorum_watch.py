"""Tell all services of a late request that the store's quorum is silent (design/shop.md#carts).

Otherwise each process finds that out by itself, and a page waits for one after the other.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress

from dynamo_shop.util.shopping import LATE_S, SILENCE_REPORT, SilenceReport


class QuorumWatch:
    """The calls of one request. Outside `watching`, it only passes them on."""

    def __init__(self) -> None:
        self._is_watching = False
        self._calls: set[asyncio.Timeout] = set()
        self._check: asyncio.Task[None] | None = None

    @contextmanager
    def watching(self, is_silent: Callable[[], Awaitable[bool]]) -> Iterator[None]:
        """Enclose a request whose calls are safe to repeat. While it is late, ask `is_silent`."""

        async def check() -> None:
            while not await is_silent():
                await asyncio.sleep(LATE_S)
            report.confirm()
            while self._calls:
                self._calls.pop().reschedule(0)

        def start_check() -> None:
            self._check = asyncio.create_task(check())

        report, self._is_watching = SilenceReport(), True
        timer = asyncio.get_running_loop().call_later(LATE_S, start_check)
        token = SILENCE_REPORT.set(report)
        try:
            yield
        finally:
            SILENCE_REPORT.reset(token)
            timer.cancel()
            if self._check is not None:
                self._check.cancel()

    async def run[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Make a call. If the quorum is found silent meanwhile, repeat it with that report."""
        if self._is_watching:
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as attempt:
                    self._calls.add(attempt)
                    try:
                        return await call()
                    finally:
                        self._calls.discard(attempt)
        return await call()
