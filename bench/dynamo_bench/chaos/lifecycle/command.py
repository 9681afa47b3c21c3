"""The `lifecycle` command."""

import logging
from contextlib import AsyncExitStack, closing
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer

from dynamo.toolkit.process.extras import format_install_line
from dynamo_bench.chaos.lifecycle.events import ALL_EVENTS
from dynamo_bench.chaos.lifecycle.events.regions import SEQUENCE
from dynamo_bench.chaos.lifecycle.run import Plan, Result, run_sequence
from dynamo_bench.chaos.report import format_counts
from dynamo_bench.chaos.runner import Runner
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.options import Directory, Json


def lifecycle(
    seed: Annotated[
        int | None, typer.Option(min=0, help="The first sequence's seed. [default: random]")
    ] = None,
    sequences: Annotated[
        int, typer.Option(min=1, help="Consecutive seeds to run. Odd ones are secured.")
    ] = 1,
    release: Annotated[
        str | None,
        typer.Option(
            metavar="REVISION",
            help="Two of every four seeds start on this git revision, and upgrade.",
        ),
    ] = None,
    events: Annotated[
        str | None,
        typer.Option(
            metavar="NAME[,…]", help=f"Run just these, in order: {', '.join(ALL_EVENTS)}."
        ),
    ] = None,
    regions: Annotated[
        bool, typer.Option("--regions", help="Run the sequence that adds and loses regions.")
    ] = False,
    soak: Annotated[
        float | None,
        typer.Option(
            min=0.5,
            metavar="MINUTES",
            help="Run five secured nodes for this long, with faults and backups, and check that "
            "their resources level off.",
        ),
    ] = None,
    patience: Annotated[
        float, typer.Option(min=1, help="Seconds that any one recovery or command may take.")
    ] = 90,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Grow, shrink, upgrade, fill, lose and restore a cluster, and check every answer meanwhile.

    Exit status: 0 all checks passed, 1 a check failed, 2 usage error.
    """
    if find_spec("boto3") is None:
        raise CannotMeasure(f"boto3 not installed; {format_install_line('bench')}")
    names = [] if events is None else events.split(",")
    if unknown := [name for name in names if name not in ALL_EVENTS]:
        problem = f"unknown event {unknown[0]!r}; choose from {', '.join(ALL_EVENTS)}"
        raise typer.BadParameter(problem, param_hint="--events")
    if regions and names:
        raise typer.BadParameter("--regions chooses the events; omit one", param_hint="--events")
    if soak and (regions or names or release):
        problem = "--soak chooses the events; omit --events, --regions and --release"
        raise typer.BadParameter(problem, param_hint="--soak")
    runner = Runner(seed, directory, as_json=as_json)
    reports = []
    for number in range(runner.seed, runner.seed + sequences):
        plan = Plan(number, number % 2 == 1, release if number % 4 >= 2 else None, names, patience)
        if regions:
            plan = plan._replace(events=[*(["upgrade"] if plan.release else []), *SEQUENCE])
        if soak:
            plan = plan._replace(is_secure=True, soak_s=60 * soak)
        result = _run_and_report(plan, runner)
        reports.append({"seed": number, "secure": plan.is_secure, **result._asdict()})
        if result.failure is not None:
            break
    runner.finish(result.failure is None, {"sequences": reports})


def _run_and_report(plan: Plan, runner: Runner) -> Result:
    async def execute(directory: Path, stack: AsyncExitStack) -> Result:
        handler = stack.enter_context(closing(logging.FileHandler(directory / "clients.log")))
        logging.root.addHandler(handler)
        stack.callback(logging.root.removeHandler, handler)
        return await run_sequence(plan, directory, log)

    log, security = runner.log, "secured" if plan.is_secure else "not secured"
    log(f"seed {plan.seed}: {security}, starting on {plan.release or 'this release'}")
    result = runner.run(execute, holds=lambda result: result.failure is None, keep_data=True)
    log(format_counts(result.counts))
    if result.failure is None:
        log(f"seed {plan.seed} passed {len(result.events)} events")
    else:
        log(f"seed {plan.seed} FAILED in {['the start', *result.events][-1]}: {result.failure}")
    return result
