"""Prometheus metrics. Requests update plain counters; a scrape converts them."""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import accumulate

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

_BOUNDS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)


class _Histogram:
    def __init__(self) -> None:
        self.counts, self.sum_s = [0] * (len(_BOUNDS_S) + 1), 0.0


class GatewayMetrics(Collector):
    """Labels are names of supported operations and of error types, so their number is bounded."""

    def __init__(self) -> None:
        self.errors: Counter[tuple[str, str]] = Counter()
        self._durations: defaultdict[str, _Histogram] = defaultdict(_Histogram)
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def observe(self, operation: str, duration_s: float) -> None:
        """Count one answered request."""
        histogram = self._durations[operation]
        histogram.counts[bisect_left(_BOUNDS_S, duration_s)] += 1
        histogram.sum_s += duration_s

    def render(self) -> bytes:
        """Return the text exposition format."""
        return generate_latest(self._registry)

    def collect(self) -> Iterator[Metric]:
        durations = HistogramMetricFamily(
            "dynamo_ddb_request_duration_seconds", "Time to answer a request.", labels=["operation"]
        )
        bounds = [*map(str, _BOUNDS_S), "+Inf"]
        for operation, histogram in self._durations.items():
            buckets = list(zip(bounds, accumulate(histogram.counts), strict=True))
            durations.add_metric([operation], buckets, histogram.sum_s)
        yield durations
        errors = CounterMetricFamily(
            "dynamo_ddb_errors", "Error responses.", labels=["operation", "type"]
        )
        for labels, count in self.errors.items():
            errors.add_metric(labels, count)
        yield errors
