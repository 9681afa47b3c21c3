"""Estimate the queueing delay and transit time of frames without synchronized clocks.

Each frame carries its send time. Its *age* is (receive time - send time) minus the recent minimum
of that difference, so the clock offset cancels. Age is never negative and omits the fastest frame's
transit time. The minimum is windowed because clocks drift, by up to a third of a second per hour,
and stop during suspend. A link's first frame has age 0, and delays before stamping are invisible.
Periodic messages between nodes keep the window filled. While every read finds a backlog, no frame
shows the true minimum, so the window is longer.

*Transit time* needs the minima of both directions (Cristian, 1989; NTP):

    forward = transit + offset     back = transit - offset     offset = (forward - back) / 2

The error is half the path's asymmetry, at most half the fastest round trip.
"""

from math import inf
from typing import Final

WINDOW_MS: Final = 2_000.0
"""The minimum is taken over the current and the previous window of this length. Raising it: frames
seem late for longer after a sender's clock stops; lowering it: a standing queue goes unnoticed."""
BACKLOG_WINDOW_MS: Final = 60_000.0
"""The window while the receiver is behind. Raising it: clock drift adds more to the ages of a bulk
transfer; lowering it: expired requests are executed earlier in an overload."""


def stamp_of(now_ms: float) -> int:
    """Return a frame's send time in µs; never 0, which means unstamped.

    Times in this module come from `time.monotonic`, since uvloop's clock has 1 ms resolution.
    """
    return int(now_ms * 1000) or 1


class TransitTimes:
    """The delay estimator for the incoming frames of one link."""

    __slots__ = ("_least", "_minimum", "_window_start_ms", "back_us")

    def __init__(self) -> None:
        self._minimum = self._least = inf
        """The minimum of (receive time - send time) in this window, and since the previous one."""
        self._window_start_ms = 0.0
        self.back_us: int | None = None
        """The peer's `quickest_us`, once it has been reported."""

    def age_ms(self, stamp: int, now_ms: float, is_backlog: bool = False) -> int:
        """Update the minimum and return the frame's age. `is_backlog`: it was in a large read."""
        if not stamp:
            return 0
        difference = now_ms - stamp / 1000
        age = difference - self._least
        if now_ms - self._window_start_ms >= (BACKLOG_WINDOW_MS if is_backlog else WINDOW_MS):
            self._least = min(self._minimum, difference)
            self._minimum, self._window_start_ms = difference, now_ms
        elif difference < self._minimum:
            self._minimum = difference
            if age < 0.0:
                self._least = difference
        return int(age) if age >= 1.0 else 0

    @property
    def quickest_us(self) -> int | None:
        """The recent minimum of (receive time - send time), or None before the first frame."""
        return None if self._least == inf else int(self._least * 1000)

    def one_way_ms(self, stamp: int, now_ms: float) -> float | None:
        """Return the transit time of a frame that has just arrived, or None if unknown."""
        forward_us = self.quickest_us
        if not stamp or forward_us is None or self.back_us is None:
            return None
        return max(0.0, now_ms - (stamp + (forward_us - self.back_us) / 2) / 1000)
