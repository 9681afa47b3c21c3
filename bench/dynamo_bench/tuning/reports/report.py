"""The HTML report of a sweep: recommendations, charts, tables and the paper's experiments."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from dynamo.util.quantities import format_decimal
from dynamo_bench.harness.result import BenchResult
from dynamo_bench.performance.paper.document import Experiment
from dynamo_bench.tuning.advice import rank_choices
from dynamo_bench.tuning.choices import QuorumChoice, choices_from_results
from dynamo_bench.tuning.reports.drawing import Chart
from dynamo_bench.tuning.reports.page import (
    render_figure,
    render_heading,
    render_list,
    render_page,
    render_paragraph,
    render_table,
)
from dynamo_bench.tuning.reports.sweep import FAULTS, build_charts
from dynamo_bench.tuning.requirements import FaultTolerance, Requirements, StalenessLimit
from dynamo_bench.tuning.sweep.report import FRESHNESS, SPEED, format_freshness, format_speed
from dynamo_bench.tuning.traffic import TrafficSummary

CAPTIONS = {
    "throughput": (
        "Latency and throughput",
        "Latency at the sweep's fixed rate against peak closed-loop throughput; lower right is "
        "better. Unlabelled points are listed in the table below.",
    ),
    "load": (
        "Latency as the load grows",
        "The first point of a line is the sweep's fixed rate; the others are closed loops, with "
        "concurrency growing fourfold. A line turns upwards where the machines saturate.",
    ),
    "trade": (
        "Latency and staleness",
        "The line is the Pareto front. Staleness is as measured, or as modelled where the sample "
        "is too small to refute the model.",
    ),
    "staleness": (
        "How long reads may miss a write",
        "Shown for R + W ≤ N, where quorums need not overlap.",
    ),
    "faults": (
        "Availability under faults",
        "Faults start before the measurement, so failure detection time is not included.",
    ),
}
"""Title and explanation, by the first word of a chart's name."""

NO_FAILURE = FaultTolerance(0, "node")
ONE_NODE = FaultTolerance(1, "node")


class Section(NamedTuple):
    """Comparable results: one workload and one delay matrix."""

    workload: str
    delays: str
    results: Sequence[BenchResult]

    @property
    def title(self) -> str:
        topology = (
            "no added delay" if self.delays == "none" else f"inter-zone delays ({self.delays})"
        )
        return f"{self.workload}, {topology}"

    @property
    def charts(self) -> dict[str, Chart]:
        """Charts by a name that is unique across sections."""
        return {
            f"{name} {self.workload} {self.delays}": chart
            for name, chart in build_charts(self.results).items()
        }


def group_sections(results: Iterable[BenchResult]) -> list[Section]:

    def group_key(result: BenchResult) -> tuple[str, str]:
        return result.traffic.workload, result.setup.delays

    def sort_key(result: BenchResult) -> tuple[object, ...]:
        return group_key(result), result.setup[1:4], result.setup.fault

    return [
        Section(*names, list(group))
        for names, group in groupby(sorted(results, key=sort_key), key=group_key)
    ]


def render_report(results: Sequence[BenchResult], experiments: Sequence[Experiment] = ()) -> str:
    parts = [render_paragraph(_describe_run(results), muted=True)] if results else []
    for section in group_sections(results):
        parts += [render_heading(section.title), *_warn_unsteady(section.results)]
        parts.append(render_list(recommend(choices_from_results(section.results))))
        for name, chart in section.charts.items():
            kind, n, *_ = name.split()
            title, caption = CAPTIONS[kind]
            copies = (
                f", N={n[1:]}" if len({result.setup.n for result in section.results}) > 1 else ""
            )
            parts.append(render_figure(name, title + copies * (kind != "faults"), caption, chart))
        parts.append(
            _render_details("All latencies and rates", SPEED, format_speed, section.results)
        )
        parts.append(
            _render_details(
                "Stale reads, and by how many versions",
                FRESHNESS,
                format_freshness,
                section.results,
            )
        )
    if experiments:
        parts.append(render_heading("The Dynamo paper's experiments on this store"))
    for experiment in experiments:
        parts += [
            render_heading(experiment.title, 3),
            render_paragraph(f"{experiment.section}. {experiment.paper}", muted=True),
        ]
        parts.append(render_paragraph(experiment.how))
        for table in experiment.tables:
            text_columns = [at for at, column in enumerate(table.columns) if not column.format]
            headers = [column.header for column in table.columns]
            parts.append(render_table(headers, table.format_rows(), table.caption, text_columns))
        parts.append(render_paragraph(experiment.provenance, muted=True))
    return render_page("Which N, R and W?" if results else "The Dynamo paper's experiments", parts)


def recommend(choices: Sequence[QuorumChoice]) -> Iterator[tuple[str, str]]:
    """Yield a configuration and its rationale for three common requirements."""
    overlapping = [choice for choice in choices if choice.r + choice.w > choice.n]
    bounded_staleness = Requirements(stale=StalenessLimit(0.001, 100.0), tolerance=ONE_NODE)
    for condition, candidates, requirements in (
        (
            "if every read must show the last write, and a node may die",
            overlapping,
            Requirements(tolerance=ONE_NODE),
        ),
        ("if a read may miss a write for 100 ms, and a node may die", choices, bounded_staleness),
        ("if only latency matters", choices, Requirements(tolerance=NO_FAILURE)),
    ):
        if not candidates:
            continue
        best, *_ = rank_choices(candidates, requirements, TrafficSummary())
        choice = best.choice
        text = (
            f"{condition}. At the 99th percentile reads take {format_decimal(choice.read_p99_ms)} "
            f"ms, writes {format_decimal(choice.write_p99_ms)} ms."
        )
        if best.lacks:
            text += f" No configuration qualifies; this is the closest: {'; '.join(best.lacks)}."
        elif best.gives_up:
            text += f" Trade-offs: {'; '.join(best.gives_up)}."
        percent = re.sub(r" ?%", "\N{NO-BREAK SPACE}%", text)
        yield f"N={choice.n} R={choice.r} W={choice.w}", percent


def _describe_run(results: Sequence[BenchResult]) -> str:
    first, last = results[0], max(results, key=lambda result: str(result.machine["date"]))
    machine, setup, traffic = last.machine, first.setup, first.traffic
    load = f"{traffic.rate:,.0f} operations per second" if traffic.rate else "a closed loop"
    commit = f", commit {machine['commit']}" if machine.get("commit") else ""
    return (
        f"{len(results)} measurements until {str(machine['date'])[:16].replace('T', ' ')} UTC on "
        f"{machine['cores']} cores ({machine['processor']}){commit}: {setup.nodes} nodes, "
        f"{setup.durability or 'unknown'} durability, {traffic.keys:,} items of "
        f"{traffic.value_bytes:,} bytes, {load}."
    )


def _warn_unsteady(results: Sequence[BenchResult]) -> list[str]:
    count = sum(not result.is_steady for result in results)
    if not count:
        return []
    text = f"{count} of {len(results)} measurements did not reach a steady state."
    return [render_paragraph(text, muted=True)]


def _render_details(
    title: str,
    headers: Sequence[str],
    row: Callable[[BenchResult], list[str]],
    results: Sequence[BenchResult],
) -> str:
    rows = [
        [*map(str, result.setup[1:4]), FAULTS[result.setup.fault], *row(result)]
        for result in results
    ]
    table = render_table(["N", "R", "W", "fault", *headers], rows, text_columns=(3,))
    return f"<details><summary>{title}</summary>{table}</details>"
