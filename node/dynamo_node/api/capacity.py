"""A first-come, first-served limit on the items that API callers have in the node."""

import asyncio
from collections import OrderedDict

from dynamo.errors import Code, Failure
from dynamo_node.api.errors import to_error


class Capacity:
    """A weighted semaphore. The limit on open calls bounds its queue."""

    def __init__(self, items: int) -> None:
        self._free = items
        self._waiting: OrderedDict[asyncio.Future[None], int] = OrderedDict()

    async def acquire(self, items: int, timeout_ms: int) -> None:
        """Reserve room for `items`. Raises DeadlineExceeded if that takes over `timeout_ms`."""
        if not self._waiting and items <= self._free:
            self._free -= items
            return
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await self._wait(items)
        except TimeoutError:
            reason = "the deadline passed behind other batches; send less or use a longer deadline"
            raise to_error(Failure(Code.DEADLINE_EXCEEDED, reason)) from None

    def release(self, items: int) -> None:
        """Return a reservation."""
        self._free += items
        while self._waiting:
            granted, needed = next(iter(self._waiting.items()))
            if not granted.cancelled():
                if needed > self._free:
                    return
                self._free -= needed
                granted.set_result(None)
            del self._waiting[granted]

    async def _wait(self, items: int) -> None:
        granted = asyncio.get_running_loop().create_future()
        self._waiting[granted] = items
        try:
            await granted
        except asyncio.CancelledError:
            self._waiting.pop(granted, None)
            self.release(0 if granted.cancelled() else items)
            raise
