"""Prints a recommendation."""

from pathlib import Path

from rich.table import Table
from rich.text import Text

from dynamo_bench.harness import output
from dynamo_bench.tuning.advice import Advice, build_ranking_table
from dynamo_bench.tuning.live import comparison
from dynamo_bench.tuning.live.recommendation import Recommendation
from dynamo_bench.tuning.live.rehearsing import COUNTS, RehearsalReport
from dynamo_bench.tuning.regions.advice import RegionalAdvice
from dynamo_bench.tuning.regions.report import outlooks_table, ranking_table


def show(
    advice: Recommendation,
    table: str,
    report: Path | None,
    *,
    as_json: bool,
    shows_all: bool = False,
) -> None:
    if as_json:
        output.print_json(advice.as_json())
    else:
        _print(advice, shows_all=shows_all)
    if report:
        from dynamo_bench.tuning.live.handout import render_handout  # it loads matplotlib

        report.write_text(render_handout(advice, table), encoding="utf-8")


def _print(advice: Recommendation, *, shows_all: bool) -> None:
    out = output.create_console()

    def print_lines(*lines: str, style: str = "") -> None:
        for line in lines:
            out.print(line, style=style, markup=False, highlight=False, soft_wrap=True)

    print_lines(advice.headline, style="bold")
    if shows_all:
        out.print(*_build_rankings(advice))
    if advice.sides:
        out.print(comparison.build_table(advice.sides))
    if advice.rehearsal:
        killed = ", then ".join(each.name for each in advice.rehearsal.rehearsal.outages)
        print_lines(f"Rehearsal on a local copy, without {killed} ({COUNTS}):", style="bold")
        out.print(_build_rehearsal_table(advice.rehearsal))
    print_lines(*advice.notes, *(advice.details if shows_all else ()), style="dim")
    print_lines(*advice.offer, advice.verdict)


def _build_rankings(advice: Recommendation) -> list[Table]:
    rows = advice.ranking.rows
    placements = [row for row in rows if isinstance(row, RegionalAdvice)]
    if not placements:
        return [build_ranking_table([row for row in rows if isinstance(row, Advice)], advice.tails)]
    first = placements[0]
    outlooks = outlooks_table([(first.design, first.outlooks)], advice.tails)
    return [ranking_table(placements), outlooks]


def _build_rehearsal_table(report: RehearsalReport) -> Table:
    headers, *rows = report.list_rows(has_latencies=False)
    counts = output.numeric_columns(*(each.replace(" ", "\n") for each in headers[3:]))
    table = Table(*headers[:3], *counts, box=None, pad_edge=False, padding=(0, 1, 0, 0))
    for row, verdict in zip(rows, report.verdicts, strict=True):
        table.add_row(*map(Text, row), style="red" if verdict.observed else None)
    return table
