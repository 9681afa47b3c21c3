"""An event loop with real sockets whose clock ignores the machine's load.

The clock advances while the loop waits, by at most the timeout, and by at most `ITERATION_S` for
each iteration. Loopback data is readable as soon as it is sent, so with both ends on this loop a
message precedes a timer however long the process is descheduled. The clock never runs faster than
real time. A wait counts in slices, so a pause of the whole process costs at most `SLICE_S` even if
another thread is doing the work. A slow thread or process still races with timers, and gRPC
deadlines and `time.monotonic()` stay real.
"""

import asyncio
import selectors
import time

ITERATION_S = 0.000_05
"""Lets timers fire while a task polls with `sleep(0)`."""
SLICE_S = 0.01


class SteadyLoop(asyncio.SelectorEventLoop):
    """Starts at `time.monotonic()` and falls behind it."""

    def __init__(self) -> None:
        self._clock = _TimingSelector()
        super().__init__(self._clock)

    def time(self) -> float:
        return self._clock.now_s


def wall_time_s() -> float:
    """Return the Unix time that corresponds to the running loop's clock."""
    if isinstance(loop := asyncio.get_running_loop(), SteadyLoop):
        return loop.time() + loop._clock.wall_offset_s
    return time.time()


class _TimingSelector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self.now_s = self._real_s = time.monotonic()
        self.wall_offset_s = time.time() - self.now_s

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready, waited_s = super().select(0), 0.0
        if not ready and timeout != 0:
            timeout = SLICE_S if timeout is None else min(timeout, SLICE_S)
            started_s = time.monotonic()
            ready = super().select(timeout)
            waited_s = min(time.monotonic() - started_s, timeout)
        previous_s, self._real_s = self._real_s, time.monotonic()
        self.now_s += min(waited_s + ITERATION_S, self._real_s - previous_s)
        return ready
