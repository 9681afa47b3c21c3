"""One connection of the sync client: an asyncio database on a background thread."""

import asyncio
import os
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeAlias, cast

from dynamo_client._runtime.blocking_request import WAS_CLOSED, BlockingRequest
from dynamo_client._runtime.database_thread import DatabaseThread
from dynamo_client._runtime.event_loop import GREEN_MODULES, find_green_selector_module
from dynamo_client.database import Database
from dynamo_client.errors import Closed

Owner: TypeAlias = tuple[int, int | None]
"""The callers that can share a connection: a process and, if threads are patched, an OS thread,
because greenlets cannot wait for those of another one. A plain tuple is built on every request."""


def current_owner() -> Owner:
    """Identify the calling process and, under gevent or eventlet, its OS thread."""
    return os.getpid(), threading.get_native_id() if find_green_selector_module() else None


class LoopThread:
    """Runs coroutines on one connection for any number of threads. It closes when collected."""

    def __init__(self, database: Database, *, is_spare: bool = False) -> None:
        """A spare connection serves nested calls, and no later one continues its sessions."""
        self.database, self.is_spare = database, is_spare
        self._owner, self.background = current_owner(), DatabaseThread(database)
        self.schedule = self.background.schedule
        weakref.finalize(self, self.background.stop).atexit = False

    def close(self) -> None:
        """Close the connection, unless it is a parent process's or the interpreter is exiting."""
        self.background.stop()
        thread = self.background.thread
        may_wait = self._owner == current_owner() and not sys.is_finalizing()
        if may_wait and thread.is_alive() and not self.is_nested():
            thread.join()

    def is_nested(self) -> bool:
        """Return whether the caller has interrupted its own request on this connection."""
        dispatcher = self.background.dispatcher
        return dispatcher is not None and dispatcher.is_borrowed_by_caller()

    def bind_readiness(self) -> Callable[[], bool]:
        """Return a function that says whether the caller can still use this open connection."""
        background, dispatcher, pid = self.background, self.background.dispatcher, self._owner[0]
        if dispatcher is None or self.is_spare:
            return lambda: False
        modules = sys.modules.keys()
        return lambda: (
            not (
                background.is_closed
                or dispatcher.is_held_by_caller()
                or pid != os.getpid()
                or sys.is_finalizing()
                or not (modules.isdisjoint(GREEN_MODULES) or find_green_selector_module() is None)
            )
        )

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a request, in the calling thread if the connection is idle. Ctrl-C cancels it."""
        dispatcher = self.background.dispatcher
        if dispatcher is not None and not dispatcher.is_held_by_caller():
            result: T = dispatcher.run(coroutine)
            return result
        try:
            self.check()
        except Closed:
            coroutine.close()
            raise
        return self.wait(lambda: coroutine)

    def call[T](self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Like `run`, on a connection that the caller may no longer be able to use."""
        self.check()
        return self.run(make())

    def wait[T](self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine as a task, which leaves the connection idle while it sleeps."""
        self.check()
        request = BlockingRequest(make())
        request.prepare_wait()
        try:
            if self.schedule(request.start_task):
                request.wait()
            else:
                request.fail(Closed(WAS_CLOSED))
        except BaseException:  # includes KeyboardInterrupt and green-thread timeouts
            self.schedule(request.cancel)
            raise
        return cast(T, request.result())

    def submit[T](self, make: Callable[[], Coroutine[Any, Any, T]]) -> Future[T]:
        """Start a coroutine on the loop. Raises Closed. It is not safe from interrupts."""
        loop = self.check()
        coroutine = make()
        with self.background.closing_lock:
            if not self.background.is_closed:
                future = asyncio.run_coroutine_threadsafe(coroutine, loop)
                future.add_done_callback(lambda _: self)  # keeps the connection open
                return future
        coroutine.close()
        raise Closed(WAS_CLOSED)

    def check(self) -> asyncio.AbstractEventLoop:
        """Return the loop if the caller can wait for it. Raises Closed."""
        require_live_interpreter()
        if self._owner != current_owner():
            raise Closed(
                "this iterator or consumer was created before a fork or under another greenlet "
                "hub; create a new one here"
            )
        if self.background.is_closed:
            raise Closed(WAS_CLOSED)
        if threading.get_ident() == self.background.thread.ident:
            raise Closed(
                "the synchronous client was called from its own loop's thread; "
                "call it from another thread"
            )
        if self.is_nested():
            raise Closed(
                "this iterator or consumer was used from inside another request; "
                "use it after that request returns"
            )
        if (dispatcher := self.background.dispatcher) is not None:
            dispatcher.note_caller()
        return self.background.wait_until_open()


def require_live_interpreter() -> None:
    """Raise Closed once Python has stopped its daemon threads, because a call would hang."""
    if sys.is_finalizing():
        raise Closed("the interpreter is exiting; make the call earlier, for example with atexit")
