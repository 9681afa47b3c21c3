"""The `run` command."""

import tempfile
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console
from rich.text import Text

from dynamo.model.system_tables import refuse_direct_write
from dynamo.model.workers import count_nodes
from dynamo.transactions.dynamodb.definition import is_definition
from dynamo.util.quantities import format_percentage
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.load import ReadMode
from dynamo_bench.harness.options import LOCAL_SEED, Json, Seeds, is_given, warn_unused
from dynamo_bench.harness.progress import create_step_logger, progress_bar
from dynamo_bench.harness.result import BenchResult, ClusterSetup
from dynamo_bench.harness.scratch import CannotCreate, InPlace, run_interruptibly, scratch_table
from dynamo_bench.harness.tables import TableTemplate, fetch_template
from dynamo_bench.harness.workloads import Distribution, Workload
from dynamo_bench.harness.workloads.mixes import MIXES
from dynamo_bench.tuning.workloads.borrowing import borrow_table
from dynamo_bench.tuning.workloads.driver import LoadDriver, LoadPlan
from dynamo_bench.tuning.workloads.trace import pace_trace
from dynamo_bench.tuning.workloads.ycsb import read_ycsb
from dynamo_client import Database, connect

Rate = Annotated[
    float | None,
    typer.Option(
        min=0.1, help="Open loop: operations per second. Overrides --concurrency and --speed-up."
    ),
]
ValueBytes = Annotated[
    int | None, typer.Option(min=1, help="Value size. [default: set by the workload]")
]
File = Annotated[
    Path | None,
    typer.Option(
        exists=True,
        dir_okay=False,
        help="A trace, a YCSB property file, or invoices (CSV or XLSX); implies --workload trace. "
        "[default: the bundled 20,000 invoice lines]",
    ),
]
SpeedUp = Annotated[
    float, typer.Option(min=0.001, help="Speed factor for replay. With --file, the default is 1.")
]
DistributionOption = Annotated[
    Distribution | None, typer.Option(help="Override the workload's key distribution.")
]
Save = Annotated[
    Path | None, typer.Option(dir_okay=False, help="Write the JSON result to this file.")
]


def run(
    context: typer.Context,
    workload: Annotated[Workload, typer.Option(help="Workload to run.")] = "mixed",
    seeds: Seeds = LOCAL_SEED,
    table: Annotated[str, typer.Option(help="Table whose settings to use.")] = "cart",
    concurrency: Annotated[int, typer.Option(min=1, help="Operations in flight.")] = 64,
    rate: Rate = None,
    processes: Annotated[int, typer.Option(min=1, max=64, help="Client processes.")] = 1,
    duration: Annotated[float, typer.Option(min=0.1, help="Seconds to measure.")] = 10,
    warm_up: Annotated[float, typer.Option(min=0, help="Seconds of warm-up.")] = 2,
    keys: Annotated[int, typer.Option(min=1, help="Items to write before the run.")] = 20_000,
    value_bytes: ValueBytes = None,
    distribution: DistributionOption = None,
    file: File = None,
    speed_up: SpeedUp = 3600,
    reads: Annotated[ReadMode, typer.Option(help="Who coordinates reads.")] = "client",
    save: Save = None,
    as_json: Json = False,
    in_place: InPlace = False,
) -> None:
    """Run a YCSB, shop or trace workload against a running cluster.

    It uses a scratch table with the settings of --table, and drops it afterwards.
    """
    if file and not is_given(context, "workload"):
        workload = "trace"
    if file and workload in MIXES:
        problem = f"{workload} reads no file; omit --workload, or use trace or replay"
        raise typer.BadParameter(problem, param_hint="--file")
    if file and workload == "trace" and (ycsb := read_ycsb(file)):
        unset = {name: each for name, each in ycsb.options.items() if not is_given(context, name)}
        keys, concurrency = unset.get("keys", keys), unset.get("concurrency", concurrency)
        rate, duration = unset.get("rate", rate), unset.get("duration", duration)
    elif workload not in MIXES:
        warn_unused(context, ("keys", "value_bytes", "distribution"), "the file sets the items")
    speed_up = 1.0 if file and not is_given(context, "speed_up") else speed_up
    follows_times = workload == "replay" and rate is None
    if not follows_times:
        warn_unused(context, ("speed_up",), "it applies to a replay without --rate")
    if follows_times or rate:
        warn_unused(context, ("concurrency",), "this is an open loop")
    elif concurrency > keys:
        raise typer.BadParameter("must not exceed --keys", param_hint="--concurrency")
    plan = LoadPlan(
        workload,
        table,
        keys,
        value_bytes,
        distribution,
        file=str(file.absolute()) if file else None,
        processes=processes,
        concurrency=concurrency,
        rate=rate,
        speed_up=speed_up if follows_times else None,
        reads=reads,
        warm_up_s=warm_up,
        seconds=duration,
    )
    if workload == "replay":
        plan = plan._replace(warm_up_s=_check_replay(file, plan))
    result = run_interruptibly(measure_plan(seeds, plan, in_place=in_place))
    if save:
        result.save(save)
    if as_json:
        output.print_json(result.as_json())
    else:
        show(output.create_console(), result)
    if not result.total.operations:
        raise CannotMeasure("no operation succeeded in the measured time")


def _check_replay(file: Path | None, plan: LoadPlan) -> float:
    """Validate the rows that will be replayed, and return a warm-up that leaves some to measure."""
    rows = pace_trace(file, plan.warm_up_s + plan.seconds, plan.speed_up, plan.rate)
    if max(at_s for at_s, _ in rows) >= plan.warm_up_s:
        return plan.warm_up_s
    typer.echo("Skipping the warm-up, which would take the whole trace at this speed.", err=True)
    return 0.0


async def measure_plan(seeds: str, plan: LoadPlan, *, in_place: bool = False) -> BenchResult:
    """Raises CannotMeasure or DynamoError."""
    async with connect(seeds) as db, AsyncExitStack() as stack:
        real = await fetch_template(db, plan.table)
        config, nodes = real.config, count_nodes(each.node for each in db.ring().members)
        setup = ClusterSetup(nodes, config.n, config.r, config.w, config.sloppy, None)
        table, prefix, planned_s = real, "", plan.warm_up_s + plan.seconds
        if in_place:
            _require_writable(db, real)
        else:
            try:
                table = await stack.enter_async_context(scratch_table(db, real, planned_s))
            except CannotCreate:
                _require_writable(db, real)
                prefix = await stack.enter_async_context(borrow_table(db, real, planned_s))
        placed = plan._replace(table=table.name, kind=table.kind, key_prefix=prefix)
        result = await _drive(seeds, placed, setup)
    return result._replace(traffic=result.traffic._replace(table=plan.table))


def _require_writable(db: Database, table: TableTemplate) -> None:
    refuse_direct_write(table.name, db.view().by_name)
    if table.spec is not None and is_definition(table.spec.metadata):
        raise CannotMeasure(
            f"{table.name} is a DynamoDB table, whose clients could not read the benchmark's "
            "items; omit --in-place, and use a user who may create tables"
        )


async def _drive(seeds: str, plan: LoadPlan, setup: ClusterSetup) -> BenchResult:
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-") as directory:
        async with LoadDriver(seeds, plan, Path(directory)) as driver:
            create_step_logger()("writing the initial items")
            await driver.fill()
            with progress_bar(plan.workload) as progress:
                return await driver.measure(setup, progress)


def show(out: Console, result: BenchResult) -> None:
    named = {name: kind.stats for name, kind in result.kinds.items()}
    output.show_stats(out, {**named, "all": result.total} if len(named) > 1 else named)
    if result.sibling_share:
        out.print(f"{format_percentage(result.sibling_share, 2)} of the items read had siblings")
    if not result.is_steady:
        out.print(
            Text("not steady:", "bold red"),
            f"the second half's median latency was {result.drift:.2f} × the "
            "first half's; raise --warm-up or lower the load",
            soft_wrap=True,
        )
    output.show_facts(out, result.machine)
