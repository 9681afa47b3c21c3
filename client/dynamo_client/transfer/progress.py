"""Progress, retries and concurrency shared by export, import, snapshot and restore."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from inspect import isawaitable
from typing import Any

from dynamo.errors import Unavailable
from dynamo.transactions.errors import TransactionConflict

CONCURRENT_ROWS = 64
"""Concurrent row writes. Raising it helps on slow links; lowering it uses less memory and leaves
more capacity for other clients."""
TRANSFER_TIMEOUT_MS = 30_000.0
"""How long one page or row is retried; long enough for a node to restart."""
REPORT_INTERVAL_S = 5.0
RETRY_PAUSE_S = 0.1
TRANSIENT = TransactionConflict, Unavailable


class Progress:
    """Counts completed items and reports the total periodically."""

    def __init__(self, report: Callable[[str], object], unit: str) -> None:
        self.count = 0
        self._report, self._unit = report, unit
        self._reporting: asyncio.Future[object] | None = None
        self._loop = asyncio.get_running_loop()
        self._reported_s = self._loop.time()

    def add(self, more: int = 1) -> None:
        self.count += more
        if self._loop.time() - self._reported_s >= REPORT_INTERVAL_S:
            self._reported_s = self._loop.time()
            self._send(f"{self.count:,} {self._unit}")

    def _send(self, line: str) -> None:
        """An async function runs beside the transfer, and misses the lines while it is busy."""
        if self._reporting is not None:
            if not self._reporting.done():
                return
            self._reporting.result()
        if isawaitable(result := self._report(line)):
            self._reporting = asyncio.ensure_future(result)


async def retry_transient[T](
    call: Callable[[], Awaitable[T]], timeout_ms: float | None = None
) -> T:
    """Repeat an idempotent call across a node restart, by default for TRANSFER_TIMEOUT_MS."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + (timeout_ms or TRANSFER_TIMEOUT_MS) / 1000
    while True:
        try:
            return await call()
        except TRANSIENT:
            if loop.time() >= deadline_s:
                raise
            await asyncio.sleep(RETRY_PAUSE_S)


async def run_concurrently(coroutines: Iterable[Coroutine[Any, Any, object]]) -> None:
    """Run coroutines concurrently. The first error cancels the others and is raised."""
    try:
        async with asyncio.TaskGroup() as group:
            for coroutine in coroutines:
                group.create_task(coroutine)
    except ExceptionGroup as failed:
        raise failed.exceptions[0] from None


@asynccontextmanager
async def read_ahead[T](source: AsyncIterable[T], count: int) -> AsyncIterator[AsyncIterator[T]]:
    """Iterate over `source` in a task that runs up to `count` items ahead of the caller.

    Its error is raised after the items that preceded it. Leaving the block ends the task.
    """
    ready, room = asyncio.Queue[tuple[T] | None](count + 1), asyncio.Semaphore(count)

    async def produce() -> None:
        try:
            await room.acquire()
            async for item in source:
                ready.put_nowait((item,))
                await room.acquire()
        finally:
            ready.put_nowait(None)

    async def consume() -> AsyncIterator[T]:
        while taken := await ready.get():
            room.release()
            yield taken[0]
        await producer

    producer = asyncio.create_task(produce())
    try:
        yield consume()
    finally:
        producer.cancel()
        await asyncio.gather(producer, return_exceptions=True)
