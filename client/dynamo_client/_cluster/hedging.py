"""Hedged reads (Dean and Barroso, "The Tail at Scale", 2013).

A read goes to one more replica after the 95th percentile of latency, for at most 5 % of reads. That
shortens the tail on healthy nodes. `failover_timer` gets a request past a stalled one.
"""

from typing import Final

from dynamo_client._cluster.budget import TokenBucket

QUANTILE = 0.95
DELAY_MS_MIN = 2.0
DELAY_MS_MAX = 200.0
QUANTILE_MS_MIN = 0.1
"""A floor for the estimate, so that it can rise again quickly."""
STEP = 0.05
"""The estimate's relative step per sample."""
_STEP_UP: Final = 1 + STEP * QUANTILE
_STEP_DOWN: Final = 1 - STEP * (1 - QUANTILE)

SHARE = 0.05
BURST = 32.0


class Hedging:
    """The adaptive hedge delay of reads, and their budget."""

    __slots__ = ("_quantile_ms", "budget", "hedges")

    def __init__(self) -> None:
        self.budget = TokenBucket(SHARE, BURST)
        self.hedges = 0
        """The number of hedged reads and failovers."""
        self._quantile_ms = DELAY_MS_MIN

    @property
    def delay_ms(self) -> float:
        """The time after which a read is hedged."""
        estimate = self._quantile_ms
        return DELAY_MS_MIN if estimate < DELAY_MS_MIN else min(estimate, DELAY_MS_MAX)

    def record_response(self, took_ms: float) -> None:
        """Update the quantile with the latency of the response that completed a read."""
        estimate = self._quantile_ms
        if took_ms > estimate:
            self._quantile_ms = estimate * _STEP_UP
        elif estimate > QUANTILE_MS_MIN:
            self._quantile_ms = estimate * _STEP_DOWN
