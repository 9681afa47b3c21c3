"""How old what arrives is, and how long it was under way, without a common clock.

    sender's clock    |----s1------s2---------------------s3---->   each frame says when it was sent
    receiver's clock  |------r1------r2--------------------------r3->
                         r - s:  small    small              large    the smallest is a quick frame;
                                                                      what exceeds it is age

Law: whatever the two clocks show, a frame's age is how much longer it was under way than the
quickest frame of the last while. Never negative, and too low by the journey of the quickest.

The quickest of the last while, not of all times: two clocks drift apart by a third of a second in
an hour, and that of a machine that slept has stood still. A connection's first frame has no age;
nor has one whose sender stood still before it stamped it. Nodes say something on each link now and
then, so that none is without a frame for long.

How long a frame was under way takes both directions. The quickest one here is off by what the
clocks differ, the quickest one there by as much the other way:

    there = journey there + offset     back = journey back - offset     offset = (there - back) / 2

which is right as far as the two quickest journeys are alike, and wrong by half of what they differ:
at most half of the quickest round trip (Cristian, 1989; Mills' NTP). More cannot be known.
"""

from math import inf
from typing import Final

WHILE_MS: Final = 2_000.0
"""A quickest frame counts so long at least, and until there is one in each of two whiles after it.
Raising it: what comes from a machine whose clock stood still is taken for late for longer; lowering
it: a queue that stays long is taken for the journey."""


def stamp_of(now_ms: float) -> int:
    """What a frame says of when it was sent, in µs; never 0, which says nothing. `now_ms` is of
    `time.monotonic`, here and below: uvloop's own clock knows only whole milliseconds."""
    return int(now_ms * 1000) or 1


class TransitTimes:
    """The quickest frames of one connection in one direction."""

    __slots__ = ("_begun_ms", "_best", "_former", "back_us")

    def __init__(self) -> None:
        self._best = self._former = inf
        """The smallest difference of the clocks in this while, and in the one before."""
        self._begun_ms = 0.0
        self.back_us: int | None = None
        """`quickest_us` as the other side has it; None: not told yet."""

    def age_ms(self, stamp: int, now_ms: float) -> int:
        """How old a frame of this stamp is now, in ms."""
        if not stamp:
            return 0
        difference = now_ms - stamp / 1000
        age = difference - min(self._best, self._former)
        if now_ms - self._begun_ms >= WHILE_MS:
            self._former, self._best, self._begun_ms = self._best, difference, now_ms
        elif difference < self._best:
            self._best = difference
        return int(age) if age > 0 else 0

    @property
    def quickest_us(self) -> int | None:
        """The smallest difference of late; None before the first frame."""
        best = min(self._best, self._former)
        return None if best == inf else int(best * 1000)

    def journey_ms(self, stamp: int, now_ms: float) -> float | None:
        """How long a frame of this stamp was under way if it has just arrived; None: unknown."""
        there_us = self.quickest_us
        if not stamp or there_us is None or self.back_us is None:
            return None
        return max(0.0, now_ms - (stamp + (there_us - self.back_us) / 2) / 1000)
