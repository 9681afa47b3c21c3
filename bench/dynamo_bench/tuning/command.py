"""The `tune` command."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dynamo.model.stale_reads import OWN_WRITES_WARNING
from dynamo_bench.harness import output
from dynamo_bench.harness.options import (
    REPLICA_COUNTS,
    Json,
    is_given,
    parse_choices,
    refuse_options,
    warn_unused,
)
from dynamo_bench.harness.result import load_results
from dynamo_bench.harness.scratch import run_interruptibly
from dynamo_bench.tuning.pbs.command import DEFAULT_FIT, Fit, Seeds, load_model, simulate_trials
from dynamo_bench.tuning.regions.options import RoundTrips, Users, expand_matrix
from dynamo_client import connect

if TYPE_CHECKING:  # keep numpy out of --help
    from dynamo_bench.tuning.choices import QuorumChoice
    from dynamo_bench.tuning.live.recommendation import Question, Recommendation

TRIALS = 200_000
TIMEOUT_MS = 3000
SOURCE_HINT = "For your own cluster, pass --seeds."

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
            help="Replication factors to model; with --seeds, also the table's.",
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
        bool, typer.Option("--trial", help="With --seeds: measure the best on scratch tables.")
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
        typer.Option(dir_okay=False, help="With --seeds: write the comparison to this HTML file."),
    ] = None,
) -> None:
    """Recommend N, R and W, and with regions a placement, for your requirements.

    Uses a running cluster (--seeds), a sweep or a delay model (--fit); by default, LinkedIn's
    published delays. It never changes the table. Exit status 1: no configuration qualifies.
    """
    from dynamo.toolkit.staleness.regions import RegionalModel
    from dynamo_bench.tuning.advice import (
        NOTHING_QUALIFIES,
        build_ranking_table,
        format_table_config,
        is_too_close,
        rank_choices,
    )
    from dynamo_bench.tuning.choices import choices_from_model
    from dynamo_bench.tuning.entries import read_entry
    from dynamo_bench.tuning.live.demand import Demand, build_shop_demand, read_demand
    from dynamo_bench.tuning.live.recommendation import Question, show
    from dynamo_bench.tuning.regions.commands import recommend_design
    from dynamo_bench.tuning.requirements import (
        Requirements,
        parse_duration_ms,
        parse_staleness,
        parse_tolerance,
    )
    from dynamo_bench.tuning.tails import count_scarce, explain_scarce
    from dynamo_bench.tuning.workloads.shopping import SERVICES

    if (sweep or fit or rtt) and not is_given(context, "seeds"):
        seeds = None  # the command line overrides the environment
    if not seeds:
        refuse_options(context, ("trial", "report"), "needs a running cluster; add --seeds")
    if sweep:
        warn_unused(context, ("n",), "the sweep sets N")
    else:
        warn_unused(context, ("delays",), "it selects among the results of a sweep")
    if not trial:
        refuse_options(context, ("rate", "seconds"), "applies to a trial; add --trial")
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
    )
    if requirements.stale and requirements.stale.after_ms is None and trace is None:
        raise typer.BadParameter("add an age such as @100ms, or pass --trace", param_hint="--stale")
    by_age = requirements.stale is not None and requirements.stale.after_ms is None
    demand = Demand()
    if trace:
        demand = read_demand(trace, needs_times=by_age, needs_profile=bool(seeds))
    if workload and not sweep:
        if trace or workload not in SERVICES:
            problem = f"use one of {', '.join(SERVICES)}, without --trace"
            raise typer.BadParameter(problem, param_hint="--workload")
        demand = build_shop_demand(workload)
    traffic = demand.traffic
    if seeds:
        refuse_options(context, ("rtt",), "--seeds measures the round trips")
        counts = parse_choices(n, REPLICA_COUNTS, "--n") if is_given(context, "n") else None
        question = Question(table, requirements, demand, counts, users, strong)
        trial_s = seconds if is_given(context, "seconds") else demand.options.get("duration")
        asking = _ask_cluster(seeds, question, bool(trace or workload), trial, trial_s, rate)
        advice = run_interruptibly(asking)
        show(advice, table, report, as_json=as_json)
        raise typer.Exit(0 if advice.proposed else 1)
    if requirements.tolerance and requirements.tolerance.unit in ("host", "zone"):
        typer.echo(f"Assuming three zones, and a host for each node. {SOURCE_HINT}", err=True)
    entry = read_entry(table)
    is_strong = entry is not None and entry.get("conflict_rule") == "strong"
    choices = _load_choices(sweep, workload, delays) if sweep else []
    for count in () if sweep else parse_choices(n, REPLICA_COUNTS, "--n"):
        model = load_model(fit, None, None, expand_matrix(rtt, users), count)
        if isinstance(model, RegionalModel):
            options = {"strong": strong or is_strong, "as_json": as_json}
            is_met = recommend_design(model, users, requirements, traffic, table, **options)
            raise typer.Exit(0 if is_met else 1)
        choices += choices_from_model(simulate_trials(model, count, TRIALS, 1))
    if rtt or users or rpo or strong or (survive and "region" in survive):
        problem = (
            "these options need regions; give their round trips in ms, such as --rtt eu:us=80, or "
            "the --seeds of a cluster that has regions; a sweep cannot be used"
        )
        raise typer.BadParameter(problem)
    if is_strong:
        choices = [each for each in choices if each.r == each.w == each.n // 2 + 1] or choices
    ranking = rank_choices(choices, requirements, traffic)
    best = format_table_config(ranking[0].choice, table, entry) if not ranking[0].lacks else None
    first, *others = (each.choice for each in ranking[:1] + [a for a in ranking[1:] if not a.lacks])
    rivals = [each for each in others if is_too_close(first, each, traffic.read_share)]
    if best and first.r + first.w <= first.n:
        typer.echo(f"{OWN_WRITES_WARNING}.", err=True)
    tails = [*requirements.tail_limits_ms]
    if scarce := count_scarce(choices, tails):
        typer.echo(
            explain_scarce(scarce, "sweep", "sweep with more --seconds or a higher --rate"),
            err=True,
        )
    if as_json:
        close = [dict(zip("nrw", each, strict=False)) for each in rivals]
        rows = [each.as_json() for each in ranking]
        output.print_json(
            {"choices": rows, "cluster_yml": best, "too_close": close, "too_few_samples": scarce}
        )
    else:
        out = output.create_console()
        verdict = f"Recommendation: use n={first.n} r={first.r} w={first.w}"
        out.print(verdict if best else NOTHING_QUALIFIES, style="bold", highlight=False)
        out.print(build_ranking_table(ranking, tails))
        if not sweep:
            out.print("The latencies and the staleness are modelled.")
        if rivals:
            names = "; ".join(f"N={each.n} R={each.r} W={each.w}" for each in rivals)
            out.print(f"The measurements are too noisy to rank the first against {names}.")
        if best:
            out.print(best, markup=False, soft_wrap=True)
    raise typer.Exit(0 if best else 1)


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
