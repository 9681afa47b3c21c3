"""Result tables for the terminal."""

from collections.abc import Mapping, Sequence

from rich.console import Console
from rich.table import Column, Table
from rich.text import Text

from dynamo.terminal.console import SafeConsole
from dynamo_bench.baseline.compare import TargetResult
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.retail.replay import CartComparison
from dynamo_bench.suites.scale import Check

PIPE_COLUMNS = 100
"""Output width when not writing to a terminal."""


def create_console(*, stderr: bool = False) -> Console:
    out = SafeConsole(stderr=stderr)
    if not out.is_terminal:
        out.width = PIPE_COLUMNS
    return out


def show_facts(out: Console, facts: Mapping[str, object]) -> None:
    out.print(
        " · ".join(f"{name} {value}" for name, value in facts.items()), style="dim", soft_wrap=True
    )


def show_stats(out: Console, named: Mapping[str, LatencyStats]) -> None:
    table = Table("case", *numeric_columns("ops/s", "p50 ms", "p99 ms", "p99.9 ms"), "errors")
    for name, stats in named.items():
        errors = ", ".join(f"{kind}: {count}" for kind, count in stats.errors.items()) or "none"
        columns = (
            f"{stats.ops_per_s:,.0f}",
            str(stats.p50_ms),
            str(stats.p99_ms),
            str(stats.p999_ms),
        )
        table.add_row(name, *columns, errors)
    out.print(table)


def show_rows(out: Console, rows: Sequence[TargetResult]) -> None:
    table = Table(
        "target",
        *numeric_columns("baseline", "cluster", "ratio", "limit", "goal"),
        "reads",
        caption="medians of the rounds; the ratio is the median of the rounds' ratios",
    )
    for row in rows:
        target, sign = row.target, "≥" if row.target.more_is_better else "≤"
        holds = target.holds(row.ratio, target.at_least)
        style = "green" if holds else "bold red"
        digits = 0 if target.unit == "/s" else 2
        table.add_row(
            target.name,
            f"{row.baseline:,.{digits}f} {target.unit}",
            f"{row.cluster:,.{digits}f} {target.unit}",
            Text(f"{row.ratio:.2f}", style),
            f"{sign} {target.at_least}",
            f"{sign} {target.aim}",
            row.reads if target.case.workload == "get" else "",
        )
    out.print(table)


def show_checks(out: Console, checks: Sequence[Check]) -> None:
    table = Table("check", *numeric_columns("measured", "limit"))
    for check in checks:
        style = "green" if check.holds else "bold red"
        table.add_row(check.name, Text(f"{check.figure:,.2f} {check.unit}", style), check.bound)
    out.print(table)


def show_comparison(out: Console, comparison: CartComparison) -> None:
    style = "green" if comparison.exact else "bold red"
    faults = f"{comparison.missing} missing, {comparison.twice} twice, {comparison.foreign} foreign"
    out.print(
        f"{comparison.carts:,} carts, {comparison.lines:,} lines read back:",
        Text(f"{faults},", style),
        f"{comparison.siblings} carts with siblings",
        soft_wrap=True,
    )


def numeric_columns(*headers: str) -> list[Column]:
    return [Column(header, justify="right") for header in headers]
