"""The clock, timers and futures that request state machines need.

An asyncio event loop satisfies `Scheduler` directly, so the asyncio client pays for no adapter.
"""

from collections.abc import Callable, Generator
from typing import Any, Protocol


class Future(Protocol):
    """The result of a call."""

    def done(self) -> bool: ...

    def result(self) -> Any: ...

    def set_result(self, result: Any, /) -> None: ...

    def __await__(self) -> Generator[Any, None, Any]: ...


class Timer(Protocol):
    def cancel(self) -> None: ...


class Scheduler(Protocol):
    """Runs callbacks one at a time, and never from within the call that schedules them."""

    def time(self) -> float:
        """Return the monotonic time in seconds."""

    def create_future(self) -> Future: ...

    def call_soon(self, callback: Callable[[], object], /) -> object: ...

    def call_at(self, when_s: float, callback: Callable[[], object], /) -> Timer: ...
