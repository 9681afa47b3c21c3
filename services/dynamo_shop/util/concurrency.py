"""Batches and bounded concurrency. Concurrent store requests share packets and disk syncs."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence, Sized
from typing import Any


def split_batches[T](items: Sequence[T], size: int) -> list[Sequence[T]]:
    """Return consecutive slices of at most `size` items; none for no items."""
    return [items[start : start + size] for start in range(0, len(items), size)]


async def for_each[T](
    items: Iterable[T], action: Callable[[T], Awaitable[object]], concurrency: int
) -> None:
    """Run `action` on each item, starting them in order.

    After a failure no more start. The first error is raised once the running ones have finished, so
    none races with the caller's cleanup.
    """
    waiting = iter(items)
    failures: list[Exception] = []

    async def work() -> None:
        try:
            for item in waiting:
                if failures:
                    return
                await action(item)
        except Exception as error:
            failures.append(error)

    workers = min(concurrency, len(items)) if isinstance(items, Sized) else concurrency
    await (asyncio.gather(*(work() for _ in range(workers))) if workers > 1 else work())
    if failures:
        raise failures[0]


async def await_both[T, U](first: Awaitable[T], second: Awaitable[U]) -> tuple[T, U]:
    """Run two operations at once. Both finish before an error is raised; the first's wins."""
    one, other = asyncio.ensure_future(first), asyncio.ensure_future(second)
    await asyncio.gather(one, other, return_exceptions=True)
    return one.result(), other.result()


async def run_together(*loops: Coroutine[Any, Any, object]) -> None:
    """Run background loops until cancelled. If one fails, the others are cancelled."""
    async with asyncio.TaskGroup() as tasks:
        for each in loops:
            tasks.create_task(each)
