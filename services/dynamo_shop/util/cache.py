"""In-process TTL caches whose concurrent misses of one key share one load."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from contextlib import suppress

from cachetools import TTLCache

from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.util.deadline import loop_time_s
from dynamo_shop.util.shopping import is_silence_reported

REFRESH_TIMEOUT_MS = 300
"""How long a request waits for a peer before it uses the previous copy."""
REFRESH_DEADLINE_MS = 3_000
"""How long the refresh itself may take."""


class Cache[K: Hashable, V]:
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

    def select_cached(self, keys: Iterable[K]) -> set[K]:
        return {key for key in keys if key in self._values}

    def invalidate_all(self, keys: Sequence[K]) -> None:
        """Like `invalidate` for each key, but much faster for those that are absent."""
        for key in self.select_cached(keys) | (self._loads.keys() & keys):
            self.invalidate(key)

    def clear(self) -> None:
        self._loads.clear()
        self._values.clear()


class LastingCopy[V]:
    """One value from a peer or the store. It is used for `ttl_s`, and for longer only while its
    source fails or is slow. A refresh outlasts the request that waits for it, so the copy also
    follows a source in a distant region."""

    def __init__(
        self,
        load: Callable[[float], Awaitable[V]],
        ttl_s: float,
        outage: type[Exception] = PeerFailed,
        wait_ms: float = REFRESH_TIMEOUT_MS,
    ) -> None:
        """`load` takes a timeout in ms, and raises `outage` if the source is unavailable."""
        self._load, self._cache = load, Cache[None, V](1, ttl_s)
        self._outage, self._wait_ms = outage, wait_ms
        self._refreshing: asyncio.Task[V] | None = None
        self.last: V | None = None

    async def get(self, timeout_ms: float) -> V:
        """Raises `outage` only if there has never been a value."""
        return await self._cache.get(None, lambda: self._refresh(timeout_ms))

    def peek(self) -> V | None:
        """Return the value unless it is due for a refresh."""
        return self._cache.peek(None)

    def invalidate(self) -> None:
        self._cache.clear()
        self._refreshing = None

    async def _refresh(self, timeout_ms: float) -> V:
        if self.last is None:
            self.last = await self._load(timeout_ms)
            return self.last
        if self._refreshing is None:
            self._refreshing = asyncio.ensure_future(self._load(REFRESH_DEADLINE_MS))
            self._refreshing.add_done_callback(self._on_refreshed)
        task = self._refreshing
        if not is_silence_reported():
            await asyncio.wait([task], timeout=min(timeout_ms / 2, self._wait_ms) / 1000)
        if task.done():
            with suppress(self._outage):
                return task.result()
        return self.last

    def _on_refreshed(self, task: asyncio.Task[V]) -> None:
        has_value = not task.cancelled() and task.exception() is None
        if task is self._refreshing:  # otherwise it was invalidated meanwhile
            self._refreshing = None
            if has_value:
                self.last = task.result()
                self._cache.put(None, self.last)
