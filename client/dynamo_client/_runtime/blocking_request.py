"""A coroutine for which a caller of the sync client waits.

A signal handler can raise anywhere in that caller. `concurrent.futures.Future` would then be left
with its lock held, and the loop would block on it for ever. Here the loop only releases a lock.
"""

import asyncio
import threading
from collections.abc import Coroutine
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Final

from dynamo.errors import DynamoError
from dynamo.toolkit.process.platforms import wait_interruptibly
from dynamo_client.errors import Closed

WAS_CLOSED: Final = "the database was closed; connect again"

swap_task: Final[Any] = vars(asyncio.tasks)["_swap_current_task"]
"""A thread has one current task, which may be the application's."""


class BlockingRequest:
    """`wait` and `result` run in the caller, and the rest in any thread that holds the event loop.

    While it is stepped it is the current task, with the methods that `asyncio.timeout` and
    `asyncio.TaskGroup` use.
    """

    is_done = False
    _is_waiting = False
    _wakeup: Any = None
    _awaited: Any = None
    _value: Any = None
    _error: BaseException | None = None
    _cancellations = 0
    _must_cancel = False

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self._coroutine, self._context = coroutine, copy_context()

    def can_advance(self) -> bool:
        return self._awaited is None or bool(self._awaited.done())

    def advance(self, loop: Any) -> None:
        """Run to the next `await`. A DynamoError is a result, and any other error propagates."""
        outer_task = asyncio.current_task(loop)
        try:
            swap_task(loop, self)
            if self._must_cancel:
                self._must_cancel = False
                self._awaited = self._context.run(self._coroutine.throw, asyncio.CancelledError())
            else:
                self._awaited = self._context.run(self._coroutine.send, None)
            if self._awaited is not None:
                self._awaited._asyncio_future_blocking = False  # how a task acknowledges a future
        except StopIteration as returned:
            self._value, self.is_done = returned.value, True
        except DynamoError as error:
            self._error, self.is_done = error, True
        finally:
            swap_task(loop, outer_task)

    def start_task(self) -> None:
        """Run the coroutine as a task instead of stepping it."""
        self._awaited = asyncio.create_task(self._coroutine)
        self._awaited.add_done_callback(self._finish_task)

    def _finish_task(self, task: Any) -> None:
        self._error = Closed(WAS_CLOSED) if task.cancelled() else task.exception()
        if self._error is None:
            self._value = task.result()
        self.wake()

    def fail(self, error: BaseException) -> None:
        """End the request with an error, and cancel the coroutine if it is still running."""
        self._error = Closed(WAS_CLOSED) if isinstance(error, asyncio.CancelledError) else error
        self.is_done = True
        with suppress(asyncio.CancelledError, DynamoError, RuntimeError, StopIteration):
            self._coroutine.throw(asyncio.CancelledError())

    def cancel(self) -> None:
        self._cancellations += 1
        self._must_cancel = self._awaited is None or not self._awaited.cancel()

    def cancelling(self) -> int:
        return self._cancellations

    def uncancel(self) -> int:
        self._cancellations -= 1
        return self._cancellations

    def done(self) -> bool:
        return self.is_done

    def prepare_wait(self) -> None:
        """Call this before another thread can `wake` the request."""
        self._wakeup = threading.Lock()  # looked up now, because gevent may have patched it
        self._is_waiting = self._wakeup.acquire()

    def wait(self) -> None:
        """Block until `wake`."""
        wait_interruptibly(self._wakeup.acquire)

    def wake(self) -> None:
        """End `wait`. A second call has no effect."""
        if self._is_waiting:
            # Freed in the caller, an awaited task would run a finalizer that discards Ctrl-C.
            self._is_waiting, self._awaited = False, None
            self._wakeup.release()

    def result(self) -> Any:
        """Return the coroutine's value or raise its error."""
        if self._error is None:
            return self._value
        try:
            raise self._error
        finally:
            self._error = None  # the traceback refers to this object
