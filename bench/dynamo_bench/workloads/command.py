"""`dynamo-bench run`: what may be said and what it means."""

import json
import tempfile
from pathlib import Path
from typing import Annotated

import typer
import uvloop
from rich.console import Console
from rich.text import Text

from dynamo_bench.baseline.load import Reads
from dynamo_bench.harness.progress import progress_bar, steps
from dynamo_bench.harness.result import Cell
from dynamo_bench.reports import terminal as report
from dynamo_bench.workloads import Distribution, Workload
from dynamo_bench.workloads.driver import Driver, Plan, setup_of

Seeds = Annotated[str, typer.Option(metavar="HOST:PORT[,…]", help="Nodes to begin with.")]
Rate = Annotated[
    float | None,
    typer.Option(min=0.1, help="Operations a second by the clock, not so many at a time."),
]
ValueBytes = Annotated[
    int | None, typer.Option(min=1, help="Of each item. [default: as the workload has it]")
]
File = Annotated[
    Path | None,
    typer.Option(
        exists=True,
        dir_okay=False,
        help="For trace, replay, cart, session, catalog: a trace, or invoices (CSV or XLSX). "
        "[default: 20,000 lines of these]",
    ),
]
SpeedUp = Annotated[float, typer.Option(min=0.001, help="Of replay: so many seconds in one.")]
Distributed = Annotated[
    Distribution | None, typer.Option(help="Of YCSB, in the place of the workload's own.")
]
Save = Annotated[Path | None, typer.Option(dir_okay=False, help="Keep the JSON in this file.")]
Json = Annotated[bool, typer.Option("--json", help="One JSON object on stdout, nothing else.")]


def run(
    workload: Annotated[Workload, typer.Option(help="What the clients do.")] = "mixed",
    seeds: Seeds = "127.0.0.1:7400",
    table: Annotated[str, typer.Option(help="The table.")] = "cart",
    concurrency: Annotated[int, typer.Option(min=1, help="Operations in flight.")] = 64,
    rate: Rate = None,
    processes: Annotated[int, typer.Option(min=1, max=64, help="Clients.")] = 1,
    duration: Annotated[float, typer.Option(min=0.1, help="Seconds that are measured.")] = 10,
    warm_up: Annotated[float, typer.Option(min=0, help="Seconds before these.")] = 2,
    keys: Annotated[int, typer.Option(min=1, help="Written before the run begins.")] = 20_000,
    value_bytes: ValueBytes = None,
    distribution: Distributed = None,
    file: File = None,
    speed_up: SpeedUp = 3600,
    reads: Annotated[Reads, typer.Option(help="Who asks the replicas for a get.")] = "client",
    save: Save = None,
    as_json: Json = False,
) -> None:
    """Load a running cluster as applications do. docs/guide/tuning.md says what each workload is."""
    if rate is None and concurrency > keys:
        raise typer.BadParameter("must not exceed --keys", param_hint="--concurrency")
    plan = Plan(
        workload,
        table,
        keys,
        value_bytes,
        distribution,
        file=str(file.absolute()) if file else None,
        processes=processes,
        concurrency=concurrency,
        rate=rate,
        speed_up=speed_up if workload == "replay" else None,
        reads=reads,
        warm_up_s=warm_up,
        seconds=duration,
    )
    cell = uvloop.run(_measured(seeds, plan))
    if save:
        cell.save(save)
    if as_json:
        typer.echo(json.dumps(cell.as_json()))
    else:
        show(report.console(), cell)


async def _measured(seeds: str, plan: Plan) -> Cell:
    """Raises CannotMeasure, DynamoError."""
    setup, tell = await setup_of(seeds, plan.table), steps()
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-") as directory:
        async with Driver(seeds, plan, Path(directory)) as driver:
            tell("writing what the workload wants to find")
            await driver.fill()
            with progress_bar(plan.workload) as progress:
                return await driver.measure(setup, progress)


def show(out: Console, cell: Cell) -> None:
    """One measurement for a person."""
    named = {name: kind.figures for name, kind in cell.kinds.items()}
    report.show_figures(out, {**named, "all": cell.total} if len(named) > 1 else named)
    if cell.sibling_share:
        out.print(f"{cell.sibling_share:.2%} of the items read had siblings")
    if not cell.is_steady:
        out.print(
            Text("not steady:", "bold red"),
            f"the second half's median latency was {cell.drift:.2f} × the "
            "first half's; let it warm up longer, or ask for less",
            soft_wrap=True,
        )
    report.show_facts(out, cell.machine)
