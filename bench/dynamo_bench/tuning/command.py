"""The `tune` command."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dynamo.config import NODES_MAX
from dynamo_bench.harness.options import (
    REPLICA_COUNTS,
    Json,
    is_given,
    parse_choices,
    refuse_options,
    warn_unused,
)
from dynamo_bench.harness.scratch import run_interruptibly
from dynamo_bench.tuning.pbs.command import DEFAULT_FIT, Fit, Seeds, load_model
from dynamo_bench.tuning.regions.options import RoundTrips, Users, expand_matrix
from dynamo_client import connect

if TYPE_CHECKING:  # keep numpy out of --help
    from dynamo_bench.tuning.live.question import Question
    from dynamo_bench.tuning.live.recommendation import Recommendation

TIMEOUT_MS = 3000
SOURCE_HINT = "For your own cluster, pass --seeds."
NEEDS_REGIONS = (
    "these options need regions; give their round trips in ms, such as --rtt eu:us=80, or the "
    "--seeds of a cluster that has regions; a sweep cannot be used"
)

Sweep = Annotated[
    Path | None,
    typer.Argument(exists=True, file_okay=False, help="Output directory of `sweep`."),
]
Time = Annotated[str | None, typer.Option(metavar="10ms", help="Maximum p99 latency.")]
TailTime = Annotated[str | None, typer.Option(metavar="300ms", help="Maximum p99.9 latency.")]
Stale = Annotated[
    str | None,
    typer.Option(
        metavar="0.1%@100ms",
        help="Of the reads that start this long after a write, the maximum share that may miss it. "
        "Without @, the reads have the "
        "timing of --trace. 0% needs neither, and selects strict quorums.",
    ),
]
Survive = Annotated[
    str | None,
    typer.Option(
        metavar="1-node", help="Failure to tolerate: 1-node, 2-nodes, 1-host, 1-zone, 1-region."
    ),
]
Trace = Annotated[
    Path | None,
    typer.Option(
        exists=True,
        dir_okay=False,
        help="A trace of your application's operations, or a YCSB property file.",
    ),
]
Only = Annotated[str | None, typer.Option(help="Which to use, if the sweep has several.")]


def tune(
    context: typer.Context,
    sweep: Sweep = None,
    fit: Fit = None,
    seeds: Seeds = None,
    read_p99: Time = None,
    write_p99: Time = None,
    read_p999: TailTime = None,
    write_p999: TailTime = None,
    stale: Stale = None,
    survive: Survive = None,
    trace: Trace = None,
    n: Annotated[
        str,
        typer.Option(
            "--n",
            metavar="N[,…]",
            help="Replication factors to consider. [default: the table's, 3 and 5]",
            show_default=False,
        ),
    ] = "3",
    workload: Annotated[
        str | None,
        typer.Option(help="cart, session or catalog; with a sweep, which of its workloads to use."),
    ] = None,
    delays: Only = None,
    table: Annotated[str, typer.Option(help="The table to tune.")] = "cart",
    as_json: Json = False,
    rtt: RoundTrips = None,
    users: Users = None,
    rpo: Annotated[
        str | None,
        typer.Option(metavar="1s", help="The recent writes that a lost region may take."),
    ] = None,
    strong: Annotated[bool, typer.Option("--strong", help="Place a strong table.")] = False,
    trial: Annotated[
        bool,
        typer.Option(
            "--trial",
            help="Measure the best on scratch tables of the cluster, and rehearse the failure of "
            "--survive on a local copy of it.",
        ),
    ] = False,
    rate: Annotated[
        float | None,
        typer.Option(
            min=1,
            help="Requests per second in the trial. [default: from 100 to 500, by the table's "
            "rate and --stale]",
        ),
    ] = None,
    seconds: Annotated[
        float,
        typer.Option(
            min=1,
            help="Length of the trial. The default grows to 120 if --stale or a p99.9 needs it.",
        ),
    ] = 60,
    report: Annotated[
        Path | None,
        typer.Option(dir_okay=False, help="Write the results, with charts, to this HTML file."),
    ] = None,
    nodes: Annotated[
        int | None, typer.Option(min=1, max=NODES_MAX, help="Assume this many nodes.")
    ] = None,
    zones: Annotated[
        int | None, typer.Option(min=1, max=NODES_MAX, help="Assume this many zones.")
    ] = None,
    accept_loss: Annotated[
        bool,
        typer.Option(
            "--accept-loss",
            help="With --survive: require only availability. The newest writes may be lost.",
        ),
    ] = False,
    show_all: Annotated[bool, typer.Option("--all", help="Also rank every candidate.")] = False,
) -> None:
    """Recommend N, R and W, and with regions a placement, for your requirements.

    Uses a running cluster (--seeds), a sweep or a delay model (--fit); by default, LinkedIn's
    published delays. It never changes the table, and stops only nodes of its own local copy.
    Exit status 1: no configuration qualifies.
    """
    from dynamo.toolkit.staleness.regions import RegionalModel
    from dynamo_bench.tuning.entries import read_entry
    from dynamo_bench.tuning.live.demand import Demand, build_shop_demand, read_demand
    from dynamo_bench.tuning.live.display import show
    from dynamo_bench.tuning.live.question import Question
    from dynamo_bench.tuning.live.rehearsing import choose_phase_s
    from dynamo_bench.tuning.offline import advise_by_fit, advise_by_sweep
    from dynamo_bench.tuning.regions.commands import recommend_design
    from dynamo_bench.tuning.requirements import (
        Requirements,
        parse_duration_ms,
        parse_staleness,
        parse_tolerance,
    )
    from dynamo_bench.tuning.workloads.shopping import SERVICES

    if (sweep or fit or rtt) and not is_given(context, "seeds"):
        seeds = None  # the command line overrides the environment
    if not survive:
        refuse_options(context, ("accept_loss",), "applies to a failure; add --survive")
    if not seeds or nodes or zones:
        refuse_options(context, ("rate",), "needs a running cluster, without --nodes and --zones")
    if sweep:
        warn_unused(context, ("n",), "the sweep sets N")
    else:
        warn_unused(context, ("delays",), "it selects among the results of a sweep")
    if not trial:
        refuse_options(context, ("rate", "seconds"), "applies to a trial; add --trial")
    if report and not report.parent.is_dir():
        raise typer.BadParameter(f"{report.parent} is no directory", param_hint="--report")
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
        _parse_option(read_p999, parse_duration_ms, "--read-p999"),
        _parse_option(write_p999, parse_duration_ms, "--write-p999"),
        accept_loss,
    )
    if requirements.stale and requirements.stale.after_ms is None and trace is None:
        raise typer.BadParameter("add an age such as @100ms, or pass --trace", param_hint="--stale")
    by_age = requirements.stale is not None and requirements.stale.after_ms is None
    demand = Demand()
    if trace:
        demand = read_demand(trace, needs_times=by_age, needs_profile=bool(seeds) or trial)
    if workload and not sweep:
        if trace or workload not in SERVICES:
            problem = f"use one of {', '.join(SERVICES)}, without --trace"
            raise typer.BadParameter(problem, param_hint="--workload")
        demand = build_shop_demand(workload)
    counts = parse_choices(n, REPLICA_COUNTS, "--n") if is_given(context, "n") else None
    question = Question(
        table, requirements, demand, counts, users, strong, nodes=nodes, zones=zones
    )
    if trial and requirements.tolerance and requirements.tolerance.nodes_or_zones:
        question = question._replace(rehearsal_s=choose_phase_s(seconds))
    elif not seeds or nodes or zones:
        problem = "on a planned cluster, it can only rehearse a failure; add --survive 1-node"
        refuse_options(context, ("trial",), problem)
    if seeds:
        refuse_options(context, ("rtt",), "--seeds measures the round trips")
        trial_s = seconds if is_given(context, "seconds") else demand.options.get("duration")
        asking = _ask_cluster(seeds, question, bool(trace or workload), trial, trial_s, rate)
    else:
        strong = strong or (read_entry(table) or {}).get("conflict_rule") == "strong"
        model = fit and load_model(fit, None, None, expand_matrix(rtt, users), (counts or [3])[0])
        if isinstance(model, RegionalModel):
            refused = "trial", "report", "nodes", "zones"
            refuse_options(context, refused, "cannot be combined with --rtt")
            options = {"strong": strong, "as_json": as_json, "shows_all": show_all}
            is_met = recommend_design(model, users, requirements, demand.traffic, table, **options)
            raise typer.Exit(0 if is_met else 1)
        if rtt or users or rpo or (survive and "region" in survive):
            raise typer.BadParameter(NEEDS_REGIONS)
        question = question._replace(strong=strong)
        if model:
            asking = advise_by_fit(model, question)
        else:
            assert sweep is not None, "it is the only source left"
            asking = advise_by_sweep(sweep, workload, delays, question)
    advice = run_interruptibly(asking)
    show(advice, table, report, as_json=as_json, shows_all=show_all)
    raise typer.Exit(0 if advice.proposed else 1)


async def _ask_cluster(
    seeds: str,
    question: "Question",
    has_demand: bool,
    has_trial: bool,
    trial_s: float | None,
    rate: float | None,
) -> "Recommendation":
    from dynamo_bench.tuning.live.demand import fetch_staleness, learn_demand
    from dynamo_bench.tuning.live.recommendation import recommend
    from dynamo_bench.tuning.live.sizing import TrialPlan

    async with connect(seeds, timeout_ms=TIMEOUT_MS) as db:
        demand = question.demand if has_demand else await learn_demand(db, question.table)
        is_fixed = rate is not None or "rate" in demand.options
        rate = rate or demand.choose_trial_rate()
        plan = (
            TrialPlan(demand.profile, rate, trial_s, is_fixed, demand.rate) if has_trial else None
        )
        measured = await fetch_staleness(db, question.table)
        return await recommend(db, question._replace(demand=demand, trial=plan, measured=measured))


def _parse_option[T](text: str | None, parse: Callable[[str], T], option: str) -> T | None:
    from dynamo_bench.tuning.requirements import BadRequirement

    try:
        return None if text is None else parse(text)
    except BadRequirement as error:
        raise typer.BadParameter(str(error), param_hint=option) from None
