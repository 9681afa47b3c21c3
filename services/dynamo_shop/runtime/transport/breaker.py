"""A circuit breaker that counts failures in a time window, whatever succeeds between them."""

from collections import deque

FAILURES, WINDOW_S = 5, 10.0
"""This many failures within the window open the breaker."""
OPEN_S_MIN, OPEN_S_MAX = 1.0, 30.0
"""The breaker first stays open briefly, because a crashed process restarts within seconds. Each
failed probe doubles the time."""


class Breaker:
    def __init__(self) -> None:
        self._failures_s: deque[float] = deque(maxlen=FAILURES)
        self._probe_at_s: float | None = None
        """When the next call is let through; None while closed."""
        self._open_s = OPEN_S_MIN

    def allow(self, now_s: float) -> bool:
        """Return whether to make a call. An open breaker allows one probe per period."""
        if self._probe_at_s is None:
            return True
        if now_s < self._probe_at_s:
            return False
        self._open_s = min(2 * self._open_s, OPEN_S_MAX)
        self._probe_at_s = now_s + self._open_s
        return True

    def record_success(self) -> None:
        if self._probe_at_s is not None:
            self._probe_at_s, self._open_s = None, OPEN_S_MIN
            self._failures_s.clear()

    def record_failure(self, now_s: float) -> None:
        if self._probe_at_s is None:
            self._failures_s.append(now_s)
            if len(self._failures_s) == FAILURES and now_s - self._failures_s[0] <= WINDOW_S:
                self._probe_at_s = now_s + self._open_s
