"""The event loop of an embedded node, which the application's threads can observe and pause."""

import asyncio
import selectors
import threading
from collections.abc import Callable
from typing import Any

from dynamo.process.real_time import RealTimeLoop


class Turns:
    """A turn is all that the node's thread does between two waits for events."""

    def __init__(self) -> None:
        self.count = 1
        """Odd during a turn, and even between turns."""
        self.lock = threading.Lock()
        """Held during a turn. Another thread that takes it pauses the node."""


class NodeLoop(RealTimeLoop):
    """Opens and closes the store on the loop, because executors refuse work at interpreter exit."""

    def __init__(self, turns: Turns) -> None:
        """The calling thread holds `turns.lock`."""
        super().__init__(_Selector(turns))

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> Any:  # type: ignore[override]
        if executor is not None:
            return super().run_in_executor(executor, func, *args)
        return self.create_task(_call_inline(func, args))


class _Selector(selectors.DefaultSelector):
    def __init__(self, turns: Turns) -> None:
        super().__init__()
        self._turns = turns

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        turns = self._turns
        turns.count += 1
        turns.lock.release()
        try:
            return super().select(timeout)
        finally:
            turns.lock.acquire()
            turns.count += 1


async def _call_inline(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    result = function(*arguments)
    await asyncio.sleep(0)  # A thread that was joined may have scheduled its last callback.
    return result
