"""Long polls: wake at once for a change in this process, and poll for changes in others."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from dynamo_shop.domain.errors import InvalidArgument

WAIT_MS_MAX = 25_000
"""Raising it makes proxies close idle calls."""
POLL_S = 1.0
"""Raising it delays changes made by other processes; lowering it adds reads per waiting call."""


def limit_wait_ms(wait_ms: int, timeout_ms: float) -> float:
    """Validate a requested wait, and shorten it to leave time for the response."""
    if not 0 <= wait_ms <= WAIT_MS_MAX:
        raise InvalidArgument("wait_ms", f"wait_ms must be 0 to {WAIT_MS_MAX}, got {wait_ms}")
    return min(wait_ms, max(timeout_ms / 2, timeout_ms - 2_000))


class Waiters:
    """The calls that wait for a change, by key. Holds nothing while no call waits."""

    def __init__(self) -> None:
        self._waiting: dict[str, list[asyncio.Event]] = {}

    def notify(self, key: str) -> None:
        for changed in self._waiting.get(key, ()):
            changed.set()

    async def poll[T](
        self,
        key: str,
        read: Callable[[], Awaitable[T]],
        is_ready: Callable[[T], bool],
        wait_ms: float,
        interval_s: float = POLL_S,
    ) -> T:
        """Return the first result of `read` that is ready, or the last one after `wait_ms`."""
        loop, changed = asyncio.get_running_loop(), asyncio.Event()
        until_s = loop.time() + wait_ms / 1000
        self._waiting.setdefault(key, []).append(changed)
        try:
            while True:
                changed.clear()
                result = await read()
                left_s = until_s - loop.time()
                if is_ready(result) or left_s < 0.001:
                    return result
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(left_s, interval_s)):
                        await changed.wait()
        finally:
            self._waiting[key].remove(changed)
            if not self._waiting[key]:
                del self._waiting[key]
