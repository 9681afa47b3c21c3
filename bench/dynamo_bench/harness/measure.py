"""Closed-loop measurement: each worker runs one operation after another.

The overhead per operation is one clock read and one append. Failures are counted by error kind and
excluded from latencies.
"""

import asyncio
import time
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

from dynamo_bench.harness.histogram import LatencyHistogram

Operate = Callable[[], Awaitable[object]]
Progress = Callable[[float], None]
"""Receives the completed fraction, from 0 to 1."""

ERROR_PAUSE_S = 0.005
"""Pause after a failure, to avoid a retry storm."""

PROGRESS_INTERVAL_S = 0.2


class LatencyStats(NamedTuple):
    """Throughput, latency percentiles and errors of one measurement."""

    operations: int
    """Successful operations only."""
    seconds: float
    p50_ms: float
    p99_ms: float
    p999_ms: float
    errors: dict[str, int]
    """Failures by kind."""

    @property
    def ops_per_s(self) -> float:
        return self.operations / self.seconds if self.seconds else 0.0

    @property
    def failed_share(self) -> float:
        failed = sum(self.errors.values())
        return failed / (self.operations + failed) if failed else 0.0

    def as_json(self) -> dict[str, object]:
        return {
            "ops_per_s": round(self.ops_per_s, 1),
            "p50_ms": self.p50_ms,
            "p99_ms": self.p99_ms,
            "p999_ms": self.p999_ms,
            "operations": self.operations,
            "seconds": round(self.seconds, 3),
            "errors": self.errors,
        }

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> LatencyStats:
        return cls(*[document[name] for name in cls._fields])


async def closed_loop(
    workers: Sequence[Operate], seconds: float, progress: Progress | None = None
) -> LatencyStats:
    """Run every worker for `seconds`, and at least once, then wait for the operations in flight."""
    latencies = array("d")
    errors: Counter[str] = Counter()
    began = time.perf_counter()
    until = began + seconds
    async with report_elapsed(progress, seconds), asyncio.TaskGroup() as group:
        for operate in workers:
            group.create_task(_work(operate, until, latencies, errors))
    return compute_stats(latencies, time.perf_counter() - began, errors)


def compute_stats(
    latencies_s: Sequence[float], seconds: float, errors: Counter[str]
) -> LatencyStats:
    return summarize_histogram(build_histogram(latencies_s), seconds, errors)


def build_histogram(latencies_s: Sequence[float] = ()) -> LatencyHistogram:
    """Return a histogram in microseconds."""
    histogram = LatencyHistogram()
    for microseconds, count in Counter(round(s * 1e6) for s in latencies_s).items():
        histogram.record_value(microseconds, count)
    return histogram


def summarize_histogram(
    histogram: LatencyHistogram, seconds: float, errors: Counter[str]
) -> LatencyStats:

    def percentile_ms(percentile: float) -> float:
        return round(float(histogram.get_value_at_percentile(percentile)) / 1e3, 3)

    return LatencyStats(
        operations=histogram.get_total_count(),
        seconds=seconds,
        p50_ms=percentile_ms(50),
        p99_ms=percentile_ms(99),
        p999_ms=percentile_ms(99.9),
        errors=dict(sorted(errors.items())),
    )


async def _work(
    operate: Operate, until: float, latencies: array[float], errors: Counter[str]
) -> None:
    clock, record = time.perf_counter, latencies.append
    before, is_first = clock(), True
    while is_first or before < until:
        is_first = False
        try:
            await operate()
        except Exception as error:
            errors[str(getattr(error, "kind", type(error).__name__))] += 1
            await asyncio.sleep(ERROR_PAUSE_S)
            before = clock()
            continue
        now = clock()
        record(now - before)
        before = now


@asynccontextmanager
async def report_elapsed(progress: Progress | None, seconds: float) -> AsyncIterator[None]:
    """Report the elapsed fraction of `seconds` while the context is open."""
    began = time.perf_counter()

    async def tick(progress: Progress) -> None:
        while True:
            progress(min(1.0, (time.perf_counter() - began) / seconds))
            await asyncio.sleep(PROGRESS_INTERVAL_S)

    ticker = asyncio.ensure_future(tick(progress)) if progress else None
    try:
        yield
    finally:
        if ticker:
            ticker.cancel()
