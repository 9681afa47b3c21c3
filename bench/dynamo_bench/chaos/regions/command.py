"""The `chaos-regions` command."""

from collections.abc import Sequence
from functools import partial
from typing import Annotated, NoReturn

import typer
from rich.table import Table

from dynamo_bench.chaos.regions.history import SERVICES
from dynamo_bench.chaos.regions.measures.run import Measures
from dynamo_bench.chaos.regions.run import Drill, DrillResult
from dynamo_bench.chaos.regions.schedule import KINDS, draw_drill
from dynamo_bench.chaos.runner import Runner
from dynamo_bench.harness import output
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.options import (
    ExistingDirectory,
    FaultSeed,
    JsonAndProgress,
    parse_choices,
)


def chaos_regions(
    seed: FaultSeed = None,
    faults: Annotated[
        str, typer.Option(metavar="KIND[,…]", help="The faults to inject.")
    ] = ",".join(KINDS),
    measure: Annotated[
        bool,
        typer.Option(
            "--measure", help="Instead, measure latency, WAN traffic, lag and catching up."
        ),
    ] = False,
    directory: ExistingDirectory = None,
    json_output: JsonAndProgress = False,
) -> None:
    """Partition, freeze and destroy regions under load, and report RPO and RTO.

    It needs root, for network namespaces, and the packages vde-switch and vde-wirefilter.
    Exit status: 0 all checks passed, 1 a check failed or was inconclusive, 2 usage error.
    """
    runner = Runner(seed, directory, as_json=json_output)
    schedule = draw_drill(runner.seed, tuple(parse_choices(faults, KINDS, "--faults")))
    if measure:
        _measure(runner)
    runner.log(str(schedule))
    runner.run_drill(
        lambda path, stack: Drill(schedule, path, runner.log).execute(stack),
        partial(_report, runner),
    )


def _measure(runner: Runner) -> NoReturn:
    def are_met(checks: Sequence[output.Check]) -> bool:
        return all(check.holds for check in checks)

    checks = runner.run(
        lambda path, stack: Measures(path, runner.log).execute(stack), holds=are_met
    )
    facts = machine_facts()
    output.show_checks(runner.out, checks)
    output.show_facts(runner.out, facts)
    runner.finish(
        are_met(checks), {"machine": facts, "checks": [each._asdict() for each in checks]}
    )


def _report(runner: Runner, result: DrillResult) -> dict[str, object]:
    title = "RTO: the longest time without a successful write, in seconds"
    table = Table("fault", *output.numeric_columns(*SERVICES), title=title)
    for fault, seconds in result.rto_s.items():
        table.add_row(fault, *(f"{seconds[service]:.1f}" for service in SERVICES))
    runner.out.print(table)
    if rpo := result.rpo:
        runner.out.print(
            f"RPO of local tables: {rpo.measured_s:.2f} s ({rpo.lost} writes lost); "
            f"the reported lag was {rpo.reported_s:.2f} s\n"
        )
    return {"seed": runner.seed, "rto_s": result.rto_s, "rpo": rpo and rpo._asdict()}
