"""Turn the samples of a run into figures and verdicts."""

import math
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.shop.gameday.phases import CAPACITY, PEAK, Phase
from dynamo_bench.shop.gameday.visitors import Kind, Outcome, Sample

CHECKOUT_P99_MS = 500
MEMORY_BYTES_MAX = 2 * 10**9
OVERLOAD_SHARE = 0.05
"""Capacity counts as exceeded if more of the peak's browsing was shed or failed."""
CALM_SHARE = 0.1
"""The shop has recovered only if this last part of the phase was free of trouble."""


class Period(NamedTuple):
    """When a phase ran, on the monotonic clock."""

    phase: Phase
    start_s: float
    end_s: float
    fault_end_s: float


class PhaseResult(NamedTuple):
    """Field names are keys in JSON output. Shares are of browsing requests."""

    name: str
    factor: int
    offered_per_s: float
    served_per_s: float
    shed_share: float
    degraded_share: float
    failed_share: float
    checkouts: int
    failed_checkouts: int
    checkout_p99_ms: float | None
    """None if there was no checkout, or if more than 1% failed."""
    recovered: bool | None
    """None without a fault."""
    recovery_s: float | None
    """From the end of the fault to the last request in trouble."""


def summarize_phase(period: Period, all_samples: Sequence[Sample]) -> PhaseResult:
    samples = [each for each in all_samples if period.start_s <= each.start_s < period.end_s]
    seconds, phase = period.end_s - period.start_s, period.phase
    browsing = Counter(each.outcome for each in samples if each.kind is Kind.BROWSE)
    checkouts = [each for each in samples if each.kind is Kind.CHECKOUT]
    served = sum(each.outcome in (Outcome.SERVED, Outcome.DEGRADED) for each in samples)
    recovery_s = _measure_recovery_s(period, samples) if phase.fault else None

    def share(outcome: Outcome) -> float:
        return round(browsing[outcome] / max(browsing.total(), 1), 4)

    return PhaseResult(
        phase.name,
        phase.factor,
        round(len(samples) / seconds, 1),
        round(served / seconds, 1),
        share(Outcome.SHED),
        share(Outcome.DEGRADED),
        share(Outcome.FAILED),
        len(checkouts),
        sum(each.outcome is not Outcome.SERVED for each in checkouts),
        compute_p99_ms(checkouts),
        recovery_s is not None if phase.fault else None,
        recovery_s,
    )


def compute_p99_ms(samples: Sequence[Sample]) -> float | None:
    """Return the nearest-rank percentile of the checkouts. A failed one counts as infinite."""
    checkouts = (each for each in samples if each.kind is Kind.CHECKOUT)
    latencies_ms = sorted(map(_measure_latency_ms, checkouts)) or [math.inf]
    p99_ms = latencies_ms[math.ceil(0.99 * len(latencies_ms)) - 1]
    return round(p99_ms, 1) if math.isfinite(p99_ms) else None


def is_capacity_exceeded(results: Sequence[PhaseResult]) -> bool:
    """Judge by the peak without a fault."""
    peak = next(each for each in results if each.factor == PEAK and each.recovered is None)
    return peak.shed_share + peak.failed_share > OVERLOAD_SHARE


def check_targets(
    results: Sequence[PhaseResult], samples: Sequence[Sample], memory_bytes: int
) -> list[Verdict]:
    checkouts = [each for each in samples if each.kind is Kind.CHECKOUT]
    p99_ms = compute_p99_ms(checkouts)
    failed = sum(each.outcome is not Outcome.SERVED for each in checkouts)
    latency = "no p99" if p99_ms is None else f"{p99_ms:.0f} ms"
    lasting = [each.name for each in results if each.recovered is False]
    slowest_s = max((each.recovery_s or 0 for each in results), default=0)
    return [
        Verdict(
            f"checkout p99 is under {CHECKOUT_P99_MS} ms",
            p99_ms is not None and p99_ms < CHECKOUT_P99_MS,
            f"{latency} over {len(checkouts)} checkouts, of which {failed} failed",
        ),
        Verdict(
            "the shop recovers",
            not lasting,
            f"not within {', '.join(lasting)}" if lasting else f"within {slowest_s:g} s",
        ),
        Verdict(
            f"memory stays under {MEMORY_BYTES_MAX / 1e9:g} GB",
            memory_bytes < MEMORY_BYTES_MAX,
            f"{memory_bytes / 1e9:.2f} GB (PSS of all processes, including the store)",
        ),
    ]


def _measure_latency_ms(sample: Sample) -> float:
    return (sample.end_s - sample.start_s) * 1000 if sample.outcome is Outcome.SERVED else math.inf


def _measure_recovery_s(period: Period, samples: Sequence[Sample]) -> float | None:
    """Trouble is a failure or a late checkout and, below capacity, any shedding or degradation."""

    def is_trouble(sample: Sample) -> bool:
        if sample.kind is Kind.CHECKOUT:
            return _measure_latency_ms(sample) >= CHECKOUT_P99_MS
        if period.phase.factor < CAPACITY:
            return sample.outcome is not Outcome.SERVED
        return sample.outcome is Outcome.FAILED

    last_s = max((each.start_s for each in samples if is_trouble(each)), default=period.start_s)
    if last_s > period.end_s - CALM_SHARE * (period.end_s - period.start_s):
        return None
    return round(max(last_s - period.fault_end_s, 0), 1)
