"""Wait until a condition holds. The deadlines only end a hang."""

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

GRAIN_S = 0.02
TIMEOUT_S = 60.0


async def pause() -> None:
    """Wait for one polling interval."""
    with suppress(TimeoutError):
        async with asyncio.timeout(GRAIN_S):
            await asyncio.Event().wait()


async def eventually[T](probe: Callable[[], Awaitable[T]]) -> T:
    """Return the probe's first true result. Raises TimeoutError after TIMEOUT_S."""
    async with asyncio.timeout(TIMEOUT_S):
        while not (result := await probe()):
            await pause()
    return result


def poll[T](probe: Callable[[], T], timeout_s: float = TIMEOUT_S) -> T:
    """Block until the probe's first true result. Raises AssertionError after `timeout_s`."""
    deadline_s = time.monotonic() + timeout_s
    while not (result := probe()):
        assert time.monotonic() < deadline_s, "the condition never held"
        threading.Event().wait(0.05)
    return result
