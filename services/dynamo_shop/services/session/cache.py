"""A write-through cache of values that only grow, such as sessions and their generations.

Invariant: a copy that is served includes this process's acknowledged writes, and all others that
were acknowledged MAX_AGE_S ago. Copies are merged, so a late read cannot undo a revocation.
"""

from collections.abc import Awaitable, Callable

from dynamo_shop.store.coalescer import WriteCoalescer
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.deadline import loop_time_s

MAX_AGE_S = 2.0
"""Raising it saves reads, and delays a revocation in other processes."""
CACHED_ITEMS_MAX = 10_000
RETENTION_S = 60.0
"""How long an old copy is kept for merging."""


class WriteThroughCache[State]:
    def __init__(
        self, items: WriteCoalescer[State], merge: Callable[[State, State], State]
    ) -> None:
        self._items, self._merge = items, merge
        self._copies = Cache[str | bytes, tuple[State, float]](CACHED_ITEMS_MAX, RETENTION_S)

    def peek(self, key: str | bytes) -> State | None:
        """Return the copy, however old."""
        return copy[0] if (copy := self._copies.peek(key)) else None

    async def read(self, key: str | bytes, timeout_ms: float, allow_cached: bool = False) -> State:
        copy = self._copies.peek(key)
        if allow_cached and copy and loop_time_s() - copy[1] < MAX_AGE_S:
            return copy[0]
        return await self._remember(key, self._items.read(key, timeout_ms))

    async def put(self, key: str | bytes, state: State, write: Awaitable[object]) -> None:
        """Cache a new item once `write` has stored it."""
        started_s = loop_time_s()
        await write
        self._merge_copy(key, state, started_s)

    async def apply_change(
        self, key: str | bytes, change: Callable[[State], State], timeout_ms: float
    ) -> State:
        return await self._remember(key, self._items.apply_change(key, change, timeout_ms))

    async def _remember(self, key: str | bytes, operation: Awaitable[State]) -> State:
        started_s = loop_time_s()  # the result may lack writes that finish after this
        return self._merge_copy(key, await operation, started_s)

    def _merge_copy(self, key: str | bytes, state: State, read_s: float) -> State:
        if copy := self._copies.peek(key):
            state, read_s = self._merge(state, copy[0]), max(read_s, copy[1])
        self._copies.put(key, (state, read_s))
        return state
