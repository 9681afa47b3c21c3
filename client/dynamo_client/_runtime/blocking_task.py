"""An asyncio task for which another thread waits.

A signal handler can raise anywhere in that thread. `concurrent.futures.Future` would then be left
with its lock held, and the loop would block on it for ever. Here the loop only releases a lock.
"""

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any, Generic, TypeVar

from dynamo_client.errors import Closed

T = TypeVar("T")

WAS_CLOSED = "the database was closed; connect again"


class BlockingTask(Generic[T]):
    """`start` and `cancel` run on the loop; `wait` and `result` run in the caller."""

    def __init__(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._coroutine = coroutine
        self._task: asyncio.Task[T] | None = None
        self._done = threading.Lock()
        self._done.acquire()

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._coroutine)
        self._task.add_done_callback(self._finish)

    def cancel(self) -> None:
        if self._task is None:
            self._coroutine.close()
        else:
            self._task.cancel()

    def wait(self) -> None:
        self._done.acquire()

    def result(self) -> T:
        """Return the coroutine's value or raise its error; Closed if the loop has ended it."""
        assert self._task is not None, "the task is done"
        try:
            return self._task.result()
        except asyncio.CancelledError:
            raise Closed(WAS_CLOSED) from None
        finally:
            self._task = None  # the traceback refers to this object

    def _finish(self, task: "asyncio.Task[T]") -> None:
        if not task.cancelled():
            task.exception()  # or asyncio logs it if the caller has left
        self._done.release()
