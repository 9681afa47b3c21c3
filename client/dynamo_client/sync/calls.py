"""Waiting in one thread for what runs in the loop of another."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from queue import Queue
from typing import Any, Protocol, TypeVar

from dynamo_client._requests.key_locks import HELD_TURNS, KeyLock
from dynamo_client.errors import Closed

T = TypeVar("T")


class Caller(Protocol):
    """Runs coroutines on a background event loop."""

    def wait(self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine there and wait for it."""

    def submit(self, make: Callable[[], Coroutine[Any, Any, T]]) -> "Future[T]":
        """Begin it there."""


def with_fn(
    database: Caller,
    fn: Callable[[Any], Any],
    begin: Callable[[Callable[[Any], Coroutine[Any, Any, Any]]], Coroutine[Any, Any, T]],
) -> T:
    """Run an update whose function is called in this thread."""
    # Not a SimpleQueue: imported before monkey-patching, that would block every greenlet.
    questions: Queue[tuple[Any, asyncio.Future[Any], tuple[KeyLock, ...]] | None] = Queue()
    held_before = HELD_TURNS.get()

    async def ask(seen: Any) -> Any:
        answer = asyncio.get_running_loop().create_future()
        questions.put((seen, answer, HELD_TURNS.get()))
        return await answer

    done = database.submit(lambda: begin(ask))
    done.add_done_callback(lambda _: questions.put(None))
    try:
        while (question := questions.get()) is not None:
            seen, answer, held = question
            HELD_TURNS.set(held)
            value = fn(seen)
            with suppress(RuntimeError):  # the loop has closed, which `done` reports
                answer.get_loop().call_soon_threadsafe(_tell, answer, value)
    except BaseException:
        done.cancel()
        raise
    finally:
        HELD_TURNS.set(held_before)
    return result_of(done)


def result_of(future: "Future[T]") -> T:
    """The future's result; it is cancelled if waiting is interrupted."""
    try:
        return future.result()
    except CancelledError:
        raise Closed("the database was closed") from None
    except BaseException:  # includes KeyboardInterrupt and green-thread timeouts
        future.cancel()
        raise


def _tell(answer: "asyncio.Future[Any]", value: Any) -> None:
    if not answer.done():
        answer.set_result(value)
