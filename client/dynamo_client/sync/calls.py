"""Block the calling thread on coroutines that run on the background event loop."""

import asyncio
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import suppress
from types import coroutine
from typing import Any, Generic, Protocol, TypeVar, cast

from dynamo.operations.key_locks import HELD_LOCKS, KeyLock
from dynamo_client._requests.callbacks import require_blocking
from dynamo_client._runtime.loop_thread import LoopThread, wait_for_result

T = TypeVar("T")


class Caller(Protocol):
    """Runs coroutines on a background event loop."""

    def wait(self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine and return its result."""

    def submit(self, make: Callable[[], Coroutine[Any, Any, T]]) -> "Future[T]":
        """Start a coroutine."""


class _Pause:
    """Awaiting this suspends an update until the calling thread has computed the new value."""

    def __init__(self, current: Any) -> None:
        self.current = current

    def __await__(self) -> Generator[Any, Any, Any]:
        return (yield self)


def run_update_in_steps(
    connection: LoopThread,
    fn: Callable[[Any], Any],
    begin: Callable[[Callable[[Any], Awaitable[Any]]], Coroutine[Any, Any, T]],
) -> T:
    """Like `run_update` for an update that needs no task: each stretch between two calls of `fn`
    is one request, which can run in this thread."""
    fn = require_blocking("fn", fn)
    update, value = begin(_Pause), None
    while type(result := connection.run(_resume(update, value))) is _Pause:
        try:
            value = fn(result.current)
            connection.check()  # `fn` may have forked or closed the database
        except BaseException:
            update.close()
            raise
    return cast(T, result)


async def _resume(update: Coroutine[Any, Any, Any], value: Any) -> Any:
    return await _forward_until_pause(update, value)


@coroutine
def _forward_until_pause(update: Coroutine[Any, Any, Any], value: Any) -> Generator[Any, Any, Any]:
    try:
        awaited = update.send(value)
        while type(awaited) is not _Pause:
            try:
                yield awaited
            except asyncio.CancelledError as cancellation:
                awaited = update.throw(cancellation)
            else:
                awaited = update.send(None)
    except StopIteration as returned:
        return returned.value
    return awaited


class _Mailbox(Generic[T]):
    """A queue whose `put` never switches greenlets, so the event loop may call it.

    Under gevent, `queue.Queue.put` yields when it probes its plain lock, and another client's loop
    would then become the running one. `SimpleQueue.get` would block every greenlet.
    """

    def __init__(self) -> None:
        self._items: deque[T] = deque()
        self._changed = threading.Condition(threading.RLock())

    def put(self, item: T) -> None:
        with self._changed:
            self._items.append(item)
            self._changed.notify()

    def get(self) -> T:
        with self._changed:
            self._changed.wait_for(lambda: self._items)
            return self._items.popleft()


def run_update(
    database: Caller,
    fn: Callable[[Any], Any],
    begin: Callable[[Callable[[Any], Coroutine[Any, Any, Any]]], Coroutine[Any, Any, T]],
) -> T:
    """Run an update whose function is called in this thread."""
    callbacks: _Mailbox[tuple[Any, asyncio.Future[Any], tuple[KeyLock, ...]] | None] = _Mailbox()
    fn, held_before = require_blocking("fn", fn), HELD_LOCKS.get()

    async def call_in_caller(current: Any) -> Any:
        result = asyncio.get_running_loop().create_future()
        callbacks.put((current, result, HELD_LOCKS.get()))
        return await result

    done = database.submit(lambda: begin(call_in_caller))
    done.add_done_callback(lambda _: callbacks.put(None))
    try:
        while (callback := callbacks.get()) is not None:
            current, result, held = callback
            HELD_LOCKS.set(held)
            value = fn(current)
            with suppress(RuntimeError):  # the loop has closed, which `done` reports
                result.get_loop().call_soon_threadsafe(_resolve, result, value)
    except BaseException:
        done.cancel()
        raise
    finally:
        HELD_LOCKS.set(held_before)
    return wait_for_result(done)


def _resolve(result: "asyncio.Future[Any]", value: Any) -> None:
    if not result.done():
        result.set_result(value)
