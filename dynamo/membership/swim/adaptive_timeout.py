"""A per-peer response timeout: mean + 6 x mean deviation of the round-trip time, clamped.

Both are moving averages, as in TCP (Jacobson 1988). Late responses are sampled too, so a false
suspicion lengthens the next timeout. For a comparison with phi accrual, see
design/membership.md#failure-detection.
"""

MEAN_WEIGHT = 0.125
DEVIATION_WEIGHT = 0.25
DEVIATIONS = 6.0
"""Raising it gives fewer false suspicions; lowering it detects failures sooner."""


class AdaptiveTimeout:
    __slots__ = ("_deviation", "_max_ms", "_mean", "min_ms")

    def __init__(self, min_ms: float, max_ms: float) -> None:
        assert 0 < min_ms <= max_ms, "invalid timeout bounds"
        self.min_ms, self._max_ms = min_ms, max_ms
        self._mean = -1.0
        self._deviation = 0.0

    def learn(self, rtt_ms: float) -> None:
        """Add a round-trip sample, capped at the maximum timeout."""
        rtt_ms = min(rtt_ms, self._max_ms)
        if self._mean < 0:
            self._mean, self._deviation = rtt_ms, rtt_ms / 2
            return
        error = rtt_ms - self._mean
        self._mean += MEAN_WEIGHT * error
        self._deviation += DEVIATION_WEIGHT * (abs(error) - self._deviation)

    def ms(self) -> float:
        """Return the timeout, which is the maximum until there is a sample."""
        if self._mean < 0:
            return self._max_ms
        return min(max(self._mean + DEVIATIONS * self._deviation, self.min_ms), self._max_ms)
