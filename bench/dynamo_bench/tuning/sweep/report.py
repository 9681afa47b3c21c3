"""Formats sweep results as tables."""

from collections.abc import Iterator, Sequence
from itertools import groupby

from rich.box import SIMPLE_HEAD
from rich.table import Table

from dynamo_bench.harness.measure import Figures
from dynamo_bench.harness.result import Cell
from dynamo_bench.reports.terminal import numbers
from dynamo_bench.tuning.sweep.grid import VERSIONS
from dynamo_bench.tuning.sweep.network_faults import FAULTS
from dynamo_bench.workloads.ladder import is_rising

SPEED = ("read\np50", "p99", "p99.9\nms", "write\np50", "p99", "p99.9\nms", "at most\n/s", "failed")
FRESHNESS = (
    "siblings", "stale\nat once", "last after\nms", "behind by\n1 version",
    *(f"by {versions}" for versions in range(2, VERSIONS + 1)),
)


def cell_tables(cells: Sequence[Cell]) -> Iterator[Table]:
    """Yield two tables per workload and condition, to fit in 80 columns."""
    for (workload, delays, fault), group in groupby(sorted(cells, key=_group_key), _group_key):
        members, weather = list(group), f"{workload}, fault: {FAULTS[fault]}, delays: {delays}"
        for title, headers, row in ((weather, SPEED, speed), (None, FRESHNESS, freshness)):
            table = Table(
                *numbers("N", "R", "W", *headers),
                title=title,
                title_justify="left",
                box=SIMPLE_HEAD,
                padding=(0, 0, 0, 1),
            )
            for cell in members:
                table.add_row(*map(str, cell.setup[1:4]), *row(cell))
            yield table


def speed(cell: Cell) -> list[str]:
    """Return the SPEED columns. `+` marks throughput still rising at the highest concurrency."""
    peak = "" if cell.capacity_per_s is None else f"{cell.capacity_per_s:,.0f}"
    latencies = *_latencies(cell.reading), *_latencies(cell.writing)
    return [*latencies, peak + "+" * is_rising(cell.ladder), f"{cell.failed_share:.2%}"]


def freshness(cell: Cell) -> list[str]:
    """Return the FRESHNESS columns; `last after` is the greatest age with a stale read."""
    curve, siblings = cell.curve, f"{cell.sibling_share:.2%}"
    if curve is None:
        return [siblings, *[""] * (len(FRESHNESS) - 1)]
    late = [step.t_ms for step in curve.steps if step.observed]
    behind = [*curve.behind[1:], *[0.0] * VERSIONS][:VERSIONS]
    return [
        siblings, f"{curve.steps[0].observed:.1%}", f"{late[-1]:,.0f}" if late else "never",
        *(f"{share:.2%}" for share in behind),
    ]


def _group_key(cell: Cell) -> tuple[str, str, int]:
    return cell.traffic.workload, cell.setup.delays, FAULTS.index(cell.setup.fault)


def _latencies(figures: Figures) -> list[str]:
    percentiles = figures.p50_ms, figures.p99_ms, figures.p999_ms
    return [f"{ms:,.1f}" if figures.operations else "" for ms in percentiles]
