"""Shutdown signals for servers and supervisors."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from signal import SIGHUP, SIGINT, SIGTERM

DUPLICATE_WINDOW_S = 0.3
"""Wrappers such as `timeout` forward a second copy of a Ctrl-C. Raising it ignores a quick second
Ctrl-C; lowering it lets a single one kill."""


@dataclass
class StopSignalHandler:
    """Calls `stop` for each signal, except duplicates of the first. `on_first` runs before it."""

    stop: Callable[[], None]
    on_first: Callable[[], None]
    clock_s: Callable[[], float] = time.monotonic
    _first_s: float | None = None

    def install(self) -> None:
        """Handle SIGINT, SIGTERM and SIGHUP on the running loop."""
        for number in (SIGINT, SIGTERM, SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, self)

    def __call__(self) -> None:
        if self._first_s is None:
            self._first_s = self.clock_s()
            self.on_first()
        elif self.clock_s() < self._first_s + DUPLICATE_WINDOW_S:
            return
        self.stop()


def stop_signal() -> asyncio.Future[None]:
    """Return a future that completes on the first SIGTERM or SIGINT."""
    loop = asyncio.get_running_loop()
    stop: asyncio.Future[None] = loop.create_future()

    def on_signal() -> None:
        if not stop.done():
            stop.set_result(None)

    for number in (SIGTERM, SIGINT):
        loop.add_signal_handler(number, on_signal)
    return stop
