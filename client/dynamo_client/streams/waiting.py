"""Waiting for the next change, with or without a timeout, for every kind of table."""

import asyncio
from abc import ABC, abstractmethod
from math import inf
from typing import Self

from dynamo.errors import InvalidRequest

FETCH_GRACE_S = 10.0
"""How long a fetch continues after `poll` has timed out. If it were cancelled at once, a timeout
below the round-trip time would never return a change."""


class ChangeSource[T](ABC):
    """An endless asynchronous iterator for one consumer. It can be resumed after an error."""

    _fetch: asyncio.Task[None] | None = None
    _fetch_timer: asyncio.TimerHandle | None = None

    @abstractmethod
    async def begin(self) -> None:
        """Start the stream, unless it has started."""

    @abstractmethod
    def take(self) -> T:
        """Return the next buffered change."""

    @abstractmethod
    async def _fill(self) -> None:
        """Return once a change is buffered. A cancellation must lose none."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        await self.more()
        return self.take()

    async def more(self) -> None:
        """Wait until a change is buffered. Raises DynamoError."""
        if self._fetch is None:
            await self._fill()
        else:
            await self._join_fetch(None)

    async def poll(self, timeout_ms: float) -> T | None:
        """Return the next change, or None if none arrives in time. Raises DynamoError.

        `timeout_ms`: how long to wait once the stream has begun; 0 does not wait.
        """
        return self.take() if await self._wait(timeout_ms) else None

    async def _wait(self, timeout_ms: float) -> bool:
        """Return whether a change was buffered in time."""
        check_duration("timeout_ms", timeout_ms)
        await self.begin()
        return await self._join_fetch(timeout_ms / 1000)

    async def _join_fetch(self, timeout_s: float | None) -> bool:
        if self._fetch_timer is not None:
            self._fetch_timer.cancel()
        fetch = self._fetch
        if fetch is not None and fetch.cancelling():
            await asyncio.wait([fetch])
        if fetch is None or fetch.cancelled():
            fetch = self._fetch = asyncio.create_task(self._fill())
            # The consumer may never ask again, and asyncio would then log the error.
            fetch.add_done_callback(lambda task: task.cancelled() or task.exception())
        try:
            await asyncio.wait([fetch], timeout=timeout_s)
        finally:
            if not fetch.done():
                self._fetch_timer = fetch.get_loop().call_later(FETCH_GRACE_S, fetch.cancel)
        if not fetch.done():
            return False
        self._fetch = None
        fetch.result()
        return True


def check_duration(name: str, value: object) -> None:
    """Raise InvalidRequest unless the value is a finite number of at least 0."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < inf:
        raise InvalidRequest(f"{name} must be a finite number of at least 0, got {value!r:.100}")
