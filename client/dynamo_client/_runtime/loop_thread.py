"""One connection of the sync client: an asyncio database on a background thread."""

import asyncio
import os
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from typing import Any, TypeAlias, TypeVar

from dynamo_client._runtime.dispatcher import Dispatcher
from dynamo_client._runtime.event_loop import find_green_selector_module
from dynamo_client._runtime.shared_loop import SharedLoop, create_loop
from dynamo_client.database import Database
from dynamo_client.errors import Closed

T = TypeVar("T")

Owner: TypeAlias = tuple[int, int | None]
"""The callers that can share a connection: a process and, if threads are patched, an OS thread,
because greenlets cannot wait for those of another one. A plain tuple is built on every request."""


def current_owner() -> Owner:
    """Identify the calling process and, under gevent or eventlet, its OS thread."""
    return os.getpid(), threading.get_native_id() if find_green_selector_module() else None


class LoopThread:
    """Runs coroutines on one connection for any number of threads."""

    def __init__(self, database: Database, *, is_spare: bool = False) -> None:
        """A spare connection serves nested calls, and no later one continues its sessions."""
        self.database, self.is_spare = database, is_spare
        self.is_open = False
        """Whether connecting has succeeded."""
        self._owner = current_owner()
        self._dispatcher: Dispatcher | None = None
        self._thread = threading.Thread(target=self._run, name="dynamo-client", daemon=True)
        self._opened: Future[asyncio.AbstractEventLoop] = Future()
        self._closing: Future[None] = Future()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_closed = False
        """Requests read these two, not the futures: an interrupt can leave a future's lock held."""
        self._closing_lock = threading.RLock()
        """Orders submissions before the close request: a stopped loop would never run them."""

    def start(self) -> None:
        """Begin to connect; `wait_until_open` reports the result."""
        try:
            self._thread.start()
        except RuntimeError as error:
            self._opened.set_exception(Closed(f"cannot start the client's thread: {error}"))

    def wait_until_open(self) -> asyncio.AbstractEventLoop:
        """Return the loop once connected. Raises what `connect` raises."""
        return self._loop or self._opened.result()

    @property
    def has_failed(self) -> bool:
        """Whether the attempt to connect has ended in an error."""
        return self._opened.done() and self._opened.exception() is not None

    def close(self) -> None:
        """Close the connection, unless it is a parent process's or the interpreter is exiting."""
        if self._owner[0] != os.getpid() or sys.is_finalizing():
            return
        with self._closing_lock:
            self._is_closed = True
            if not self._closing.done():
                self._closing.set_result(None)
        if self._owner == current_owner() and self._thread.is_alive() and not self.is_nested():
            self._thread.join()

    def is_nested(self) -> bool:
        """Return whether the caller has interrupted its own request on this connection."""
        return self._dispatcher is not None and self._dispatcher.is_borrowed_by_caller()

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Like `wait` for a coroutine that needs no task, in the calling thread if possible."""
        dispatcher = self._dispatcher
        if dispatcher is not None and not dispatcher.is_held_by_caller():
            result: T = dispatcher.run(coroutine)
            return result
        try:
            self.check()
        except Closed:
            coroutine.close()
            raise
        return self.wait(lambda: coroutine)

    def wait(self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine on the loop; an interrupt in the caller cancels it."""
        return wait_for_result(self.submit(make))

    def submit(self, make: Callable[[], Coroutine[Any, Any, T]]) -> "Future[T]":
        """Start a coroutine on the loop. Raises Closed."""
        loop = self.check()
        coroutine = make()
        with self._closing_lock:
            if not self._is_closed:
                return asyncio.run_coroutine_threadsafe(coroutine, loop)
        coroutine.close()
        raise Closed("the database was closed; connect again")

    def check(self) -> asyncio.AbstractEventLoop:
        """Return the loop if the caller can wait for it. Raises Closed."""
        require_live_interpreter()
        if self._owner != current_owner():
            raise Closed(
                "this iterator or consumer was created before a fork or under another greenlet "
                "hub; create a new one here"
            )
        if self._is_closed:
            raise Closed("the database was closed; connect again")
        if threading.get_ident() == self._thread.ident:
            raise Closed(
                "the synchronous client was called from its own loop's thread; "
                "call it from another thread"
            )
        if self.is_nested():
            raise Closed(
                "this iterator or consumer was used from inside another request; "
                "use it after that request returns"
            )
        if self._dispatcher is not None:
            self._dispatcher.note_caller()
        return self.wait_until_open()

    def _run(self) -> None:
        try:
            with asyncio.Runner(loop_factory=create_loop) as runner:
                runner.get_loop()  # under a greenlet, this hides the application's own loop
                runner.run(self._serve())
        except BaseException as error:
            if self._opened.done():
                raise
            self._opened.set_exception(error)

    async def _serve(self) -> None:
        async with self.database:
            loop = asyncio.get_running_loop()
            if isinstance(loop, SharedLoop):
                loop.dispatcher.allow_borrowing(self.database._require_router())
                self._dispatcher = loop.dispatcher
            self._loop, self.is_open = loop, True
            self._opened.set_result(loop)
            await asyncio.wrap_future(self._closing)


def require_live_interpreter() -> None:
    """Raise Closed once Python has stopped its daemon threads, because a call would hang."""
    if sys.is_finalizing():
        raise Closed("the interpreter is exiting; make the call earlier, for example with atexit")


def wait_for_result(future: "Future[T]") -> T:
    """The future's result; it is cancelled if waiting is interrupted."""
    try:
        return future.result()
    except CancelledError:
        raise Closed("the database was closed; connect again") from None
    except BaseException:  # includes KeyboardInterrupt and green-thread timeouts
        future.cancel()
        raise
