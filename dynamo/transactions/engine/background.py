"""Work that continues after a call has returned. If it fails, a sweep does it later."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from typing import Any

from dynamo.errors import DynamoError
from dynamo.operations.scheduler import ASYNCIO
from dynamo.toolkit.process.tasks import cancel_and_wait

TIMEOUT_MS = 10_000.0
"""The time for one step of background work."""
TASKS_MAX = 4096
"""Tasks above which optional work is left to a sweep. Raising it costs memory during outages."""

logger = logging.getLogger("dynamo.transactions")


class BackgroundTasks:
    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[object], None] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._flushing = 0
        self._hurry = asyncio.Event()

    @property
    def is_full(self) -> bool:
        return len(self._tasks) >= TASKS_MAX

    def start(self, work: Coroutine[Any, Any, object]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._on_done)

    def start_later(
        self, name: str, pause_ms: float, work: Callable[[], Coroutine[Any, Any, object]]
    ) -> None:
        """Schedule work that `flush` does not wait for. It replaces waiting work of this name."""

        def begin() -> None:
            del self._timers[name]
            self.start(work())

        if name in self._timers:
            self._timers[name].cancel()
        self._timers[name] = asyncio.get_running_loop().call_later(pause_ms / 1000, begin)

    async def delay(self, pause_ms: float) -> None:
        """Wait for more work to batch, unless a caller is waiting in `flush`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(pause_ms / 1000):
                await self._hurry.wait()

    async def flush(self) -> None:
        """Wait until no work is left."""
        self._flushing += 1
        self._hurry.set()
        try:
            while self._tasks:
                await asyncio.wait(self._tasks)
        finally:
            self._flushing -= 1
            if not self._flushing:
                self._hurry.clear()

    async def cancel(self) -> None:
        """Abandon all work, as a crash would."""
        while self._tasks:
            tasks = [*self._tasks]
            await asyncio.sleep(0)  # a task that has not started would not fail its waiters
            await cancel_and_wait(*tasks)
        while self._timers:
            self._timers.popitem()[1].cancel()

    def _on_done(self, task: asyncio.Task[object]) -> None:
        del self._tasks[task]
        error = None if task.cancelled() else task.exception()
        if isinstance(error, DynamoError):
            logger.debug("background work is left to a sweep: %s", error)
        elif error is not None:
            logger.error("background work failed", exc_info=error)


async def run_all[T](calls: Iterable[Awaitable[T]]) -> list[T]:
    """Run every call to completion; return the results in order or raise the first error."""
    calls = list(calls)
    return [await calls[0]] if len(calls) == 1 else await ASYNCIO.gather(calls)
