"""The event loop of an embedded node, which the application's threads can pause."""

import asyncio
import selectors
import threading
from collections.abc import Callable
from typing import Any

from dynamo.process.real_time import RealTimeLoop


class NodeLoop(RealTimeLoop):
    """Opens and closes the store on the loop, because executors refuse work at interpreter exit."""

    def __init__(self, turn: threading.Lock) -> None:
        """The calling thread holds `turn`, and the loop releases it while it waits for events."""
        super().__init__(_Selector(turn))

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> Any:  # type: ignore[override]
        if executor is not None:
            return super().run_in_executor(executor, func, *args)
        return self.create_task(_call_inline(func, args))


class _Selector(selectors.DefaultSelector):
    def __init__(self, turn: threading.Lock) -> None:
        super().__init__()
        self._turn = turn

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._turn.release()
        try:
            return super().select(timeout)
        finally:
            self._turn.acquire()


async def _call_inline(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    result = function(*arguments)
    await asyncio.sleep(0)  # A thread that was joined may have scheduled its last callback.
    return result
