"""The `chaos-regions` command."""

import shutil
from contextlib import AsyncExitStack
from pathlib import Path
from random import SystemRandom
from typing import Annotated

import typer
import uvloop
from rich.console import Console
from rich.table import Table

from dynamo_bench.chaos.command import SEED_MAX
from dynamo_bench.chaos.regions.cluster import REGIONS, list_nodes
from dynamo_bench.chaos.regions.history import SERVICES
from dynamo_bench.chaos.regions.measures.run import Measures
from dynamo_bench.chaos.regions.run import Drill, DrillResult
from dynamo_bench.chaos.regions.schedule import KINDS, draw_drill
from dynamo_bench.chaos.report import show_verdicts
from dynamo_bench.chaos.run import run_in_temporary_directory
from dynamo_bench.harness import output
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.options import JsonAndProgress, parse_choices


def chaos_regions(
    seed: Annotated[
        int | None, typer.Option(help="Seed of the fault schedule. [default: random]")
    ] = None,
    faults: Annotated[
        str, typer.Option(metavar="KIND[,…]", help="The faults to inject.")
    ] = ",".join(KINDS),
    measure: Annotated[
        bool,
        typer.Option(
            "--measure", help="Instead, measure latency, WAN traffic, lag and catching up."
        ),
    ] = False,
    directory: Annotated[
        Path | None,
        typer.Option("--dir", exists=True, file_okay=False, help="Directory for temporary data."),
    ] = None,
    json_output: JsonAndProgress = False,
) -> None:
    """Partition, freeze and destroy regions under load, and report RPO and RTO.

    It needs root, for network namespaces, and the packages vde-switch and vde-wirefilter.
    Exit status: 0 all checks passed, 1 a check failed or was inconclusive, 2 usage error.
    """
    seed = SystemRandom().randrange(SEED_MAX) if seed is None else seed
    schedule = draw_drill(seed, tuple(parse_choices(faults, KINDS, "--faults")))
    out = output.create_console(stderr=json_output)

    def log(text: str) -> None:
        out.print(text, style="dim", soft_wrap=True, markup=False)

    if measure:
        checks = uvloop.run(
            run_in_temporary_directory(
                directory, lambda path, stack: Measures(path, log).execute(stack)
            )
        )
        if json_output:
            output.show_result(True, {"checks": [check._asdict() for check in checks]})
        else:
            output.show_checks(out, checks)
            output.show_facts(out, machine_facts())
        raise typer.Exit(0 if all(check.holds for check in checks) else 1)

    async def execute(path: Path, stack: AsyncExitStack) -> DrillResult:
        drill, result = Drill(schedule, path, log), None
        try:
            return (result := await drill.execute(stack))
        finally:
            if result is None or not result.holds:
                log(f"the logs and histories are in {_keep_evidence(path)}")

    log(str(schedule))
    result = uvloop.run(run_in_temporary_directory(directory, execute))
    if json_output:
        output.print_json(
            {
                "seed": seed,
                "verdicts": [verdict._asdict() for verdict in result.verdicts],
                "rto_s": result.rto_s,
                "rpo": result.rpo and result.rpo._asdict(),
                "holds": result.holds,
            }
        )
    else:
        _show(out, result)
    raise typer.Exit(0 if result.holds else 1)


def _keep_evidence(directory: Path) -> Path:
    """Copy everything but the nodes' data to a directory that outlasts the run."""
    kept = directory.with_name(f"{directory.name}-logs")
    shutil.copytree(directory, kept, ignore=shutil.ignore_patterns("hub-*", *list_nodes(*REGIONS)))
    return kept


def _show(out: Console, result: DrillResult) -> None:
    title = "RTO: the longest time without a successful write, in seconds"
    table = Table("fault", *output.numeric_columns(*SERVICES), title=title)
    for fault, seconds in result.rto_s.items():
        table.add_row(fault, *(f"{seconds[service]:.1f}" for service in SERVICES))
    out.print(table)
    if rpo := result.rpo:
        out.print(
            f"RPO of local tables: {rpo.measured_s:.2f} s ({rpo.lost} writes lost); "
            f"the reported lag was {rpo.reported_s:.2f} s\n"
        )
    show_verdicts(out, result.verdicts)
