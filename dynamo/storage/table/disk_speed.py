"""Finds out whether the disk is so fast that waiting for it is cheaper than prefetching."""

import time
from collections.abc import Callable
from typing import Final

PROBE_S: Final = 0.0005
"""A cold get that ends within this time is quick. Raising it: more disks count as fast, and each
probe holds the event loop for longer."""
PROBE_INTERVAL_MS: Final = 50.0
QUICK_POINTS, FAST_POINTS = 3, 9
"""A slow probe loses one point, so a quarter must be quick. A busy processor spoils the others."""
FAST_MS: Final = 10_000.0
"""How long a verdict holds. Lowering it: a disk that has slowed down is noticed sooner."""


class DiskSpeed:
    """Times some cold gets by polling them. A disk is slow until it has proved to be fast."""

    def __init__(self, clock_s: Callable[[], float] = time.perf_counter) -> None:
        self._clock_s, self._points = clock_s, 0
        self._probe_ms = self._fast_until_ms = 0.0

    def is_fast(self, now_ms: float) -> bool:
        return now_ms < self._fast_until_ms

    def probe(self, poll: Callable[[], bool], now_ms: float) -> bool:
        """If a probe is due, poll a read that has just missed; return whether it has ended."""
        if now_ms < self._probe_ms:
            return False
        self._probe_ms, end_s = now_ms + PROBE_INTERVAL_MS, self._clock_s() + PROBE_S
        while True:
            has_ended, is_late = poll(), self._clock_s() > end_s
            if has_ended or is_late:
                break
        self._points = max(self._points + (-1 if is_late else QUICK_POINTS), 0)
        if self._points >= FAST_POINTS:
            self._points, self._fast_until_ms = 0, now_ms + FAST_MS
        return has_ended
