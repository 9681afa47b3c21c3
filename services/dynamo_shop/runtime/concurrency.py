"""The same for many things, some at a time: what goes together shares packets and syncs."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

Thing = TypeVar("Thing")


async def for_each(
    things: Sequence[Thing], act: Callable[[Thing], Awaitable[object]], at_once: int
) -> None:
    """Begun in their order. After a failure no more is begun; it is raised when those underway have
    ended, so that nothing goes on behind the back of who cleans up."""
    waiting = iter(things)
    failures: list[Exception] = []

    async def work() -> None:
        try:
            for thing in waiting:
                if not failures:
                    await act(thing)
        except Exception as error:
            failures.append(error)

    workers = min(at_once, len(things))
    await (asyncio.gather(*(work() for _ in range(workers))) if workers > 1 else work())
    if failures:
        raise failures[0]
