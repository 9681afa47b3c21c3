"""Formats sweep results as tables."""

from collections.abc import Iterator, Sequence
from itertools import groupby

from rich.box import SIMPLE_HEAD
from rich.table import Table

from dynamo.util.quantities import format_percentage
from dynamo_bench.harness.ladder import is_rising
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.output import numeric_columns
from dynamo_bench.harness.result import BenchResult
from dynamo_bench.tuning.sweep.grid import VERSIONS
from dynamo_bench.tuning.sweep.network_faults import FAULTS

SPEED = ("read\np50", "p99", "p99.9\nms", "write\np50", "p99", "p99.9\nms", "at most\n/s", "failed")
FRESHNESS = (
    "siblings",
    "stale\nat once",
    "last after\nms",
    "behind by\n1 version",
    *(f"by {versions}" for versions in range(2, VERSIONS + 1)),
)


def result_tables(results: Sequence[BenchResult]) -> Iterator[Table]:
    """Yield two tables per workload and condition, to fit in 80 columns."""
    for (workload, delays, fault), group in groupby(sorted(results, key=_group_key), _group_key):
        members, conditions = list(group), f"{workload}, fault: {FAULTS[fault]}, delays: {delays}"
        for title, headers, row in (
            (conditions, SPEED, format_speed),
            (None, FRESHNESS, format_freshness),
        ):
            table = Table(
                *numeric_columns("N", "R", "W", *headers),
                title=title,
                title_justify="left",
                box=SIMPLE_HEAD,
                padding=(0, 0, 0, 1),
            )
            for result in members:
                table.add_row(*map(str, result.setup[1:4]), *row(result))
            yield table


def format_speed(result: BenchResult) -> list[str]:
    """Return the SPEED columns. `+` marks throughput still rising at the highest concurrency."""
    peak = "" if result.capacity_per_s is None else f"{result.capacity_per_s:,.0f}"
    latencies = *_latencies(result.reading), *_latencies(result.writing)
    return [
        *latencies,
        peak + "+" * is_rising(result.ladder),
        format_percentage(result.failed_share, 2),
    ]


def format_freshness(result: BenchResult) -> list[str]:
    """Return the FRESHNESS columns; `last after` is the greatest age with a stale read."""
    curve, siblings = result.curve, format_percentage(result.sibling_share, 2)
    if curve is None:
        return [siblings, *[""] * (len(FRESHNESS) - 1)]
    late = [step.t_ms for step in curve.steps if step.observed]
    behind = [*curve.behind[1:], *[0.0] * VERSIONS][:VERSIONS]
    return [
        siblings,
        format_percentage(curve.steps[0].observed, 1),
        f"{late[-1]:,.0f}" if late else "never",
        *(format_percentage(share, 2) for share in behind),
    ]


def _group_key(result: BenchResult) -> tuple[str, str, int]:
    return result.traffic.workload, result.setup.delays, FAULTS.index(result.setup.fault)


def _latencies(stats: LatencyStats) -> list[str]:
    percentiles = stats.p50_ms, stats.p99_ms, stats.p999_ms
    return [f"{ms:,.1f}" if stats.operations else "" for ms in percentiles]
