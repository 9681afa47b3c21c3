"""Throttles background work by client latency, using AIMD (paper, section 6.5).

    client p99 > 2 x baseline, or no operation completes  ──▶  share / 2
    otherwise                                             ──▶  share + 1/16

The baseline p99 falls quickly and rises slowly. Latency that stays high at the minimum share is not
caused by background work, so it becomes the new baseline.

Coordinated operations and the reads that clients send directly to replicas each have a baseline,
because a delay that multiplies the latency of such reads can be lost in that of writes.

Invariant: share_min <= share <= 1, and each kind of work gets at least its own minimum.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from dynamo.component import Component
from dynamo.messages.events import Effect
from dynamo.metrics import LATENCY_BOUNDS_MS, Histogram
from dynamo.model.types import NodeId

SLICE_MS = 500.0
"""Sampling interval. Raising it reacts later; lowering it leaves too few samples."""
INCREASE = 1 / 16
"""Increase per interval: full pace returns in eight seconds. Raising it overshoots more often;
lowering it keeps repairs slow for longer."""
DEGRADED_RATIO = 2.0
"""Multiple of the baseline that counts as degraded. Raising it lets repairs affect clients more;
lowering it throttles on noise."""
NOISE_MS = 5.0
"""A p99 below this never counts as degraded. Raising it lets repairs affect clients of fast disks
more; lowering it throttles on event loop jitter."""
SAMPLES_MIN = 20
"""Samples needed for a p99. Fewer are carried over to the next interval."""
BETTER_WEIGHT, WORSE_WEIGHT = 0.3, 0.03
QUANTILE = 0.99


class Paced(Protocol):
    """Background work that can be throttled."""

    def pace(self, share: float) -> None:
        """Run at this fraction of full pace (0 < share <= 1)."""


class _LatencyWatch:
    """Compares the p99 of one kind of operation with its baseline."""

    def __init__(self, read_counts: Callable[[], list[int]]) -> None:
        """`read_counts` returns the bucket counts since startup."""
        self._read_counts, self._previous = read_counts, read_counts()
        self.baseline_ms: float | None = None

    def count_new(self) -> int:
        return sum(self._read_counts()) - sum(self._previous)

    def check(self, *, is_at_minimum: bool) -> bool:
        """Consume the new samples, if there are enough, and return whether they are degraded."""
        if self.count_new() < SAMPLES_MIN:
            return False
        before, self._previous = self._previous, self._read_counts()
        p99_ms = quantile([new - old for new, old in zip(self._previous, before, strict=True)])
        if self.baseline_ms is None:
            self.baseline_ms = p99_ms
        is_degraded = p99_ms > max(DEGRADED_RATIO * self.baseline_ms, NOISE_MS)
        if p99_ms < self.baseline_ms:
            self.baseline_ms += BETTER_WEIGHT * (p99_ms - self.baseline_ms)
        elif not is_degraded or is_at_minimum:  # otherwise background work may be the cause
            self.baseline_ms += WORSE_WEIGHT * (p99_ms - self.baseline_ms)
        return is_degraded


class BackgroundThrottle(Component):
    def __init__(
        self,
        latencies: Sequence[Histogram],
        in_flight: Callable[[], int],
        works: Mapping[str, Paced],
        share_min: float,
        least: Mapping[str, float] | None = None,
        served: Sequence[Histogram] = (),
        distant: Histogram | None = None,
        direct_reads: Histogram | None = None,
    ) -> None:
        """`latencies` are those of client operations. `works` and their minimum shares, `least`,
        are keyed by kind. `share_min` is `NodeLimits.background_share_min`. `served` count the
        operations that this node takes part in as a replica. `distant` repeats the `latencies` that
        include a round trip to another region, which would hide a rise of the others.
        `direct_reads` has the latencies of direct reads, including their wait for this node."""
        self._distant, self._distant_count = distant, distant.count if distant else 0
        self._latencies, self._in_flight, self._works = tuple(latencies), in_flight, dict(works)
        self._minimums = dict(least or {})
        self._share_min = share_min
        self._coordinated = _LatencyWatch(self._counts)
        self._direct = _LatencyWatch(lambda: [*direct_reads.counts] if direct_reads else [])
        self._due_ms = 0.0
        self._served, self._operations = (*latencies, *served), -1
        self.is_idle = False
        """Whether the last interval saw no operation at all."""
        self.share = 1.0

    @property
    def baseline_ms(self) -> float | None:
        """The normal p99 of coordinated operations; None until the first measurement."""
        return self._coordinated.baseline_ms

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Measure the p99 and adjust the share, once per interval."""
        if now_ms < self._due_ms:
            return []
        self._due_ms = now_ms + SLICE_MS
        operations = sum(each.count for each in self._served)
        self.is_idle = operations == self._operations and not self._in_flight()
        self._operations = operations
        distant_before = self._distant_count
        self._distant_count = self._distant.count if self._distant else 0
        is_stalled = not self._coordinated.count_new() and self._distant_count == distant_before
        is_at_minimum, watches = self.share == self._share_min, (self._coordinated, self._direct)
        degraded = [each.check(is_at_minimum=is_at_minimum) for each in watches]
        self._adjust_share(any(degraded) or (is_stalled and self._in_flight() > 0))
        return []

    def of(self, kind: str) -> float:
        """The share of one kind of work."""
        return max(self.share, self._minimums.get(kind, 0.0))

    def deadline(self) -> float | None:
        return self._due_ms if self._works else None

    def validate(self) -> None:
        assert self._share_min <= self.share <= 1, "the share is out of bounds"

    def status(self, now_ms: float) -> dict[str, Any]:
        return {"background_share": {kind: round(self.of(kind), 3) for kind in self._works}}

    def _adjust_share(self, degraded: bool) -> None:
        before = self.share
        if degraded:
            self.share = max(self.share / 2, self._share_min)
        else:
            self.share = min(self.share + INCREASE, 1.0)
        if self.share != before:
            for kind, work in self._works.items():
                work.pace(self.of(kind))

    def _counts(self) -> list[int]:
        """Return the bucket counts since startup, summed over all histograms, less `distant`."""
        columns = zip(*(each.counts for each in self._latencies), strict=True)
        counts = [sum(column) for column in columns]
        if self._distant is None:
            return counts
        return [every - far for every, far in zip(counts, self._distant.counts, strict=True)]


def quantile(counts: Sequence[int], share: float = QUANTILE) -> float:
    """Return the upper bound, in ms, of the bucket that contains the quantile."""
    assert sum(counts) > 0, "nothing was counted"
    left = share * sum(counts)
    for bound, count in zip(LATENCY_BOUNDS_MS, counts, strict=False):
        left -= count
        if left <= 0:
            return bound
    return 2 * LATENCY_BOUNDS_MS[-1]
