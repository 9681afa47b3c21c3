"""A deterministic event loop that jumps to its next timer instead of waiting."""

import asyncio
import selectors
from collections.abc import Coroutine, Mapping
from typing import Any


class VirtualLoop(asyncio.SelectorEventLoop):
    """Starts at 0 s."""

    def __init__(self) -> None:
        self._now_s = 0.0
        super().__init__(_Selector(self))

    def time(self) -> float:
        return self._now_s

    def pass_by(self, seconds: float) -> None:
        """Advance the clock."""
        self._now_s += seconds


async def passing(seconds: float) -> None:
    """Sleep in virtual time."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop), "this sleep requires a VirtualLoop"
    elapsed: asyncio.Future[None] = loop.create_future()
    timer = loop.call_later(seconds, elapsed.set_result, None)
    try:
        await elapsed
    finally:
        timer.cancel()


class _Selector(selectors.BaseSelector):
    """Never reports I/O; advances the clock by the timeout instead."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self._keys: dict[Any, selectors.SelectorKey] = {}

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        key = selectors.SelectorKey(fileobj, fileobj, events, data)
        self._keys[fileobj] = key
        return key

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        return self._keys.pop(fileobj)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        assert timeout is not None, "deadlock: every task is waiting and no timer is set"
        self._loop.pass_by(timeout)
        return []

    def get_map(self) -> Mapping[Any, selectors.SelectorKey]:
        return self._keys


def run_virtually[Result](main: Coroutine[Any, Any, Result]) -> Result:
    """Like `asyncio.run`, in virtual time."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(main)
