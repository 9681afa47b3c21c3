"""The `sweep` command."""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, get_args

import typer
import uvloop

from dynamo.config import Durability
from dynamo.util.quantities import format_percentage
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.measure import Progress, report_elapsed
from dynamo_bench.harness.options import (
    REPLICA_COUNTS,
    Directory,
    is_given,
    parse_choices,
    warn_unused,
)
from dynamo_bench.harness.progress import create_step_logger, progress_bar
from dynamo_bench.harness.result import BenchResult, load_results
from dynamo_bench.harness.workloads import Workload
from dynamo_bench.harness.workloads.mixes import MIXES
from dynamo_bench.tuning.sweep.grid import SweepPoint, build_grid, estimate_point_s
from dynamo_bench.tuning.sweep.network_faults import DELAYS, FAULTS, BadDelays, load_matrix
from dynamo_bench.tuning.sweep.report import result_tables
from dynamo_bench.tuning.workloads.command import File
from dynamo_bench.tuning.workloads.driver import LoadPlan
from dynamo_client import DynamoError

if TYPE_CHECKING:  # keep numpy out of --help
    from dynamo_bench.tuning.sweep.measuring import SweepOptions

QUICK_S = 3.0
FAILED_IN_A_ROW_MAX = 3
"""The sweep stops after this many consecutive failures."""
ALL_FAULTS, ALL_DELAYS = ",".join(FAULTS), ",".join(DELAYS)

Output = Annotated[Path, typer.Argument(file_okay=False, help="Directory for the results.")]
Ns = Annotated[str, typer.Option("--n", metavar="N[,…]", help="Replication factors.")]
Workloads = Annotated[str, typer.Option(metavar="NAME[,…]", help="Workloads, as for `run`.")]
Faults = Annotated[str, typer.Option(metavar="FAULT[,…]", help=f"Any of {', '.join(FAULTS)}.")]
Delays = Annotated[
    str, typer.Option(metavar="NAME|FILE[,…]", help=f"Inter-zone delays: {', '.join(DELAYS)}.")
]
Nodes = Annotated[int | None, typer.Option(min=1, max=30, help="[default: the largest N, or 3]")]
Minutes = Annotated[
    float, typer.Option(min=0, help="Time budget; run the command again to resume.")
]
Strict = Annotated[bool, typer.Option("--strict", help="Use strict quorums (no fallback nodes).")]
Quick = Annotated[
    bool,
    typer.Option("--quick", help=f"No faults, no delays, {QUICK_S:.0f} s per case: 2 minutes."),
]


def sweep(
    context: typer.Context,
    to: Output,
    n: Ns = "3",
    workloads: Workloads = "ycsb-a",
    file: File = None,
    faults: Faults = ALL_FAULTS,
    delays: Delays = ALL_DELAYS,
    nodes: Nodes = None,
    rate: Annotated[float, typer.Option(min=1, help="Operations per second.")] = 300,
    keys: Annotated[int, typer.Option(min=64, help="Items per cluster.")] = 1000,
    seconds: Annotated[float, typer.Option(min=0.5, help="Seconds measured per case.")] = 6,
    minutes: Minutes = 28,
    strict: Strict = False,
    durability: Annotated[Durability, typer.Option(help="Node durability.")] = "fsync",
    quick: Quick = False,
    directory: Directory = None,
) -> None:
    """Benchmark each R/W combination under each fault.

    Each case runs on a fresh cluster; existing results are kept. Exit status 1: cases remain.
    """
    from dynamo_bench.tuning.sweep.measuring import SweepOptions

    if quick:
        warn_unused(context, ("faults", "delays"), "--quick has neither faults nor delays")
        faults, delays, seconds = FAULTS[0], next(iter(DELAYS)), min(seconds, QUICK_S)
    if file and not is_given(context, "workloads"):
        workloads = "trace"
    points = _parse_grid(n, workloads, faults, delays)
    if file and all(point.workload in MIXES for point in points):
        problem = "these workloads read no file; omit --workloads, or add trace"
        raise typer.BadParameter(problem, param_hint="--file")
    copies = max(point.n for point in points)
    nodes = nodes or max(3, copies)
    if nodes < copies:
        raise typer.BadParameter(
            f"{nodes} nodes cannot hold {copies} copies; add nodes", param_hint="--nodes"
        )
    trace_path = str(file.absolute()) if file else None
    load = LoadPlan("ycsb-a", keys=keys, file=trace_path, rate=rate, seconds=seconds)
    options = SweepOptions(nodes, load, not strict, durability, directory)
    to.mkdir(parents=True, exist_ok=True)
    remaining = measure_all(points, options, to, minutes)
    output.create_console().print(*result_tables(load_results(to)))
    if remaining:
        output.create_console().print(f"{remaining} cases remain; run the command again to resume")
    raise typer.Exit(1 if remaining else 0)


def measure_all(
    points: Sequence[SweepPoint], options: "SweepOptions", to: Path, minutes: float
) -> int:
    """Measure the missing points; return how many failed or did not fit in the time.

    Raises CannotMeasure if existing results used different options.
    """
    from dynamo_bench.tuning.sweep.measuring import measure_point

    missing = [point for point in points if not _has_result(to / f"{point.name}.json", options)]
    log, deadline = create_step_logger(), time.monotonic() + 60 * minutes
    estimate_s = len(missing) * estimate_point_s(options.load.seconds)
    log(f"{len(missing)} cases, {estimate_s / 60:.0f} minutes")

    async def measure_one(point: SweepPoint, progress: Progress | None) -> BenchResult:
        async with report_elapsed(progress, estimate_point_s(options.load.seconds)):
            return await measure_point(point, options)

    remaining, failed = len(missing), 0
    for number, point in enumerate(missing, 1):
        if time.monotonic() >= deadline or failed == FAILED_IN_A_ROW_MAX:
            break
        try:
            with progress_bar(f"{point.name} ({number} of {len(missing)})") as progress:
                result = uvloop.run(measure_one(point, progress))
        except (CannotMeasure, DynamoError) as error:
            typer.echo(f"{point.name} could not be measured: {error}", err=True)
            failed += 1
            continue
        result.save(to / f"{point.name}.json")
        share = format_percentage(result.failed_share, 1)
        log(f"{point.name}: {result.total.ops_per_s:,.0f}/s, {share} failed")
        remaining, failed = remaining - 1, 0
    return remaining


def _has_result(file: Path, options: "SweepOptions") -> bool:
    if not file.exists():
        return False
    result, load = BenchResult.load(file), options.load
    before = (*result.setup[4:6], result.setup.nodes, result.traffic.rate, result.traffic.processes)
    matches = before == (
        options.sloppy,
        options.durability,
        options.nodes,
        load.rate,
        load.processes,
    )
    if not matches or (result.traffic.duration_s, result.traffic.file) != (load.seconds, load.file):
        raise CannotMeasure(f"{file} was measured with other options; use another directory")
    return True


def _parse_grid(n: str, workloads: str, faults: str, delays: str) -> list[SweepPoint]:
    try:
        for name in delays.split(","):
            load_matrix(name)
    except BadDelays as error:
        raise typer.BadParameter(str(error), param_hint="--delays") from None
    supported = [name for name in get_args(Workload) if name != "replay"]
    return build_grid(
        parse_choices(workloads, supported, "--workloads"),
        parse_choices(n, REPLICA_COUNTS, "--n"),
        parse_choices(faults, FAULTS, "--faults"),
        delays.split(","),
    )
