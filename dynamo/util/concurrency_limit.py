"""Limits the requests in flight to those that finish within a target time.

By Little's law, requests in flight = throughput x latency. More than throughput x target only
lengthens the queues, until every request misses its deadline and no work is useful.

Invariant: there is no limit until the throughput has been measured under load, and none below
LIMIT_MIN. A sudden burst is therefore admitted whole, and an ordinary load never meets a limit.

See design/requests.md#adaptive-limits.
"""

from math import exp, inf
from typing import Final

LIMIT_MIN: Final = 256
"""Raising it: longer queues in an overload; lowering it: less throughput on slow disks."""
SAMPLE_MS: Final = 50.0
HORIZON_MS: Final = 500.0
"""The time over which samples are averaged, because a busy node responds in bursts. Raising it
follows a change of capacity later; lowering it takes one burst for the capacity."""


class Throughput:
    """The recent rate of responses, while many requests are in flight."""

    __slots__ = ("_count", "_duration_ms", "_responses", "_since_ms")

    def __init__(self) -> None:
        self._count, self._since_ms = 0, inf
        self._responses = self._duration_ms = 0.0

    def restart(self) -> None:
        """Forget the estimate, which says nothing about capacity after a time of low load."""
        self._count, self._since_ms = 0, inf
        self._responses = self._duration_ms = 0.0

    def record(self, responses: int, now_ms: float) -> bool:
        """Count responses, or none for a timeout; return whether the estimate has been updated.

        The first call only starts the clock, so the latency of the first request does not count.
        """
        if now_ms < self._since_ms:
            self._since_ms = now_ms
            return False
        self._count += responses
        elapsed_ms = min(now_ms - self._since_ms, HORIZON_MS)  # a long stall is one sample
        if elapsed_ms < SAMPLE_MS:
            return False
        weight = exp(-elapsed_ms / HORIZON_MS)
        self._responses = weight * self._responses + self._count
        self._duration_ms = weight * self._duration_ms + elapsed_ms
        self._count, self._since_ms = 0, now_ms
        return True

    def compute_limit(self, target_ms: float) -> float:
        """Return how many requests can finish in `target_ms`; infinity without an estimate."""
        if not self._responses:
            return inf
        return max(self._responses / self._duration_ms * target_ms, float(LIMIT_MIN))
