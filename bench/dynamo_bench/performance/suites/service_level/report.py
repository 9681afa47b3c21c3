"""Repeats the run, and prints each event's medians as a Markdown table."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

import typer
import uvloop

from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import PYTHON
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.performance.suites.service_level.run import EventResult, Plan, measure

P999_MS_MAX = 150.0
HEADER = (
    "| Event | Seconds | p50, ms | p99, ms | p99.9, ms | Failed "
    "| Slowest disk sync, ms | Background share | Nodes' cores |"
)


class EventSummary(NamedTuple):
    """Medians over the runs, except for the errors, which are summed."""

    seconds: float
    p50_ms: float
    p99_ms: float
    p999_ms: float
    errors: dict[str, int]
    disk_ms: float
    share: float | None
    cores: float

    @property
    def holds(self) -> bool:
        return self.p999_ms <= P999_MS_MAX and not self.errors


def show_service_level(plan: Plan, runs: int, directory: Path | None, as_json: bool) -> bool:
    """Measure and print. Return whether every event kept the service level."""
    results = measure_runs(plan, runs, directory)
    summaries = summarize_events(results)
    holds = all(summary.holds for summary in summaries.values())
    if as_json:
        document = {
            "holds": holds,
            "events": {name: summary._asdict() for name, summary in summaries.items()},
            "runs": [{name: _as_json(each) for name, each in run.items()} for run in results],
        }
        output.show_result(as_json, document)
        return holds
    typer.echo("\n".join([HEADER, "|---" * (HEADER.count("|") - 1) + "|"]))
    for name, summary in summaries.items():
        typer.echo(_format_row(name, summary))
    typer.echo()
    for name, summary in summaries.items():
        for miss in _describe_misses(summary, [run[name] for run in results]):
            typer.echo(f"{name}: {miss}")
    output.show_facts(output.create_console(), {"runs": runs, **plan._asdict(), **machine_facts()})
    return holds


def measure_runs(
    plan: Plan, runs: int, directory: Path | None, python: Sequence[str] = PYTHON
) -> list[dict[str, EventResult]]:
    results = []
    for _ in range(runs):
        with TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as scratch:
            results.append(uvloop.run(measure(Path(scratch), plan, create_step_logger(), python)))
    return results


def summarize_events(results: Sequence[dict[str, EventResult]]) -> dict[str, EventSummary]:
    return {name: summarize([run[name] for run in results]) for name in results[0]}


def summarize(runs: Sequence[EventResult]) -> EventSummary:
    shares = [run.conditions.share for run in runs if run.conditions.share is not None]
    return EventSummary(
        seconds=median(run.stats.seconds for run in runs),
        p50_ms=median(run.stats.p50_ms for run in runs),
        p99_ms=median(run.stats.p99_ms for run in runs),
        p999_ms=median(run.stats.p999_ms for run in runs),
        errors=dict(sum((Counter(run.stats.errors) for run in runs), Counter[str]())),
        disk_ms=median(run.conditions.disk_ms for run in runs),
        share=median(shares) if shares else None,
        cores=median(run.conditions.cores for run in runs),
    )


def _format_row(name: str, summary: EventSummary) -> str:
    cells = (
        name,
        f"{summary.seconds:.0f}",
        f"{summary.p50_ms:.1f}",
        f"{summary.p99_ms:.0f}",
        f"{summary.p999_ms:.0f}",
        str(sum(summary.errors.values())),
        f"{summary.disk_ms:.0f}",
        "" if summary.share is None else f"{summary.share:.2f}",
        f"{summary.cores:.2f}",
    )
    return f"| {' | '.join(cells)} |"


def _describe_misses(summary: EventSummary, runs: Sequence[EventResult]) -> list[str]:
    messages = {kind: text for run in runs for kind, text in run.messages.items()}
    misses = [f"{count} × {kind}: {messages[kind]}" for kind, count in summary.errors.items()]
    if summary.p999_ms > P999_MS_MAX:
        each = ", ".join(f"{run.stats.p999_ms:.0f}" for run in runs)
        misses.append(f"the p99.9 exceeds {P999_MS_MAX:g} ms; in each run it was {each}")
    return misses


def _as_json(result: EventResult) -> dict[str, object]:
    return {**result.stats.as_json(), "messages": result.messages, **result.conditions._asdict()}
