"""An in-process TTL cache whose concurrent misses of one key share one load."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Generic, TypeVar

from cachetools import TTLCache

from dynamo_shop.runtime.deadline import loop_time_s

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


class Cache(Generic[K, V]):
    """Holds up to `size` values for `ttl_s` each; the least recently used one is evicted."""

    def __init__(self, size: int, ttl_s: float) -> None:
        self._values: TTLCache[K, V] = TTLCache(size, ttl_s, timer=loop_time_s)
        self._loads: dict[K, asyncio.Event] = {}

    async def get(self, key: K, load: Callable[[], Awaitable[V]]) -> V:
        """Return the cached value, or load it. If a load fails, one waiter tries its own."""
        while True:
            try:
                return self._values[key]
            except KeyError:
                pass
            if key not in self._loads:
                break
            await self._loads[key].wait()
        finished = self._loads[key] = asyncio.Event()
        try:
            value = await load()
            if self._loads.get(key) is finished:  # otherwise it was invalidated meanwhile
                self._values[key] = value
            return value
        finally:
            if self._loads.get(key) is finished:
                del self._loads[key]
            finished.set()

    def peek(self, key: K) -> V | None:
        return self._values.get(key)

    def put(self, key: K, value: V) -> None:
        self._loads.pop(key, None)
        self._values[key] = value

    def invalidate(self, key: K) -> None:
        self._loads.pop(key, None)
        self._values.pop(key, None)

    def clear(self) -> None:
        self._loads.clear()
        self._values.clear()
