"""A node's counters and histograms, as plain numbers that are read at scrape time.

Only the event loop's thread writes them, so the hot path needs no locks or label lookups.
`dynamo_node.observability.catalog` gives each one's exported name and meaning.
"""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final

LATENCY_BOUNDS_MS: Final[tuple[float, ...]] = (
    0.1,
    0.2,
    0.3,
    0.5,
    0.7,
    1.0,
    1.5,
    2.0,
    3.0,
    5.0,
    7.0,
    10.0,
    15.0,
    20.0,
    30.0,
    50.0,
    70.0,
    100.0,
    200.0,
    300.0,
    500.0,
    1000.0,
    2000.0,
    5000.0,
    10_000.0,
)
TRANSIT_BOUNDS_MS: tuple[float, ...] = (
    0.02,
    0.03,
    0.05,
    0.07,
    0.1,
    0.15,
    0.2,
    0.3,
    0.5,
    0.7,
    1.0,
    1.5,
    2.0,
    3.0,
    5.0,
    7.0,
    10.0,
    15.0,
    20.0,
    30.0,
    40.0,
    50.0,
    60.0,
    70.0,
    80.0,
    100.0,
    125.0,
    150.0,
    200.0,
    250.0,
    300.0,
    400.0,
    500.0,
    700.0,
    1000.0,
    2000.0,
    5000.0,
)
"""One-way transit times, from within a rack to between continents. `dynamo-bench predict` assumes a
uniform distribution within each bucket."""
GROUP_BOUNDS: tuple[float, ...] = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096)
CHANGES_BOUNDS: tuple[float, ...] = (0, 1, 10, 100, 1000, 10_000, 100_000)
"""Change stream lag, in writes."""
SIBLINGS_BOUNDS: Final[tuple[float, ...]] = (0, 1, 2, 3, 5, 10, 20, 50, 100)


class Histogram:
    """Non-cumulative counts: slot i covers (bounds[i-1], bounds[i]]; the last is the overflow."""

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        """`bounds` are inclusive upper bounds."""
        assert list(bounds) == sorted(set(bounds)), "bounds must be strictly ascending"
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum: float = 0.0

    def observe(self, value: float, times: int = 1) -> None:
        """Record `value`, `times` times."""
        self.counts[bisect_left(self.bounds, value)] += times
        self.sum += value * times

    def count_instant(self) -> None:
        """Record a zero without a bucket search, for the hottest paths."""
        self.counts[0] += 1

    @property
    def count(self) -> int:
        """How many values were observed."""
        return sum(self.counts)

    def cumulative(self) -> Iterator[tuple[float | None, int]]:
        """Yield (bound, count at or below it) for each bound, then (None, total)."""
        total = 0
        for bound, count in zip((*self.bounds, None), self.counts, strict=True):
            total += count
            yield bound, total


class LatencyHistogram(Histogram):
    """Durations in milliseconds, from 0.1 ms to 10 s."""

    __slots__ = ()

    def __init__(self) -> None:
        super().__init__(LATENCY_BOUNDS_MS)


OPERATIONS: Final[tuple[tuple[str, str], ...]] = (
    ("put", "ok"),
    ("put", "failed"),
    ("put", "unknown"),
    ("get", "ok"),
    ("get", "failed"),
    ("query", "ok"),
    ("query", "failed"),
    ("outcome", "ok"),
    ("outcome", "failed"),
    ("outcome", "unknown"),
    ("touch", "ok"),
    ("touch", "failed"),
    ("touch", "unknown"),
    ("replica_put", "ok"),
    ("replica_put", "failed"),
    ("replica_get", "ok"),
    ("replica_get", "failed"),
)
"""The possible (operation, outcome) pairs. Each has a histogram, such as `Metrics.put_ok`."""


class Metrics:
    """One node's counters and histograms since process start."""

    __slots__ = (
        *(f"{operation}_{outcome}" for operation, outcome in OPERATIONS),
        "siblings",
        "commit_group",
        "fsync_ms",
        "change_stream_lag_writes",
        "hedges",
        "partial_reads",
        "read_repairs",
        "repairs_dropped",
        "forwards",
        "fallback_coordinations",
        "too_many_siblings",
        "overloaded",
        "invalid_requests",
        "deadline_exceeded",
        "requests_unauthenticated",
        "requests_denied",
        "requests_rate_limited",
        "cold_reads",
        "corrupt_records",
        "rebuilt_partitions",
        "rebuilt_records",
        "exchanges",
        "keys_compared",
        "keys_repaired",
        "exchange_bytes",
        "tombstones_removed",
        "unowned_records_dropped",
        "values_expired",
        "suspicions",
        "refutations",
        "probes",
        "flaps",
        "hints_kept",
        "hints_delivered",
        "hints_refused",
        "hints_lost",
    )

    def __init__(self) -> None:
        self.put_ok, self.put_failed = LatencyHistogram(), LatencyHistogram()
        self.put_unknown = LatencyHistogram()
        self.get_ok, self.get_failed = LatencyHistogram(), LatencyHistogram()
        self.query_ok, self.query_failed = LatencyHistogram(), LatencyHistogram()
        self.outcome_ok, self.outcome_failed = LatencyHistogram(), LatencyHistogram()
        self.outcome_unknown = LatencyHistogram()
        self.touch_ok, self.touch_failed = LatencyHistogram(), LatencyHistogram()
        self.touch_unknown = LatencyHistogram()
        self.replica_put_ok = LatencyHistogram()
        self.replica_put_failed = LatencyHistogram()
        self.replica_get_ok, self.replica_get_failed = LatencyHistogram(), LatencyHistogram()
        self.siblings = Histogram(SIBLINGS_BOUNDS)
        self.commit_group = Histogram(GROUP_BOUNDS)
        self.fsync_ms = LatencyHistogram()
        self.change_stream_lag_writes = Histogram(CHANGES_BOUNDS)
        # Requests
        self.hedges = self.forwards = self.fallback_coordinations = 0
        self.too_many_siblings = self.overloaded = self.deadline_exceeded = 0
        self.invalid_requests = 0
        self.requests_unauthenticated = self.requests_denied = self.requests_rate_limited = 0
        self.cold_reads = 0
        self.partial_reads = 0
        # Repair and cleanup
        self.read_repairs = self.repairs_dropped = self.corrupt_records = 0
        self.rebuilt_partitions = self.rebuilt_records = 0
        self.exchanges = self.keys_compared = self.keys_repaired = self.exchange_bytes = 0
        self.tombstones_removed = self.unowned_records_dropped = self.values_expired = 0
        self.hints_kept = self.hints_delivered = self.hints_refused = self.hints_lost = 0
        # Failure detection
        self.suspicions = self.refutations = self.probes = self.flaps = 0

    def operations(self) -> Iterator[tuple[str, str, LatencyHistogram]]:
        """(operation, outcome, durations) in a fixed order."""
        for operation, outcome in OPERATIONS:
            yield operation, outcome, getattr(self, f"{operation}_{outcome}")
