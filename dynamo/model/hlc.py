"""Hybrid logical clock: stamps that follow causality and stay near the wall clock.

    stamp = max(wall << 16, highest seen + 1)

A stamp orders the values of `lww` tables and bounds retry windows. It never decides what a vector
already knows. The skew bound applies only where a stamp is made: a clock that another node's stamp
would drag further than `skew_ms_max` ahead of its own wall does not follow it (Kulkarni et al.,
"Logical Physical Clocks", 2014, section 3; scylladb#10966 is what happens without). Once the wall
clock was set back by much more than that, stamps follow it: nobody would take those from before.
"""

from typing import Final

from dynamo.model.types import Stamp

LOGICAL_BITS: Final = 16
SET_BACK_MS: Final = 2_000
"""A wall clock that is so much behind what it was, beyond the skew bound, was set back. Raising it:
writes are refused for longer until time has caught up; lowering it: more stamps that go back."""
ABSURD_MS: Final = 366 * 86_400_000
"""A stamp so far ahead of all clocks that a node knows is garbage, not the effect of a jump.
Lowering it: honest writers are blamed after smaller jumps."""
STAMP_AHEAD: Final = "ahead of this node's clock"
"""In the refusal of a stamp beyond the skew bound; a client that reads it compares clocks anew."""


class HybridClock:
    """Makes stamps; one per node and per client."""

    __slots__ = ("_highest", "_skew", "_trust")

    def __init__(self, skew_ms_max: int) -> None:
        self._highest = 0
        self._skew = skew_ms_max << LOGICAL_BITS
        self._trust = skew_ms_max + SET_BACK_MS << LOGICAL_BITS

    def next(self, wall_ms: int, above: int = 0) -> Stamp:
        """A stamp above every one made here since the wall clock was last set back, above `above`,
        and not behind the wall clock.

        `above` is a stamp that the new one must exceed because its value is overwritten
        (causality first), however far ahead it is.
        """
        wall = wall_ms << LOGICAL_BITS
        self._highest = wall if self._highest > wall + self._trust else max(self._highest + 1, wall)
        return Stamp(max(self._highest, above + 1))

    def observe(self, stamp: int, wall_ms: int) -> None:
        """Learn another's stamp, unless it is further ahead than the skew bound."""
        if self._highest < stamp <= (wall_ms << LOGICAL_BITS) + self._skew:
            self._highest = stamp


def stamp_ms(stamp: int) -> int:
    """The wall-clock milliseconds in a stamp."""
    return stamp >> LOGICAL_BITS
