"""The `tune` command."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer
from rich.console import Console
from rich.table import Table
from rich.text import Text

from dynamo_bench.harness import output
from dynamo_bench.harness.options import REPLICA_COUNTS, Json, parse_choices
from dynamo_bench.harness.result import load_results
from dynamo_bench.tuning.pbs.command import DEFAULT_FIT, Fit, Seeds, load_model, simulate_trials
from dynamo_bench.tuning.regions.options import RoundTrips, Users

if TYPE_CHECKING:  # keep numpy out of --help
    from dynamo_bench.tuning.advice import Advice
    from dynamo_bench.tuning.choices import QuorumChoice

T = TypeVar("T")
TRIALS = 200_000
SOURCE_HINT = "For your own cluster, pass a sweep directory or --seeds."

Sweep = Annotated[
    Path | None,
    typer.Argument(exists=True, file_okay=False, help="Output directory of `sweep`."),
]
Time = Annotated[str | None, typer.Option(metavar="10ms", help="Maximum p99 latency.")]
Stale = Annotated[
    str | None,
    typer.Option(
        metavar="0.1%@100ms",
        help="Maximum share of stale reads at this time after a write; without @, the share of "
        "all reads in --trace.",
    ),
]
Survive = Annotated[
    str | None,
    typer.Option(metavar="1-node", help="Failure to tolerate: 1-node, 2-nodes, 1-zone, 1-region."),
]
Trace = Annotated[
    Path | None,
    typer.Option(exists=True, dir_okay=False, help="CSV trace of your application's operations."),
]
Only = Annotated[str | None, typer.Option(help="Which to use, if the sweep has several.")]


def tune(
    sweep: Sweep = None,
    fit: Fit = None,
    seeds: Seeds = None,
    read_p99: Time = None,
    write_p99: Time = None,
    stale: Stale = None,
    survive: Survive = None,
    trace: Trace = None,
    n: Annotated[
        str, typer.Option("--n", metavar="N[,…]", help="Replication factors to model.")
    ] = "3",
    workload: Only = None,
    delays: Only = None,
    table: Annotated[str, typer.Option(help="Table name for the cluster.yml snippet.")] = "cart",
    as_json: Json = False,
    rtt: RoundTrips = None,
    users: Users = None,
    rpo: Annotated[
        str | None,
        typer.Option(metavar="1s", help="The recent writes that a lost region may take."),
    ] = None,
    strong: Annotated[bool, typer.Option("--strong", help="Place a strong table.")] = False,
) -> None:
    """Rank N/R/W configurations, and with regions placements, against your requirements.

    Uses a sweep, a delay model (--fit) or a running cluster's delays (--seeds); by default,
    LinkedIn's published delays. Exit status 1: no configuration qualifies.
    """
    from dynamo.staleness.regions import RegionalModel
    from dynamo_bench.tuning.advice import format_table_config, rank_choices
    from dynamo_bench.tuning.choices import choices_from_model
    from dynamo_bench.tuning.regions.commands import recommend_design
    from dynamo_bench.tuning.requirements import (
        Requirements,
        parse_duration_ms,
        parse_staleness,
        parse_tolerance,
    )
    from dynamo_bench.tuning.traffic import TrafficSummary, summarize_traffic
    from dynamo_bench.tuning.workloads.trace import read_trace

    sources = sum(each is not None for each in (sweep, fit, seeds))
    if sources > 1:
        raise typer.BadParameter("pass only one of a sweep directory, --fit and --seeds")
    if not sources:
        fit = DEFAULT_FIT
        typer.echo(f"Using published delays (--fit {fit}). {SOURCE_HINT}", err=True)
    requirements = Requirements(
        _parse_option(read_p99, parse_duration_ms, "--read-p99"),
        _parse_option(write_p99, parse_duration_ms, "--write-p99"),
        _parse_option(stale, parse_staleness, "--stale"),
        _parse_option(survive, parse_tolerance, "--survive"),
        _parse_option(rpo, parse_duration_ms, "--rpo"),
    )
    if requirements.stale and requirements.stale.after_ms is None and trace is None:
        raise typer.BadParameter("add an age such as @100ms, or pass --trace", param_hint="--stale")
    traffic = summarize_traffic(read_trace(trace)) if trace else TrafficSummary()
    choices = _load_choices(sweep, workload, delays) if sweep else []
    for count in () if sweep else parse_choices(n, REPLICA_COUNTS, "--n"):
        model = load_model(fit, seeds, None, rtt, count)
        if isinstance(model, RegionalModel):
            options = {"strong": strong, "as_json": as_json}
            is_met = recommend_design(model, users, requirements, traffic, table, **options)
            raise typer.Exit(0 if is_met else 1)
        choices += choices_from_model(simulate_trials(model, count, TRIALS, 1))
    if rtt or users or rpo or strong or (survive and "region" in survive):
        problem = (
            "these options need regions; give their round trips in ms, such as --rtt eu:us=80, or "
            "the --seeds of a cluster that has regions; a sweep cannot be used"
        )
        raise typer.BadParameter(problem)
    ranking = rank_choices(choices, requirements, traffic)
    best = format_table_config(ranking[0].choice, table) if not ranking[0].lacks else None
    if as_json:
        document = {"choices": [each.as_json() for each in ranking], "cluster_yml": best}
        output.print_json(document)
    else:
        _show(output.create_console(), ranking, best)
    raise typer.Exit(0 if best else 1)


def _parse_option(text: str | None, parse: Callable[[str], T], option: str) -> T | None:
    from dynamo_bench.tuning.requirements import BadRequirement

    try:
        return None if text is None else parse(text)
    except BadRequirement as error:
        raise typer.BadParameter(str(error), param_hint=option) from None


def _load_choices(
    directory: Path, workload: str | None, delays: str | None
) -> "list[QuorumChoice]":
    from dynamo_bench.tuning.choices import choices_from_results

    results = load_results(directory)
    if not results:
        raise typer.BadParameter(f"{directory} is empty; run `dynamo-bench sweep` first")
    workload = _select({result.traffic.workload for result in results}, workload, "--workload")
    available = {result.setup.delays for result in results}
    if delays is None and available > {"none"}:
        delays, others = "none", " or ".join(sorted(available - {"none"}))
        typer.echo(f"Assuming no inter-zone delay; otherwise pass --delays {others}.", err=True)
    delays = _select(available, delays, "--delays")
    matching = [
        result
        for result in results
        if (result.traffic.workload, result.setup.delays) == (workload, delays)
    ]
    if not (ranking := choices_from_results(matching)):
        raise typer.BadParameter(f"{directory} has no fault-free results; sweep with --faults none")
    return ranking


def _select(available: set[str], requested: str | None, option: str) -> str:
    """Return the requested value, or the only available one."""
    if requested in available:
        return requested
    if requested or len(available) != 1:
        listing = ", ".join(sorted(available)) or "nothing"
        raise typer.BadParameter(f"the sweep has {listing}; choose one", param_hint=option)
    return next(iter(available))


def _show(out: Console, ranking: "Sequence[Advice]", best: str | None) -> None:
    table = Table(
        *output.numeric_columns("", "N", "R", "W", "read p99", "write p99 ms"), "trade-offs"
    )
    for rank, (choice, lacks, gives_up) in enumerate(ranking, 1):
        notes = "; ".join(gives_up) if not lacks else Text(f"no: {'; '.join(lacks)}", "red")
        table.add_row(
            "" if lacks else str(rank),
            str(choice.n),
            str(choice.r),
            str(choice.w),
            f"{choice.read_p99_ms:,.1f}",
            f"{choice.write_p99_ms:,.1f}",
            notes,
        )
    out.print(table)
    out.print(best or "No configuration meets all requirements.", markup=False, soft_wrap=True)
