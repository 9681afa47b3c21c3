"""`make sim`. Exit status: 0 passed, 1 a violation or a gap, 2 usage error, 130 interrupted."""

import time
from collections import Counter
from collections.abc import Iterator
from itertools import count, islice, takewhile
from math import inf
from typing import Annotated

import typer

from dynamo.testing.runner.shrink import format_transcript, shrink
from scenarios.cluster_simulation.exercised import REQUIRED, REQUIRED_WITH_REGIONS
from scenarios.cluster_simulation.processes import run_seeds
from scenarios.cluster_simulation.seeds import (
    Family,
    Result,
    Setup,
    choose_family,
    draw_setup,
    run_setup,
)
from scenarios.cluster_simulation.summary import Summary

DEFAULT_SEEDS = 5000
PROGRESS_S = 30.0

app = typer.Typer(add_completion=False)


@app.command()
def simulate(
    seeds: Annotated[
        int | None, typer.Option(min=1, help="Number of seeds; 5,000 unless --minutes is given.")
    ] = None,
    first: Annotated[int, typer.Option(min=0, help="First seed.")] = 0,
    minutes: Annotated[float, typer.Option(help="Start no seed after this time.")] = inf,
    only: Annotated[Family | None, typer.Option(help="Skip the other scenarios' seeds.")] = None,
    jobs: Annotated[int, typer.Option(min=1, help="Number of processes.")] = 2,
    regions: Annotated[bool, typer.Option(help="Give each cluster two or three regions.")] = False,
    seed: Annotated[int | None, typer.Option(help="Run only this seed.")] = None,
    trace: Annotated[bool, typer.Option(help="With --seed, print every event.")] = False,
    shrinks: Annotated[
        bool, typer.Option("--shrink", help="With --seed, minimize a failing run.")
    ] = False,
) -> None:
    """Simulate clusters and their callers under faults, and check the guarantees."""
    if seed is None and (trace or shrinks):
        raise typer.BadParameter("--trace and --shrink need --seed")
    if seed is not None and (seeds or first or only or minutes < inf):
        raise typer.BadParameter("--seed excludes --seeds, --first, --minutes and --only")
    if regions and only not in (None, Family.PLAIN):
        raise typer.BadParameter(f"the {only} scenario has no regions; omit --only or --regions")
    if not minutes > 0:
        raise typer.BadParameter(f"--minutes must be positive, not {minutes}")
    if seed is not None:
        print(draw_setup(seed, regions).describe(), flush=True)
        if shrinks:
            _shrink(draw_setup(seed, regions))
        first, seeds = seed, 1

    def run(seed: int) -> Result:
        return run_setup(draw_setup(seed, regions), print if trace else None)

    until_s = time.monotonic() + 60 * minutes
    chosen = takewhile(lambda each: each == first or time.monotonic() < until_s, count(first))
    chosen = (each for each in chosen if only in (None, choose_family(each, regions)))
    chosen = islice(chosen, seeds or (None if minutes < inf else DEFAULT_SEEDS))
    required = REQUIRED_WITH_REGIONS if regions else REQUIRED
    summary = Summary(required if seed is None and only is None else ())
    try:
        _follow(run_seeds(run, chosen, jobs), summary, regions)
    finally:
        print("\n".join(summary.format_lines()))
    raise typer.Exit(1 if summary.failed or summary.has_gaps else 0)


def _follow(results: Iterator[Result], summary: Summary, regions: bool) -> None:
    """Add up the results, and print failures and progress as they occur."""
    began_s = due_s = time.monotonic()
    for result in results:
        summary.add(result)
        seed, now_s = result.seed, time.monotonic()
        if result.violation:
            print(f"FAILED seed {seed} ({choose_family(seed, regions)}): {result.violation}")
            print(f"  repeat with: make sim SEED={seed}{' REGIONS=1' * regions}", flush=True)
        if now_s >= due_s:
            due_s = now_s + PROGRESS_S
            totals = f"{summary.seeds} done, {len(summary.failed)} failed"
            print(f"{(now_s - began_s) / 60:.1f} min, at seed {seed}: {totals}", flush=True)


def _shrink(setup: Setup) -> None:
    """Minimize a failing run, print it and exit. Return if the run passes."""
    if setup.family is not Family.PLAIN:
        raise typer.BadParameter(
            f"a seed of the {setup.family} scenario cannot shrink; use --trace"
        )
    with setup.apply(Counter()):
        if (shrunk := shrink(setup.seed, setup.plan.cluster)) is not None:
            print(*format_transcript(setup.seed, shrunk), sep="\n")
            raise typer.Exit(1)


if __name__ == "__main__":
    app()
