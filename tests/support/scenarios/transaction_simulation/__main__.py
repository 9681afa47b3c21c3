"""`make sim-transactions`. Exit status: 0 no violation, 1 a claim failed, 2 usage error."""

import traceback
from collections import Counter
from functools import partial
from multiprocessing import get_context
from typing import Annotated

import typer

from dynamo_bench.chaos.checks.verdicts import Verdict
from scenarios.transaction_simulation.scenario import Result, draw_regional_plan, run_seed


def run_to_result(regions: bool, seed: int) -> Result:
    try:
        return run_seed(seed, draw_regional_plan(seed) if regions else None)
    except Exception:
        return Result(seed, [Verdict("the run ends", False, traceback.format_exc())], Counter(), 0)


def simulate(
    seeds: Annotated[int, typer.Option(min=1, help="Number of seeds to run.")] = 200,
    first: Annotated[int, typer.Option(help="First seed.")] = 0,
    jobs: Annotated[int, typer.Option(min=1, help="Number of worker processes.")] = 2,
    regions: Annotated[
        bool, typer.Option(help="Use three regions, with moves and losses.")
    ] = False,
) -> None:
    """Simulate transactional tables under faults and check their guarantees."""
    counts, failed = Counter[str](), 0
    with get_context("fork").Pool(jobs, maxtasksperchild=20) as pool:
        for result in pool.imap_unordered(
            partial(run_to_result, regions), range(first, first + seeds)
        ):
            counts.update(result.counts)
            failed += bool(result.violations)
            if not result.violations:
                print(f"seed {result.seed} passed", flush=True)
            for claim, problem in result.violations.items():
                print(f"FAILED seed {result.seed}: {claim}: {problem}", flush=True)
    for name, count in sorted(counts.items()):
        print(f"{count:>10,}  {name}")
    print(f"{seeds} seeds, {failed} failed.")
    raise typer.Exit(1 if failed else 0)


if __name__ == "__main__":
    typer.run(simulate)
