"""Decides when a lone write waits for a second one to share its sync (decision 320).

A sync takes more CPU time than the rest of a write. Waiting helps only if writes are frequent and
independent: a caller that sends its next write after the last response would wait for nothing.

    off ── a window with frequent writes ──▶ on ── too many waits expire ──▶ paused ──▶ off
"""

from typing import Final

GROUP_WRITES_MIN: Final = 2
"""The group size that ends a wait. Raising it: fewer syncs, and longer waits."""
WINDOW_S: Final = 0.1
"""How often the write rate is measured."""
WRITES_PER_DELAY_MIN: Final = 1.4
"""The rate from which writes wait. If they arrive at random, 3 of 4 waits then succeed."""
EXPIRY_COST: Final = 2
"""A wait that finds a second write earns 1 credit, and one that expires costs this much."""
CREDIT_MIN: Final = -4
CREDIT_MAX: Final = 16
"""Raising it: bad luck pauses less often, and more writes wait in vain after the load changes."""
PAUSE_S: Final = 1.0
"""Raising it: sequential writers are delayed less often, and other loads recover later."""


class CommitDelay:
    """The recent write rate of one log, and the outcomes of its waits."""

    def __init__(self, delay_ms: int) -> None:
        """`delay_ms` is the longest wait; with 0 no write waits."""
        self.delay_s = delay_ms / 1000
        self.is_on = False
        """Whether a lone write should wait."""
        self._window_start_s = self._resume_s = 0.0
        self._writes = self._credit = 0

    def record_group(self, writes: int, now_s: float) -> None:
        """Count the writes of a group that starts."""
        self._writes += writes
        elapsed_s = now_s - self._window_start_s
        if elapsed_s >= WINDOW_S:
            is_frequent = self._writes * self.delay_s >= WRITES_PER_DELAY_MIN * elapsed_s
            self.is_on = is_frequent and now_s >= self._resume_s
            self._window_start_s, self._writes = now_s, 0

    def record_success(self) -> None:
        """Note that a second write ended a wait."""
        if self._credit < CREDIT_MAX:
            self._credit += 1

    def record_expiry(self, now_s: float) -> None:
        """Note that a write waited in vain."""
        self._credit -= EXPIRY_COST
        if self._credit < CREDIT_MIN:
            self.is_on, self._credit, self._resume_s = False, 0, now_s + PAUSE_S
