"""An asyncio task for which another thread waits.

A signal handler can raise anywhere in that thread. `concurrent.futures.Future` would then be left
with its lock held, and the loop would block on it for ever. Here the loop only releases a lock.
"""

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any, Generic, TypeVar, cast

from dynamo_client.errors import Closed

T = TypeVar("T")

WAS_CLOSED = "the database was closed; connect again"


class BlockingTask(Generic[T]):
    """`start` and `cancel` run on the loop; `wait` and `result` run in the caller."""

    def __init__(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._coroutine = coroutine
        self._task: asyncio.Task[T] | None = None
        self._value: Any = None
        self._error: BaseException | None = None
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
        if self._error is None:
            return cast(T, self._value)
        try:
            raise self._error
        finally:
            self._error = None  # the traceback refers to this object

    def _finish(self, task: "asyncio.Task[T]") -> None:
        self._task = None  # freed in the caller, it would run a finalizer that discards Ctrl-C
        self._error = Closed(WAS_CLOSED) if task.cancelled() else task.exception()
        if self._error is None:
            self._value = task.result()
        self._done.release()
