"""`behind --events --find-limit`: the highest rate at which every event keeps the service level.

The rate rises in steps. At each step the versions run in turn, so that they share the machine's
changes of speed. A version's limit is the last rate before its first miss.
"""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import typer

from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import PYTHON
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.releases import THIS, open_release
from dynamo_bench.performance.suites.service_level.report import measure_runs, summarize_events
from dynamo_bench.performance.suites.service_level.run import Plan

PAPER_P999_MS = 300.0
STEP = 1.125


class Trial(NamedTuple):
    """One version at one rate."""

    version: str
    rate: int
    slowest_event: str
    p999_ms: float
    failed: int

    @property
    def holds(self) -> bool:
        return self.p999_ms <= PAPER_P999_MS and not self.failed


def show_limit(
    plan: Plan, runs: int, release: str | None, directory: Path | None, as_json: bool
) -> bool:
    """Measure and print. Return whether every version kept the service level at `plan.rate`."""
    with ExitStack() as stack:
        versions: dict[str, Sequence[str]] = {THIS: PYTHON}
        if release:
            versions[release] = stack.enter_context(open_release(release, directory))
        trials = _raise_rate(plan, runs, versions, directory)
    limits = {trial.version: trial.rate for trial in trials if trial.holds}
    if as_json:
        document = {"limits": limits, "trials": [trial._asdict() for trial in trials]}
        output.show_result(as_json, document)
    else:
        typer.echo("| Version | Requests per second | Slowest event | Its p99.9, ms | Failed |")
        typer.echo("|---|---|---|---|---|")
        for version, rate, event, p999_ms, failed in trials:
            typer.echo(f"| {version} | {rate:,} | {event} | {p999_ms:.0f} | {failed} |")
        typer.echo()
        for version in versions:
            limit = f"{limits[version]:,} a second" if version in limits else "below --rate"
            typer.echo(f"The limit of {version} is {limit}.")
        facts = {"runs": runs, **plan._asdict(), **machine_facts()}
        output.show_facts(output.create_console(), facts)
    return len(limits) == len(versions)


def _raise_rate(
    plan: Plan, runs: int, versions: Mapping[str, Sequence[str]], directory: Path | None
) -> list[Trial]:
    trials: list[Trial] = []
    remaining = dict(versions)
    while remaining:
        for version, python in list(remaining.items()):
            events = summarize_events(measure_runs(plan, runs, directory, python))
            slowest = max(events, key=lambda name: events[name].p999_ms)
            failed = sum(sum(event.errors.values()) for event in events.values())
            trial = Trial(version, round(plan.rate), slowest, events[slowest].p999_ms, failed)
            trials.append(trial)
            if not trial.holds:
                del remaining[version]
        plan = plan._replace(rate=plan.rate * STEP)
    return trials
