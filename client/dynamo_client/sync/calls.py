"""Run a blocking update, whose function is called in the caller's thread between its requests."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from functools import partial
from types import coroutine
from typing import Any, cast

from dynamo.operations.key_locks import HELD_LOCKS, RELEASES
from dynamo_client._requests.callbacks import require_blocking
from dynamo_client._runtime.loop_thread import LoopThread


class _Pause:
    """Awaiting this suspends an update until the calling thread has computed the new value."""

    def __init__(self, current: Any) -> None:
        self.current, self.held_locks = current, HELD_LOCKS.get()

    def __await__(self) -> Generator[Any, Any, Any]:
        return (yield self)


def run_update_in_steps[T](
    connection: LoopThread,
    fn: Callable[[Any], Any],
    begin: Callable[[Callable[[Any], Awaitable[Any]]], Coroutine[Any, Any, T]],
) -> T:
    """Run an update whose function is called in this thread. No timeout may span a call: each
    stretch between two calls of `fn` is one request, which can run in this thread too."""
    fn, held_before = require_blocking("fn", fn), HELD_LOCKS.get()
    releases: list[Callable[[], None]] = []
    update, value = begin(_Pause), None
    try:
        while type(result := connection.run(_resume(update, value, releases))) is _Pause:
            HELD_LOCKS.set(result.held_locks)
            value = fn(result.current)
            connection.check()  # `fn` may have forked or closed the database
    except BaseException:
        if not connection.schedule(partial(_abort, update, releases)):
            _abort(update, [])
        raise
    finally:
        HELD_LOCKS.set(held_before)
    return cast(T, result)


def _abort(update: Coroutine[Any, Any, Any], releases: list[Callable[[], None]]) -> None:
    """End an update wherever it is. An interrupt may have cut its own cleanup short."""
    with suppress(asyncio.CancelledError, RuntimeError, ValueError):  # it has ended, or is ending
        update.throw(asyncio.CancelledError())
    for release in releases:
        release()


async def _resume(
    update: Coroutine[Any, Any, Any], value: Any, releases: list[Callable[[], None]]
) -> Any:
    RELEASES.set(releases)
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
