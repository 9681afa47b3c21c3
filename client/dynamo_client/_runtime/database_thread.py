"""The thread that keeps an asyncio database open for the sync client.

It never refers to the objects that the application holds, so that they can be garbage-collected.
"""

import asyncio
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress

from dynamo_client._runtime.dispatcher import Dispatcher
from dynamo_client._runtime.shared_loop import SharedLoop, create_loop
from dynamo_client.database import Database
from dynamo_client.errors import Closed

_INHERITED: set[DatabaseThread] = set()
"""A parent process's connections. Their finalizers would touch the parent's event loop."""


class DatabaseThread:
    """It shares only plain locks with its callers, which an interrupt cannot leave held."""

    def __init__(self, database: Database) -> None:
        self._database, self._pid = database, os.getpid()
        self.thread = threading.Thread(target=self._run, name="dynamo-client", daemon=True)
        self.loop: asyncio.AbstractEventLoop | None = None
        """Set once connecting has succeeded."""
        self.dispatcher: Dispatcher | None = None
        self.failure: BaseException | None = None
        """Why connecting has failed."""
        self.is_closed = False
        self.closing_lock = threading.RLock()
        """Orders submissions before the close request: a stopped loop would never run them."""
        self._closing = asyncio.Event()
        self._opening = threading.Lock()
        self._opening.acquire()
        self._unsettled = [self._opening]

    def start(self) -> None:
        """Begin to connect; `wait_until_open` reports the result."""
        try:
            self.thread.start()
        except RuntimeError as error:
            self.fail(Closed(f"cannot start the client's thread: {error}"))

    def fail(self, error: BaseException) -> None:
        """End the attempt to connect, whether or not the thread has started."""
        self.failure = error
        self.stop()
        self._settle()

    def wait_until_open(self) -> asyncio.AbstractEventLoop:
        """Return the loop once connected. Raises what `connect` raises."""
        if self.loop is None and self.failure is None:
            with self._opening:
                pass
        if self.failure is not None:
            raise self.failure
        assert self.loop is not None, "connecting has ended"
        return self.loop

    def schedule(self, callback: Callable[[], object]) -> bool:
        """Call a function on the loop. Return False if that is closed, or a parent process's."""
        if self._pid != os.getpid():
            return False
        with self.closing_lock:
            if self.is_closed or self.loop is None:
                return False
            self.loop.call_soon_threadsafe(callback)
        return True

    def stop(self) -> None:
        """Begin to close. Any thread may call it, also from a finalizer."""
        if self._pid != os.getpid():
            _INHERITED.add(self)
        elif not sys.is_finalizing():
            with self.closing_lock, suppress(RuntimeError):  # the loop is closed
                self.is_closed = True
                if self.loop is not None:
                    self.loop.call_soon_threadsafe(self._closing.set)

    def _settle(self) -> None:
        with suppress(IndexError):
            self._unsettled.pop().release()

    def _run(self) -> None:
        try:
            with asyncio.Runner(loop_factory=create_loop) as runner:
                runner.get_loop()  # under a greenlet, this hides the application's own loop
                runner.run(self._serve())
        except BaseException as error:
            if self.loop is not None:
                raise
            self.fail(error)
        finally:
            self.is_closed = True

    async def _serve(self) -> None:
        async with self._database:
            loop = asyncio.get_running_loop()
            if isinstance(loop, SharedLoop):
                calls = self._database._require_router().calls
                loop.dispatcher.allow_borrowing(calls, self._database._reset_requests)
                self.dispatcher = loop.dispatcher
            self.loop = loop
            self._settle()
            if not self.is_closed:
                await self._closing.wait()
