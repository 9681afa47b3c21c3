"""A first-come, first-served limit on the items that a client or a node's API has in flight."""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable


class Capacity:
    """A weighted semaphore. Each waiter is an open call with a deadline."""

    def __init__(self, items: int) -> None:
        self._size = self._free = items
        self._waiting: OrderedDict[asyncio.Future[None], int] = OrderedDict()

    async def run[T](
        self, items: int, request: Callable[[int], Awaitable[T]], left_ms: Callable[[], int]
    ) -> T:
        """Call `request` with the remaining ms once there is room for `items`.

        If time runs out first, it is called with 0 and must raise its own deadline error.
        """
        if not await self.acquire(items, left_ms()):
            return await request(0)
        try:
            return await request(left_ms())
        finally:
            self.release(items)

    async def acquire(self, items: int, timeout_ms: float) -> bool:
        """Take room for `items`, or return False at the timeout. It suspends only to wait."""
        if not self._waiting and items <= self._free:
            self._free -= items
            return True
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await self._wait(items)
        except TimeoutError:
            return False
        return True

    def release(self, items: int) -> None:
        """Return room for `items`, and admit the waiters that now fit."""
        self._free = min(self._free + items, self._size)
        while self._waiting:
            granted, needed = next(iter(self._waiting.items()))
            if not granted.cancelled():
                if needed > self._free:
                    return
                self._free -= needed
                granted.set_result(None)
            del self._waiting[granted]

    def reset(self) -> None:
        """Free all room, after an interrupt that may have kept its holder from releasing it."""
        self.release(self._size)

    async def _wait(self, items: int) -> None:
        granted = asyncio.get_running_loop().create_future()
        self._waiting[granted] = items
        try:
            await granted
        except asyncio.CancelledError:
            self._waiting.pop(granted, None)
            self.release(0 if granted.cancelled() else items)
            raise
