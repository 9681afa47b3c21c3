"""Bound a wait during shutdown."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress


@asynccontextmanager
async def grace_period(seconds: float) -> AsyncIterator[None]:
    """Leave the block without an error after `seconds`, even in a task that was cancelled."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            yield
