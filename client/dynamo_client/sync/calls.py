"""Block the calling thread on coroutines that run on the background event loop."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from queue import Queue
from typing import Any, Protocol, TypeVar

from dynamo_client._requests.key_locks import HELD_LOCKS, KeyLock
from dynamo_client._runtime.loop_thread import wait_for_result

T = TypeVar("T")


class Caller(Protocol):
    """Runs coroutines on a background event loop."""

    def wait(self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine and return its result."""

    def submit(self, make: Callable[[], Coroutine[Any, Any, T]]) -> "Future[T]":
        """Start a coroutine."""


def run_update(
    database: Caller,
    fn: Callable[[Any], Any],
    begin: Callable[[Callable[[Any], Coroutine[Any, Any, Any]]], Coroutine[Any, Any, T]],
) -> T:
    """Run an update whose function is called in this thread."""
    # Not a SimpleQueue: imported before monkey-patching, that would block every greenlet.
    callbacks: Queue[tuple[Any, asyncio.Future[Any], tuple[KeyLock, ...]] | None] = Queue()
    held_before = HELD_LOCKS.get()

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
