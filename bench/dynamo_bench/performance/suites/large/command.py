"""The `dynamo-bench cold` and `dynamo-bench large` commands."""

import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Annotated, Any, NoReturn

import typer
import uvloop

from dynamo_bench.chaos.runner import Runner
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.options import Directory, refuse_options
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.retail.dataset import SAMPLE, group_invoices, read_rows
from dynamo_bench.performance.suites.large import growth
from dynamo_bench.performance.suites.large.churn import TIMING, Churn, measure_churn
from dynamo_bench.performance.suites.large.cluster import Dataset, LargeCluster, start_cluster
from dynamo_bench.performance.suites.large.drill.steps import DrillPlan, run_drill
from dynamo_bench.performance.suites.large.restart import measure_restarts
from dynamo_bench.performance.suites.large.strong import measure_strong

Keys = Annotated[int, typer.Option(min=100, help="Keys; each of the three nodes holds them all.")]
ValueBytes = Annotated[int, typer.Option(min=1, max=1 << 20, help="Value size in bytes.")]
RandomOrder = Annotated[
    bool, typer.Option("--random/--ascending", help="The order in which keys are written.")
]
Seconds = Annotated[float, typer.Option(min=0.05, help="Seconds per turn of gets.")]
AsJson = Annotated[bool, typer.Option("--json", help="Print one JSON object per figure.")]
Phase = Callable[[LargeCluster], AsyncIterator[Check]]
DRILL_COPIES = 6
"""The least disk space of the drill per byte of values: three replicas, two joins and a backup."""


def cold(
    keys: Keys = 500_000,
    value_bytes: ValueBytes = 1024,
    is_random: RandomOrder = True,
    seconds: Seconds = 1.0,
    directory: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Measure anti-entropy and hot gets after restarts with a cold page cache. Linux only."""
    phases: list[Phase] = [growth.measure_load, partial(measure_restarts, turn_s=seconds)]
    uvloop.run(_run(Dataset(keys, value_bytes, is_random), phases, directory, as_json))


def large(
    context: typer.Context,
    keys: Keys = 500_000,
    value_bytes: ValueBytes = 100,
    is_random: RandomOrder = True,
    seconds: Seconds = 1.0,
    directory: Directory = None,
    as_json: AsJson = False,
    is_strong: Annotated[
        bool,
        typer.Option(
            "--strong",
            help="Instead, measure memory with a strong table, most of which is written directly "
            "to the stopped nodes' stores. With --churn, use a strong table.",
        ),
    ] = False,
    churn: Annotated[
        Churn | None,
        typer.Option(
            help="Instead, write short-lived keys at half of the peak rate, beside the permanent "
            "ones, and measure whether the stores level off."
        ),
    ] = None,
    minutes: Annotated[float, typer.Option(min=0.01, max=1440, help="Duration of --churn.")] = 15.0,
    share: Annotated[
        float, typer.Option(min=0.01, max=1, help="The load of --churn, as a share of the peak.")
    ] = 0.5,
    is_drill: Annotated[
        bool,
        typer.Option(
            "--drill",
            help="Instead, grow to five nodes, back up, replace a dead node and restore, beside "
            "carts and expiring sessions. Exit with 1 if a request fails, an item is lost or a "
            "node needs 400 MB.",
        ),
    ] = False,
    dead_minutes: Annotated[
        float, typer.Option(min=0, max=10_080, help="How long --drill leaves the node dead.")
    ] = 10.0,
    carts: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="The Online Retail file of --drill. Default: a sample."),
    ] = None,
) -> None:
    """Measure load rate, memory, restart, rebuild and join with many keys. Linux only."""
    phases: list[Phase] = [
        growth.measure_load,
        partial(measure_restarts, turn_s=seconds),
        growth.measure_rebuild,
        growth.measure_join,
    ]
    if churn is None:
        refuse_options(context, ["minutes", "share"], "applies only with --churn")
    dataset = Dataset(keys, value_bytes, is_random, is_strong)
    if is_drill:
        refuse_options(context, ["seconds", "is_strong", "churn"], "does not apply with --drill")
        invoices = group_invoices(read_rows(carts or SAMPLE))
        _drill(DrillPlan(dataset, invoices, 60 * dead_minutes), directory, as_json)
    refuse_options(context, ["dead_minutes", "carts"], "applies only with --drill")
    if churn or is_strong:
        refuse_options(context, ["seconds"], "does not apply with --strong or --churn")
        phases = [
            partial(measure_churn, churn=churn, run_s=60 * minutes, share=share)
            if churn
            else measure_strong
        ]
    uvloop.run(_run(dataset, phases, directory, as_json, TIMING if churn else "local"))


def _drill(plan: DrillPlan, parent: Path | None, as_json: bool) -> NoReturn:
    if not plan.invoices:
        raise CannotMeasure("the file has no invoices; pass another with --carts")
    needed = DRILL_COPIES * plan.dataset.keys * plan.dataset.value_bytes
    if (free := shutil.disk_usage(parent or tempfile.gettempdir()).free) < needed:
        raise CannotMeasure(
            f"the drill needs over {needed / 1e9:,.1f} GB of disk space, and {free / 1e9:,.1f} GB "
            "are free; lower --keys, or pass another --dir"
        )
    _begin(plan.dataset, as_json)
    runner = Runner(None, parent, as_json=as_json)
    execute = partial(run_drill, plan, partial(_show, as_json=as_json), runner.log)
    raise typer.Exit(0 if runner.run(execute, holds=bool) else 1)


async def _run(
    dataset: Dataset,
    phases: list[Phase],
    parent: Path | None,
    as_json: bool,
    timing: dict[str, Any] | str = "local",
) -> None:
    _begin(dataset, as_json)
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=parent) as directory:
        async with start_cluster(Path(directory) / "large", dataset, timing) as cluster:
            async for check in _measure(cluster, phases):
                _show(check, as_json)


def _begin(dataset: Dataset, as_json: bool) -> None:
    if sys.platform != "linux":
        raise CannotMeasure(f"measuring memory and the page cache needs Linux, not {sys.platform}")
    if as_json:
        output.print_json({"machine": machine_facts(), **dataset._asdict()})
    else:
        output.show_facts(output.create_console(), machine_facts())


def _show(check: Check, as_json: bool) -> None:
    if as_json:
        output.print_json(check._asdict())
    else:
        typer.echo(_format(check))


async def _measure(cluster: LargeCluster, phases: list[Phase]) -> AsyncIterator[Check]:
    for phase in phases:
        async for check in phase(cluster):
            yield check
    yield growth.check_memory(cluster, "in the whole run")


def _format(check: Check) -> str:
    verdict = f"{check.bound}: {'met' if check.holds else 'missed'}" if check.bound else ""
    digits = 2 if isinstance(check.figure, float) and check.figure < 100 else 0
    figure = f"{check.figure:,.{digits}f}"
    return f"{check.name:<66}{figure:>8} {check.unit:<7}{verdict}".rstrip()
