"""The measured or predicted behaviour of each quorum configuration."""

from bisect import bisect
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import product
from math import inf, isnan, nan
from typing import Any, NamedTuple

import numpy as np

from dynamo.model.stale_reads import weigh_evidence
from dynamo.toolkit.staleness.regions import RegionOutlook
from dynamo.toolkit.staleness.wars import (
    P99,
    TAIL_QUANTILE,
    Array,
    Trials,
    estimate_error_ms,
    find_quantile,
)
from dynamo_bench.harness.histogram import LatencyHistogram
from dynamo_bench.harness.measure import build_histogram
from dynamo_bench.harness.result import READING, WRITING, BenchResult

USUAL_N = 3
AGES_MS = (0.0, *np.geomspace(0.1, 100_000, 121).tolist())
"""Write ages at which the model is evaluated; values between them are interpolated."""


class QuorumChoice(NamedTuple):
    n: int
    r: int
    w: int
    read_p99_ms: float
    write_p99_ms: float
    stale: Sequence[tuple[float, float]]
    """(ms since acknowledgement, fraction of reads that miss the write), by age."""
    failed: Mapping[str, float]
    """Failed fraction by fault; empty if not measured."""
    sloppy: bool | None = None
    """None lets the quorums decide."""
    read_p50_ms: float = nan
    write_p50_ms: float = nan
    read_error_ms: float = 0.0
    """Half the 95 % confidence interval of `read_p99_ms`; 0 for published delays."""
    write_error_ms: float = 0.0
    probed: tuple[int, int] | None = None
    """After a trial: how many reads after a write missed it, and how many there were."""
    unsteady: Sequence[tuple[str, float, float]] = ()
    """After a trial: the operations whose median may be far off, with its range in ms."""
    probe_age_ms: float = 0.0
    """How long after its write each read of `probed` started."""
    source: str = "model"
    """Where the latencies come from: `model`, `sweep` or `trial`."""
    unmeasured: Sequence[str] = ()
    """After a trial: the operations that it had none of, whose latencies remain modelled."""
    read_p999_ms: float = nan
    write_p999_ms: float = nan
    read_samples: int | None = None
    """The measurements that the read latencies rest on; None for published delays."""
    write_samples: int | None = None
    pr: int | None = None
    """As in `TableConfig`; known only for a running cluster."""

    def describe_source(self) -> str:
        return ", ".join([self.source, *(f"{name}s modelled" for name in self.unmeasured)])

    @property
    def is_strict(self) -> bool:
        """Whether the table must be strict: fallback nodes break the overlap of R + W > N."""
        return self.r + self.w > self.n if self.sloppy is None else not self.sloppy

    @property
    def is_never_stale(self) -> bool:
        return self.is_strict and self.r + self.w > self.n

    @property
    def allows_partial_reads(self) -> bool:
        return self.pr is not None and self.pr < self.r

    def get_p999_ms(self, operation: str) -> float:
        return self.read_p999_ms if operation == "read" else self.write_p999_ms

    def weigh_p99_ms(self, read_share: float) -> float:
        """Return the mean of the read and the write p99; infinite if no request succeeds."""
        mean_ms = read_share * self.read_p99_ms + (1 - read_share) * self.write_p99_ms
        return inf if isnan(mean_ms) else mean_ms

    def weigh_cost(self, read_share: float, usual_n: int) -> float:
        """Like `weigh_p99_ms`, but more copies than usual must be faster in proportion."""
        return self.weigh_p99_ms(read_share) * max(1.0, self.n / usual_n)

    def stale_after(self, age_ms: float) -> float:
        """Interpolate the stale fraction at `age_ms` after a write."""
        at = bisect(self.stale, (age_ms, 2.0))
        if at in (0, len(self.stale)):
            return self.stale[min(at, len(self.stale) - 1)][1] if self.stale else 0.0
        (left, before), (right, after) = self.stale[at - 1 : at + 1]
        return before + (after - before) * (age_ms - left) / (right - left)


def choices_from_results(results: Iterable[BenchResult]) -> list[QuorumChoice]:
    """Summarize the results of one workload and delay matrix; latencies are without faults."""
    results = list(results)
    failed: dict[tuple[int, int, int], dict[str, float]] = {}
    for result in results:
        failed.setdefault(result.setup[1:4], {})[result.setup.fault] = result.failed_share
    return [
        QuorumChoice(
            *result.setup[1:4],
            result.reading.p99_ms,
            result.writing.p99_ms,
            estimate_staleness(result),
            failed[result.setup[1:4]],
            None if result.setup.sloppy else False,
            result.reading.p50_ms,
            result.writing.p50_ms,
            _estimate_result_error_ms(result, READING),
            _estimate_result_error_ms(result, WRITING),
            source="sweep",
            read_p999_ms=result.reading.p999_ms,
            write_p999_ms=result.writing.p999_ms,
            read_samples=result.reading.operations,
            write_samples=result.writing.operations,
        )
        for result in results
        if result.setup.fault == "none"
    ]


def choices_from_model(trials: Trials) -> list[QuorumChoice]:
    n = len(trials.committed)
    reads, writes = (
        [_find_percentiles(name, row) for row in times]
        for name, times in (("read", trials.answered), ("write", trials.committed))
    )
    choices = []
    for r, w in product(range(1, n + 1), repeat=2):
        shares = trials.stale_shares(r, w, np.array(AGES_MS)).tolist()
        stale = list(zip(AGES_MS, shares, strict=True))
        latencies = reads[r - 1] | writes[w - 1]
        choices.append(QuorumChoice(n, r, w, stale=stale, failed={}, **latencies))
    return choices


def _find_percentiles(operation: str, samples: Array) -> dict[str, Any]:
    shares = {"p50": 0.5, "p99": P99, "p999": TAIL_QUANTILE}
    return {f"{operation}_{name}_ms": find_quantile(samples, at) for name, at in shares.items()}


def choice_from_outlook(n: int, r: int, w: int, outlook: RegionOutlook) -> QuorumChoice:
    """Return the quorums as the users of one region see them."""
    return QuorumChoice(
        n,
        r,
        w,
        outlook.read_p99_ms,
        outlook.write_p99_ms,
        list(zip(AGES_MS, outlook.stale.tolist(), strict=True)),
        {},
        read_p50_ms=outlook.read_p50_ms,
        write_p50_ms=outlook.write_p50_ms,
        read_p999_ms=outlook.read_p999_ms,
        write_p999_ms=outlook.write_p999_ms,
    )


def with_latencies(
    choice: QuorumChoice, reads: tuple[Array, int], writes: tuple[Array, int]
) -> QuorumChoice:
    """Replace the latencies. Each pair is samples in ms, and the measurements that they rest on."""
    figures: dict[str, Any] = {}
    for name, (samples, count) in (("read", reads), ("write", writes)):
        figures[f"{name}_samples"] = count
        if len(samples):
            figures |= _find_percentiles(name, samples)
            figures[f"{name}_error_ms"] = estimate_error_ms(partial(find_quantile, samples), count)
    return choice._replace(**figures)


def _estimate_result_error_ms(result: BenchResult, kinds: Sequence[str]) -> float:
    histogram = build_histogram()
    for kind in result.kinds.keys() & kinds:
        histogram.add(LatencyHistogram.decode(result.kinds[kind].histogram))
    return estimate_error_ms(
        lambda share: histogram.get_value_at_percentile(100 * share) / 1000,
        histogram.get_total_count(),
    )


def estimate_staleness(result: BenchResult) -> list[tuple[float, float]]:
    """A sweep is a trial at each age."""
    if result.curve is None or not result.curve.steps:
        return []
    reads = result.curve.reads / len(result.curve.steps)
    return [
        (t_ms, weigh_evidence(model or 0.0, trial=(observed * reads, reads)).share)
        for t_ms, observed, model in result.curve.steps
    ]
