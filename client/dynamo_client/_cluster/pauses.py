"""Notices that a client has not run for a while.

If the monotonic clock kept running, as under SIGSTOP, a periodic tick is overdue. If it stopped, as
in a sleeping machine, the wall clock has jumped ahead of it. Requests check for both, because they
may run before any timer does.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from dynamo_client._cluster import system_clocks

TICK_MS: Final = 1000.0
PAUSE_MS_MIN: Final = 500.0
"""The delay of a tick, or the jump of the wall clock, that counts as a pause. Raising it misses
pauses that have cost the connections; lowering it tests the links of a busy program more often."""
RESUME_TIMEOUT_MS: Final = 3000.0
"""So long after a pause, requests proceed with the links and the ring that there are."""
CHECK_INTERVAL_MS: Final = 1.0


class PauseDetector:
    """Reports nothing before `start`."""

    def __init__(self) -> None:
        self.check_at_ms = inf
        """Before this time `check` returns False, so a hot path need not call it."""
        self.noticed_ms = -inf
        self.is_resuming = False
        self.on_pause: Callable[[float, float], None]
        """Called with a pause's greatest length, and the part that the monotonic clock missed."""
        self._checked_ms = self._wall_offset_ms = self._pause_ms = 0.0

    def start(self, now_ms: float) -> None:
        self.check_at_ms = self._checked_ms = now_ms
        self._wall_offset_ms = system_clocks.read_wall_offset_ms()

    def stop(self) -> None:
        self.check_at_ms, self.is_resuming = inf, False

    def check(self, now_ms: float) -> bool:
        """Return whether the client has yet to recover from a pause. Call it every TICK_MS."""
        if now_ms < self.check_at_ms:
            return False
        offset_ms = system_clocks.read_wall_offset_ms()
        missed_ms = max(offset_ms - self._wall_offset_ms, 0.0)
        elapsed_ms = now_ms - self._checked_ms
        if missed_ms > PAUSE_MS_MIN or elapsed_ms > TICK_MS + PAUSE_MS_MIN:
            # The callback is first, so that an interrupt cannot leave requests held for good.
            self._pause_ms = max(self._pause_ms, elapsed_ms + missed_ms)
            self.on_pause(self._pause_ms, missed_ms)
            self.is_resuming, self.noticed_ms = True, now_ms
        self._wall_offset_ms, self._checked_ms = offset_ms, now_ms
        self.check_at_ms = -inf if self.is_resuming else now_ms + CHECK_INTERVAL_MS
        return self.is_resuming

    def has_paused_since(self, since_ms: float, now_ms: float) -> bool:
        """Return whether what was measured from `since_ms` until now may include a pause."""
        self.check(now_ms)
        return self.noticed_ms > since_ms

    def finish(self, noticed_ms: float, now_ms: float) -> bool:
        """End the recovery from a pause. Return False if another pause has followed."""
        if not self.has_paused_since(noticed_ms, now_ms):
            self.is_resuming, self._pause_ms = False, 0.0
        return not self.is_resuming
