"""The HTML report of a sweep: recommendations, charts, tables and the paper's experiments."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from dynamo_bench.harness.result import Cell
from dynamo_bench.paper.document import Found
from dynamo_bench.reports.drawing import Chart
from dynamo_bench.reports.page import figure_of, heading, items, page, paragraph, table_of
from dynamo_bench.reports.sweep import FAULTS, charts_of
from dynamo_bench.tuning.advice import ranked
from dynamo_bench.tuning.choices import Choice, measured
from dynamo_bench.tuning.requirements import Away, Stale, Wants
from dynamo_bench.tuning.sweep.report import FRESHNESS, SPEED, freshness, speed
from dynamo_bench.tuning.traffic import Traffic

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
        "The line is the Pareto front. Staleness is the higher of the measured and modelled value.",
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

ONE_NODE = Away(1, "node")


class Section(NamedTuple):
    """Comparable results: one workload and one delay matrix."""

    workload: str
    delays: str
    cells: Sequence[Cell]

    @property
    def title(self) -> str:
        topology = "no added delay" if self.delays == "none" else f"inter-zone delays ({self.delays})"
        return f"{self.workload}, {topology}"

    @property
    def charts(self) -> dict[str, Chart]:
        """Charts by a name that is unique across sections."""
        return {
            f"{name} {self.workload} {self.delays}": chart
            for name, chart in charts_of(self.cells).items()
        }


def sections_of(cells: Iterable[Cell]) -> list[Section]:

    def group_key(cell: Cell) -> tuple[str, str]:
        return cell.traffic.workload, cell.setup.delays

    def sort_key(cell: Cell) -> tuple[object, ...]:
        return group_key(cell), cell.setup[1:4], cell.setup.fault

    return [
        Section(*names, list(group))
        for names, group in groupby(sorted(cells, key=sort_key), key=group_key)
    ]


def report(cells: Sequence[Cell], experiments: Sequence[Found] = ()) -> str:
    parts = [paragraph(_describe_run(cells), muted=True)] if cells else []
    for section in sections_of(cells):
        parts += [heading(section.title), *_warn_unsteady(section.cells)]
        parts.append(items(advice(measured(section.cells))))
        for name, chart in section.charts.items():
            kind, n, *_ = name.split()
            title, caption = CAPTIONS[kind]
            copies = f", N={n[1:]}" if len({cell.setup.n for cell in section.cells}) > 1 else ""
            parts.append(figure_of(name, title + copies * (kind != "faults"), caption, chart))
        parts.append(_render_details("All latencies and rates", SPEED, speed, section.cells))
        parts.append(
            _render_details(
                "Stale reads, and by how many versions", FRESHNESS, freshness, section.cells
            )
        )
    if experiments:
        parts.append(heading("The Dynamo paper's experiments on this store"))
    for experiment in experiments:
        parts += [
            heading(experiment.title, 3),
            paragraph(f"{experiment.section}. {experiment.paper}", muted=True),
        ]
        parts.append(paragraph(experiment.how))
        for table in experiment.tables:
            text_columns = [at for at, column in enumerate(table.columns) if not column.format]
            headers = [column.header for column in table.columns]
            parts.append(table_of(headers, table.format_rows(), table.caption, text_columns))
        parts.append(paragraph(experiment.provenance, muted=True))
    return page("Which N, R and W?" if cells else "The Dynamo paper's experiments", parts)


def advice(choices: Sequence[Choice]) -> Iterator[tuple[str, str]]:
    """Yield a configuration and its rationale for three common requirements."""
    overlapping = [choice for choice in choices if choice.r + choice.w > choice.n]
    bounded_staleness = Wants(stale=Stale(0.001, 100.0), tolerance=ONE_NODE)
    for condition, candidates, wants in (
        (
            "if every read must show the last write, and a node may die",
            overlapping,
            Wants(tolerance=ONE_NODE),
        ),
        ("if a read may miss a write for 100 ms, and a node may die", choices, bounded_staleness),
        ("if only latency matters", choices, Wants()),
    ):
        if not candidates:
            continue
        best, *_ = ranked(candidates, wants, Traffic())
        choice = best.choice
        text = (
            f"{condition}. At the 99th percentile reads take {choice.read_p99_ms:.3g} ms, writes "
            f"{choice.write_p99_ms:.3g} ms."
        )
        if best.lacks:
            text += f" No configuration qualifies; this is the closest: {'; '.join(best.lacks)}."
        elif best.gives_up:
            text += f" Trade-offs: {'; '.join(best.gives_up)}."
        percent = re.sub(r" ?%", "\N{NO-BREAK SPACE}%", text)
        yield f"N={choice.n} R={choice.r} W={choice.w}", percent


def _describe_run(cells: Sequence[Cell]) -> str:
    first, last = cells[0], max(cells, key=lambda cell: str(cell.machine["date"]))
    machine, setup, traffic = last.machine, first.setup, first.traffic
    load = f"{traffic.rate:,.0f} operations per second" if traffic.rate else "a closed loop"
    commit = f", commit {machine['commit']}" if machine.get("commit") else ""
    return (
        f"{len(cells)} measurements until {str(machine['date'])[:16].replace('T', ' ')} UTC on "
        f"{machine['cores']} cores ({machine['processor']}){commit}: {setup.nodes} nodes, "
        f"{setup.durability or 'unknown'} durability, {traffic.keys:,} items of "
        f"{traffic.value_bytes:,} bytes, {load}."
    )


def _warn_unsteady(cells: Sequence[Cell]) -> list[str]:
    count = sum(not cell.is_steady for cell in cells)
    if not count:
        return []
    text = f"{count} of {len(cells)} measurements did not reach a steady state."
    return [paragraph(text, muted=True)]


def _render_details(
    title: str, headers: Sequence[str], row: Callable[[Cell], list[str]], cells: Sequence[Cell]
) -> str:
    rows = [[*map(str, cell.setup[1:4]), FAULTS[cell.setup.fault], *row(cell)] for cell in cells]
    table = table_of(["N", "R", "W", "fault", *headers], rows, text_columns=(3,))
    return f"<details><summary>{title}</summary>{table}</details>"
