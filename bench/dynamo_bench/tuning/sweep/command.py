"""`dynamo-bench sweep`: what may be said and what it means."""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, get_args

import typer
import uvloop

from dynamo.config import Durability
from dynamo_bench.cli.options import COPIES, chosen
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.measure import Progress, ticking
from dynamo_bench.harness.progress import progress_bar, steps
from dynamo_bench.harness.result import Cell, load_cells
from dynamo_bench.reports import terminal as report
from dynamo_bench.tuning.sweep.grid import Point, cell_s, grid
from dynamo_bench.tuning.sweep.network_faults import DELAYS, FAULTS, BadDelays, matrix_called
from dynamo_bench.tuning.sweep.report import cell_tables
from dynamo_bench.workloads import Workload
from dynamo_bench.workloads.command import File
from dynamo_bench.workloads.driver import Plan
from dynamo_client import DynamoError

if TYPE_CHECKING:  # numpy is not for those who only want help
    from dynamo_bench.tuning.sweep.measuring import Wanted

QUICK_S = 3.0
FAILED_IN_A_ROW_MAX = 3
"""Cells that could not be measured; then it is no accident, and the sweep ends."""
ALL_FAULTS, ALL_DELAYS = ",".join(FAULTS), ",".join(DELAYS)

To = Annotated[Path, typer.Argument(file_okay=False, help="Each cell becomes a file in it.")]
Ns = Annotated[str, typer.Option("--n", metavar="N[,…]", help="Copies of an item.")]
Workloads = Annotated[str, typer.Option(metavar="NAME[,…]", help="As of `dynamo-bench run`.")]
Faults = Annotated[str, typer.Option(metavar="FAULT[,…]", help=f"Of {', '.join(FAULTS)}.")]
Delays = Annotated[
    str, typer.Option(metavar="NAME|FILE[,…]", help=f"Between zones: {', '.join(DELAYS)}.")
]
Nodes = Annotated[int | None, typer.Option(min=1, max=30, help="[default: the largest N, or 3]")]
Minutes = Annotated[
    float, typer.Option(min=0, help="Begin no cell after these; the same command goes on.")
]
Strict = Annotated[bool, typer.Option("--strict", help="No node stands in for an owner.")]
Quick = Annotated[
    bool,
    typer.Option("--quick", help=f"No faults, no delays, {QUICK_S:.0f} s a cell: 2 minutes."),
]
Place = Annotated[
    Path | None, typer.Option("--dir", help="Where the nodes keep their data meanwhile.")
]


def sweep(
    to: To,
    n: Ns = "3",
    workloads: Workloads = "ycsb-a",
    file: File = None,
    faults: Faults = ALL_FAULTS,
    delays: Delays = ALL_DELAYS,
    nodes: Nodes = None,
    rate: Annotated[float, typer.Option(min=1, help="Operations a second.")] = 300,
    keys: Annotated[int, typer.Option(min=64, help="Items of each cluster.")] = 1000,
    seconds: Annotated[float, typer.Option(min=0.5, help="Of each cell that are measured.")] = 6,
    minutes: Minutes = 28,
    strict: Strict = False,
    durability: Annotated[Durability, typer.Option(help="Of the nodes.")] = "fsync",
    quick: Quick = False,
    directory: Place = None,
) -> None:
    """Measure every R and W in all weathers, each on a fresh cluster of its own.

    What the directory has already is not measured again. Exit status 1: cells are left.
    """
    from dynamo_bench.tuning.sweep.measuring import Wanted

    if quick:
        faults, delays, seconds = FAULTS[0], next(iter(DELAYS)), min(seconds, QUICK_S)
    points = _points(n, workloads, faults, delays)
    copies = max(point.n for point in points)
    nodes = nodes or max(3, copies)
    if nodes < copies:
        raise typer.BadParameter(f"{nodes} cannot hold {copies} copies", param_hint="--nodes")
    said = str(file.absolute()) if file else None
    load = Plan("ycsb-a", keys=keys, file=said, rate=rate, seconds=seconds)
    wanted = Wanted(nodes, load, not strict, durability, directory)
    to.mkdir(parents=True, exist_ok=True)
    left = measure_all(points, wanted, to, minutes)
    report.console().print(*cell_tables(load_cells(to)))
    if left:
        report.console().print(f"{left} cells are left; the same command goes on with them")
    raise typer.Exit(1 if left else 0)


def measure_all(points: Sequence[Point], wanted: "Wanted", to: Path, minutes: float) -> int:
    """Measure what the directory lacks; how many cells are left because they failed or the time
    is over. Raises CannotMeasure if it has been measured otherwise before."""
    from dynamo_bench.tuning.sweep.measuring import measured

    lacking = [point for point in points if not _is_there(to / f"{point.name}.json", wanted)]
    tell, until = steps(), time.monotonic() + 60 * minutes
    tell(f"{len(lacking)} cells, {len(lacking) * cell_s(wanted.load.seconds) / 60:.0f} minutes")

    async def one(point: Point, progress: Progress | None) -> Cell:
        async with ticking(progress, cell_s(wanted.load.seconds)):
            return await measured(point, wanted)

    left, failed = len(lacking), 0
    for number, point in enumerate(lacking, 1):
        if time.monotonic() >= until or failed == FAILED_IN_A_ROW_MAX:
            break
        try:
            with progress_bar(f"{point.name} ({number} of {len(lacking)})") as progress:
                cell = uvloop.run(one(point, progress))
        except (CannotMeasure, DynamoError) as error:
            typer.echo(f"{point.name} could not be measured: {error}", err=True)
            failed += 1
            continue
        cell.save(to / f"{point.name}.json")
        tell(f"{point.name}: {cell.total.ops_per_s:,.0f}/s, {cell.failed_share:.1%} failed")
        left, failed = left - 1, 0
    return left


def _is_there(file: Path, wanted: "Wanted") -> bool:
    if not file.exists():
        return False
    cell, load = Cell.load(file), wanted.load
    before = (*cell.setup[4:6], cell.setup.nodes, cell.traffic.rate, cell.traffic.processes)
    alike = before == (wanted.sloppy, wanted.durability, wanted.nodes, load.rate, load.processes)
    if not alike or (cell.traffic.duration_s, cell.traffic.file) != (load.seconds, load.file):
        raise CannotMeasure(f"{file} was measured with other options; take another directory")
    return True


def _points(n: str, workloads: str, faults: str, delays: str) -> list[Point]:
    """Raises BadParameter for a word that nothing is called."""
    try:
        for name in delays.split(","):
            matrix_called(name)
    except BadDelays as error:
        raise typer.BadParameter(str(error), param_hint="--delays") from None
    drawn = [name for name in get_args(Workload) if name != "replay"]
    return grid(
        chosen(workloads, drawn, "--workloads"),
        chosen(n, COPIES, "--n"),
        chosen(faults, FAULTS, "--faults"),
        delays.split(","),
    )
