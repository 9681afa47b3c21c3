"""The `dynamo-bench cold` and `dynamo-bench large` commands."""

import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer
import uvloop

from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.options import Directory, refuse_options
from dynamo_bench.harness.output import Check
from dynamo_bench.performance.suites.large import growth
from dynamo_bench.performance.suites.large.churn import TIMING, Churn, measure_churn
from dynamo_bench.performance.suites.large.cluster import Dataset, LargeCluster, start_cluster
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
    if churn or is_strong:
        refuse_options(context, ["seconds"], "does not apply with --strong or --churn")
        phases = [
            partial(measure_churn, churn=churn, run_s=60 * minutes, share=share)
            if churn
            else measure_strong
        ]
    dataset = Dataset(keys, value_bytes, is_random, is_strong)
    uvloop.run(_run(dataset, phases, directory, as_json, TIMING if churn else "local"))


async def _run(
    dataset: Dataset,
    phases: list[Phase],
    parent: Path | None,
    as_json: bool,
    timing: dict[str, Any] | str = "local",
) -> None:
    if sys.platform != "linux":
        raise CannotMeasure(f"evicting files from the page cache needs Linux, not {sys.platform}")
    if as_json:
        output.print_json({"machine": machine_facts(), **dataset._asdict()})
    else:
        output.show_facts(output.create_console(), machine_facts())
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=parent) as directory:
        async with start_cluster(Path(directory) / "large", dataset, timing) as cluster:
            async for check in _measure(cluster, phases):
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
    figure = f"{check.figure:,.{2 if check.figure < 100 else 0}f}"
    return f"{check.name:<66}{figure:>8} {check.unit:<7}{verdict}".rstrip()
