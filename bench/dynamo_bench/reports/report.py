"""The report of a sweep: what to take, what it looks like, and all figures.

cells ─▶ those of one load with one matrix of delays ─▶ advice in words · charts · a table
experiments of the paper ─▶ their tables
"""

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
        "Down is quicker, right is more. Latencies at the rate of the sweep, the most operations "
        "a second from closed loops. Points without room for a name are in the table below.",
    ),
    "load": (
        "Latency as the load grows",
        "The first point of a line is the rate of the sweep; the others are closed loops, each "
        "with four times as many in flight. Where it turns upwards the machines are the limit.",
    ),
    "trade": (
        "What freshness costs",
        "No configuration on the line is beaten by another in both respects; those above it are. "
        "Stale reads as measured or as the model has them, whichever are more.",
    ),
    "staleness": (
        "How long reads may miss a write",
        "Only where R + W ≤ N; elsewhere no read should.",
    ),
    "faults": (
        "Operations that succeeded while something was wrong",
        "From before the measurement began; what happens in the moment of a failure is not in it.",
    ),
}
"""Title and explanation, by the first word of a chart's name."""

ONE_NODE = Away(1, "node")


class Section(NamedTuple):
    """Cells that can be compared: one load, one matrix of delays."""

    workload: str
    delays: str
    cells: Sequence[Cell]

    @property
    def title(self) -> str:
        """For people."""
        far = "nodes side by side" if self.delays == "none" else f"zones apart ({self.delays})"
        return f"{self.workload}, {far}"

    @property
    def charts(self) -> dict[str, Chart]:
        """By names that differ from those of other sections."""
        return {
            f"{name} {self.workload} {self.delays}": chart
            for name, chart in charts_of(self.cells).items()
        }


def sections_of(cells: Iterable[Cell]) -> list[Section]:
    """In the order of their names."""

    def alike(cell: Cell) -> tuple[str, str]:
        return cell.traffic.workload, cell.setup.delays

    def place(cell: Cell) -> tuple[object, ...]:
        return alike(cell), cell.setup[1:4], cell.setup.fault

    return [Section(*names, list(of)) for names, of in groupby(sorted(cells, key=place), key=alike)]


def report(cells: Sequence[Cell], experiments: Sequence[Found] = ()) -> str:
    """The whole page."""
    parts = [paragraph(_where(cells), muted=True)] if cells else []
    for section in sections_of(cells):
        parts += [heading(section.title), *_unsteady(section.cells)]
        parts.append(items(advice(measured(section.cells))))
        for name, chart in section.charts.items():
            kind, n, *_ = name.split()
            title, caption = CAPTIONS[kind]
            copies = f", N={n[1:]}" if len({cell.setup.n for cell in section.cells}) > 1 else ""
            parts.append(figure_of(name, title + copies * (kind != "faults"), caption, chart))
        parts.append(_figures("All latencies and rates", SPEED, speed, section.cells))
        parts.append(
            _figures("Stale reads, and by how many versions", FRESHNESS, freshness, section.cells)
        )
    if experiments:
        parts.append(heading("The Dynamo paper's experiments on this store"))
    for found in experiments:
        parts += [heading(found.title, 3), paragraph(f"{found.section}. {found.paper}", muted=True)]
        parts.append(paragraph(found.how))
        for table in found.tables:
            words = [at for at, column in enumerate(table.columns) if not column.format]
            headers = [column.header for column in table.columns]
            parts.append(table_of(headers, table.written(), table.caption, words))
        parts.append(paragraph(found.where, muted=True))
    return page("Which N, R and W?" if cells else "The Dynamo paper's experiments", parts)


def advice(choices: Sequence[Choice]) -> Iterator[tuple[str, str]]:
    """What to take, by what one wants: the configuration, and why."""
    whole = [choice for choice in choices if choice.r + choice.w > choice.n]
    soon = Wants(stale=Stale(0.001, 100.0), away=ONE_NODE)
    for wish, among, wants in (
        ("if every read must show the last write, and a node may die", whole, Wants(away=ONE_NODE)),
        ("if a read may miss a write for 100 ms, and a node may die", choices, soon),
        ("if nothing counts but speed", choices, Wants()),
    ):
        if not among:
            continue
        best, *_ = ranked(among, wants, Traffic())
        choice = best.choice
        said = (
            f"{wish}. At the 99th percentile reads take {choice.read_p99_ms:.3g} ms, writes "
            f"{choice.write_p99_ms:.3g} ms."
        )
        if best.lacks:
            said += f" None does all of that; this one is closest, but {'; '.join(best.lacks)}."
        elif best.gives_up:
            said += f" What it gives up: {'; '.join(best.gives_up)}."
        percent = re.sub(r" ?%", "\N{NO-BREAK SPACE}%", said)
        yield f"N={choice.n} R={choice.r} W={choice.w}", percent


def _where(cells: Sequence[Cell]) -> str:
    first, last = cells[0], max(cells, key=lambda cell: str(cell.machine["date"]))
    machine, setup, traffic = last.machine, first.setup, first.traffic
    asked = f"{traffic.rate:,.0f} operations a second" if traffic.rate else "a closed loop"
    commit = f", commit {machine['commit']}" if machine.get("commit") else ""
    return (
        f"{len(cells)} measurements until {str(machine['date'])[:16].replace('T', ' ')} UTC on "
        f"{machine['cores']} cores ({machine['processor']}){commit}: {setup.nodes} nodes, "
        f"{setup.durability or 'unknown'} durability, {traffic.keys:,} items of "
        f"{traffic.value_bytes:,} bytes, {asked}."
    )


def _unsteady(cells: Sequence[Cell]) -> list[str]:
    count = sum(not cell.is_steady for cell in cells)
    if not count:
        return []
    said = f"{count} of {len(cells)} measurements were not steady: latencies changed meanwhile."
    return [paragraph(said, muted=True)]


def _figures(
    title: str, headers: Sequence[str], row: Callable[[Cell], list[str]], cells: Sequence[Cell]
) -> str:
    rows = [[*map(str, cell.setup[1:4]), FAULTS[cell.setup.fault], *row(cell)] for cell in cells]
    table = table_of(["N", "R", "W", "meanwhile", *headers], rows, words=(3,))
    return f"<details><summary>{title}</summary>{table}</details>"
