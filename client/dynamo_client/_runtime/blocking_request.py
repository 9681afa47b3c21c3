"""One request of the sync client: a coroutine that is stepped without an asyncio task."""

import asyncio
from _thread import allocate_lock
from collections.abc import Coroutine
from contextlib import suppress
from contextvars import Context
from typing import Any

from dynamo.errors import DynamoError


class BlockingRequest:
    """Any thread may step the coroutine, but only while it holds the event loop.

    The coroutine must not need a current task, which rules out `asyncio.timeout`.
    """

    __slots__ = (
        "_awaited",
        "_context",
        "_coroutine",
        "_error",
        "_is_waiting",
        "_value",
        "_wakeup",
        "is_done",
    )

    def __init__(
        self, coroutine: Coroutine[Any, Any, Any], context: Context, awaited: Any = None
    ) -> None:
        """`awaited` is the future that the coroutine has yielded, if it has begun."""
        self._coroutine, self._context = coroutine, context
        self._awaited: asyncio.Future[Any] | None = awaited
        if awaited is not None:
            awaited._asyncio_future_blocking = False
        self._value: Any = None
        self._error: BaseException | None = None
        self._wakeup = allocate_lock()
        self._wakeup.acquire()
        self.is_done, self._is_waiting = False, True

    def advance(self) -> bool:
        """Run to the next `await` if possible, and return whether the request is done.

        A DynamoError is a result. Any other error propagates.
        """
        if self._awaited is None or self._awaited.done():
            try:
                awaited = self._context.run(self._coroutine.send, None)
                awaited._asyncio_future_blocking = False  # how a task acknowledges a future
                self._awaited = awaited
            except StopIteration as returned:
                self._value, self.is_done = returned.value, True
            except DynamoError as error:
                self._error, self.is_done = error, True
        return self.is_done

    def fail(self, error: BaseException) -> None:
        """End the request with an error, and cancel the coroutine if it is still running."""
        self._error, self.is_done = error, True
        with suppress(asyncio.CancelledError, RuntimeError, StopIteration):
            self._coroutine.throw(asyncio.CancelledError())

    def cancel(self) -> None:
        """Stop a request whose caller has left."""
        self.fail(asyncio.CancelledError())

    def wait(self) -> None:
        """Block until `wake`."""
        self._wakeup.acquire()

    def wake(self) -> None:
        """End `wait`. A second call has no effect."""
        if self._is_waiting:
            self._is_waiting = False
            self._wakeup.release()

    def result(self) -> Any:
        """Return the coroutine's value or raise its error."""
        if self._error is None:
            return self._value
        try:
            raise self._error
        finally:
            self._error = None  # the traceback refers to this object
