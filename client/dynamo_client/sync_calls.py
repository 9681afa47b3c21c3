"""Waiting in one thread for what runs in the loop of another."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from queue import SimpleQueue
from typing import Any, Protocol, TypeVar

from dynamo_client.errors import Closed

T = TypeVar("T")


class Caller(Protocol):
    """Who has the loop: `dynamo_client.sync.Database`."""

    def wait(self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine there and wait for it."""

    def submit(self, make: Callable[[], Coroutine[Any, Any, T]]) -> "Future[T]":
        """Begin it there."""

    def check(self) -> asyncio.AbstractEventLoop:
        """The loop, if this thread of this process may use it. Raises Closed."""


def with_fn(
    database: Caller,
    fn: Callable[[Any], Any],
    begin: Callable[[Callable[[Any], Coroutine[Any, Any, Any]]], Coroutine[Any, Any, T]],
) -> T:
    """Run an update whose function is called in this thread."""
    questions: SimpleQueue[tuple[Any, asyncio.Future[Any]] | None] = SimpleQueue()

    async def ask(seen: Any) -> Any:
        answer = asyncio.get_running_loop().create_future()
        questions.put((seen, answer))
        return await answer

    done = database.submit(lambda: begin(ask))
    done.add_done_callback(lambda _: questions.put(None))
    try:
        while (question := questions.get()) is not None:
            seen, answer = question
            answer.get_loop().call_soon_threadsafe(_tell, answer, fn(seen))
    except BaseException:
        done.cancel()
        raise
    return result_of(done)


def result_of(future: "Future[T]") -> T:
    """The future's result; it is cancelled if waiting is interrupted."""
    try:
        return future.result()
    except CancelledError:
        raise Closed("the database was closed") from None
    except KeyboardInterrupt:
        future.cancel()
        raise


def _tell(answer: "asyncio.Future[Any]", value: Any) -> None:
    if not answer.done():
        answer.set_result(value)
