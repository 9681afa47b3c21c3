"""Concurrency helpers. The first error cancels the other tasks and is re-raised."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from typing import Any


async def for_each[T](
    items: Iterable[T], do: Callable[[T], Awaitable[object]], *, in_flight: int
) -> None:
    """Start `do` for each item in order, at most `in_flight` at a time."""
    todo = iter(items)

    async def worker() -> None:
        for item in todo:
            await do(item)

    async with _group() as group:
        for _ in range(in_flight):
            group.create_task(worker())


async def run_both[T, U](one: Coroutine[Any, Any, T], other: Coroutine[Any, Any, U]) -> tuple[T, U]:
    async with _group() as group:
        tasks = group.create_task(one), group.create_task(other)
    return tasks[0].result(), tasks[1].result()


@asynccontextmanager
async def _group() -> AsyncIterator[asyncio.TaskGroup]:
    try:
        async with asyncio.TaskGroup() as group:
            yield group
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None


def find_first_error(error: BaseException) -> BaseException:
    """Return the first error that is not a group of others."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def raise_first_error(results: Iterable[object]) -> None:
    """Raise the first error among a batch's results."""
    for result in results:
        if isinstance(result, Exception):
            raise result
