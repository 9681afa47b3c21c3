"""`dynamo-bench tune`: what may be said and what it means."""

import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer
from rich.console import Console
from rich.table import Table
from rich.text import Text

from dynamo_bench.cli.options import COPIES, chosen
from dynamo_bench.harness.result import load_cells
from dynamo_bench.reports import terminal as report
from dynamo_bench.tuning.pbs.command import Fit, Seeds, trials_of

if TYPE_CHECKING:  # numpy is not for those who only want help
    from dynamo_bench.tuning.advice import Advice
    from dynamo_bench.tuning.choices import Choice

T = TypeVar("T")
TRIALS = 200_000
USUAL_FIT = "lnkd-disk"
YOURS = "Yours: name a sweep's directory, or --seeds."

Sweep = Annotated[
    Path | None,
    typer.Argument(exists=True, file_okay=False, help="What `dynamo-bench sweep` has measured."),
]
Time = Annotated[str | None, typer.Option(metavar="10ms", help="At most, for 99 of 100.")]
Stale = Annotated[
    str | None,
    typer.Option(
        metavar="0.1%@100ms",
        help="At most that share of reads so long after a write may miss it; without @, of all "
        "reads of the --trace.",
    ),
]
Survive = Annotated[
    str | None, typer.Option(metavar="1-node", help="Also 2-nodes, 1-zone: reads and writes go on.")
]
Trace = Annotated[
    Path | None,
    typer.Option(
        exists=True, dir_okay=False, help="What your application did: docs/guide/tuning.md."
    ),
]
Only = Annotated[str | None, typer.Option(help="Of a sweep that has several.")]


def tune(
    sweep: Sweep = None,
    fit: Fit = None,
    seeds: Seeds = None,
    read_p99: Time = None,
    write_p99: Time = None,
    stale: Stale = None,
    survive: Survive = None,
    trace: Trace = None,
    n: Annotated[str, typer.Option("--n", metavar="N[,…]", help="Without a sweep.")] = "3",
    workload: Only = None,
    delays: Only = None,
    table: Annotated[str, typer.Option(help="As it shall be called in cluster.yml.")] = "cart",
    as_json: Annotated[
        bool, typer.Option("--json", help="One JSON object on stdout, nothing else.")
    ] = False,
) -> None:
    """Rank every N, R and W that does what you want, and say what each gives up.

    By a sweep, by published delays (--fit), or by those that a running cluster has noted (--seeds).
    Without any of them by delays published of LinkedIn's stores. Exit status 1: none does all.
    """
    from dynamo_bench.tuning.advice import ranked, section
    from dynamo_bench.tuning.requirements import Wants, milliseconds, staleness, survival
    from dynamo_bench.tuning.traffic import Traffic, traffic_of
    from dynamo_bench.workloads.trace import timed

    named = sum(each is not None for each in (sweep, fit, seeds))
    if named > 1:
        raise typer.BadParameter("say one of a sweep's directory, --fit and --seeds")
    if not named:
        fit = USUAL_FIT
        typer.echo(f"By published delays (--fit {fit}). {YOURS}", err=True)
    wants = Wants(
        _understood(read_p99, milliseconds, "--read-p99"),
        _understood(write_p99, milliseconds, "--write-p99"),
        _understood(stale, staleness, "--stale"),
        _understood(survive, survival, "--survive"),
    )
    if wants.stale and wants.stale.after_ms is None and trace is None:
        raise typer.BadParameter("of which reads? Say @100ms, or --trace", param_hint="--stale")
    choices = _of_sweep(sweep, workload, delays) if sweep else _of_model(fit, seeds, n)
    found = ranked(choices, wants, traffic_of(timed(trace)) if trace else Traffic())
    best = section(found[0].choice, table) if not found[0].lacks else None
    if as_json:
        told = {"choices": [each.as_json() for each in found], "cluster_yml": best}
        typer.echo(json.dumps(told))
    else:
        _show(report.console(), found, best)
    raise typer.Exit(0 if best else 1)


def _understood(said: str | None, read: Callable[[str], T], option: str) -> T | None:
    from dynamo_bench.tuning.requirements import BadWant

    try:
        return None if said is None else read(said)
    except BadWant as error:
        raise typer.BadParameter(str(error), param_hint=option) from None


def _of_sweep(directory: Path, workload: str | None, delays: str | None) -> "list[Choice]":
    """Of one load and one matrix of delays. Raises BadCell."""
    from dynamo_bench.tuning.choices import measured

    cells = load_cells(directory)
    if not cells:
        raise typer.BadParameter(f"{directory} is empty; `dynamo-bench sweep` measures cells")
    workload = _only({cell.traffic.workload for cell in cells}, workload, "--workload")
    there = {cell.setup.delays for cell in cells}
    if delays is None and there > {"none"}:
        delays, others = "none", " or ".join(sorted(there - {"none"}))
        typer.echo(f"For nodes side by side. For zones apart: --delays {others}.", err=True)
    delays = _only(there, delays, "--delays")
    alike = [
        cell for cell in cells if (cell.traffic.workload, cell.setup.delays) == (workload, delays)
    ]
    if not (found := measured(alike)):
        raise typer.BadParameter(f"{directory} has no cells without faults")
    return found


def _only(there: set[str], wanted: str | None, option: str) -> str:
    """The one that is wanted, or that there is."""
    if wanted in there:
        return wanted
    if wanted or len(there) != 1:
        has = ", ".join(sorted(there)) or "nothing"
        raise typer.BadParameter(f"the sweep has {has}", param_hint=option)
    return next(iter(there))


def _of_model(fit: str | None, seeds: str | None, ns: str) -> "list[Choice]":
    """Raises BadParameter, CannotMeasure, DynamoError."""
    from dynamo_bench.tuning.choices import expected

    counts = chosen(ns, COPIES, "--n")
    return [each for n in counts for each in expected(trials_of(fit, seeds, None, n, TRIALS, 1))]


def _show(out: Console, found: "Sequence[Advice]", best: str | None) -> None:
    """Those that do it, those that do not and why, and the best as text for cluster.yml."""
    table = Table(*report.numbers("", "N", "R", "W", "read p99", "write p99 ms"), "gives up")
    for place, (choice, lacks, gives_up) in enumerate(found, 1):
        words = "; ".join(gives_up) if not lacks else Text(f"no: {'; '.join(lacks)}", "red")
        table.add_row(
            *("" if lacks else str(place), str(choice.n), str(choice.r), str(choice.w)),
            *(f"{choice.read_p99_ms:,.1f}", f"{choice.write_p99_ms:,.1f}", words),
        )
    out.print(table)
    out.print(best or "None does all of that.", markup=False, soft_wrap=True)
