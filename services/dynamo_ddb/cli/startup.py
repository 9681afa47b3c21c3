"""Connect a gateway to a cluster that may still be starting."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager

import structlog

from dynamo_client import Database, NoNodeAnswered

RETRY_S = 0.5


@asynccontextmanager
async def connect_when_available(
    connect_to: Callable[[], Database], wait_s: float
) -> AsyncIterator[Database]:
    """Open a connection, retrying for `wait_s` while no node answers. Then raise NoNodeAnswered.

    Other errors, such as refused credentials, are raised at once.
    """
    loop, logged = asyncio.get_running_loop(), ""
    deadline_s = loop.time() + wait_s
    async with AsyncExitStack() as stack:
        while True:
            try:
                database = await stack.enter_async_context(connect_to())
                break
            except NoNodeAnswered as error:
                if loop.time() >= deadline_s:
                    raise
                if str(error) != logged:
                    logged = str(error)
                    log = structlog.get_logger()
                    log.warning("waiting for the cluster", reason=logged, wait_s=wait_s)
            await asyncio.sleep(RETRY_S)
        yield database
