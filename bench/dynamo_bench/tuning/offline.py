"""What `tune` does without a cluster: it plans one, with the figures of a fit or a sweep."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path

import typer

from dynamo.toolkit.staleness.fits import Fit
from dynamo.toolkit.staleness.store import ClusterModel
from dynamo_bench.harness.names import ZONES
from dynamo_bench.harness.options import REPLICA_COUNTS
from dynamo_bench.harness.result import load_results
from dynamo_bench.tuning.choices import (
    USUAL_N,
    QuorumChoice,
    choices_from_model,
    choices_from_results,
)
from dynamo_bench.tuning.entries import read_entry
from dynamo_bench.tuning.live.cluster import LiveCluster, plan_table
from dynamo_bench.tuning.live.layouts import Layout, arrange, complete_layout, plan_report
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.live.recommendation import Recommendation, recommend_planned
from dynamo_bench.tuning.pbs.command import simulate_trials

TRIALS = 200_000


async def advise_by_fit(fit: Fit | ClusterModel, question: Question) -> Recommendation:
    """Raises BadParameter, CannotMeasure or DynamoError."""

    @cache
    def list_figures(n: int) -> list[QuorumChoice]:
        return choices_from_model(simulate_trials(fit, n, TRIALS, 1))

    return await recommend_planned(_plan_cluster(question, list_figures), question)


async def advise_by_sweep(
    directory: Path, workload: str | None, delays: str | None, question: Question
) -> Recommendation:
    """Raises BadParameter, CannotMeasure or DynamoError."""
    choices = _load_choices(directory, workload, delays)
    if question.strong:
        choices = [each for each in choices if each.r == each.w == each.n // 2 + 1]
        if not choices:
            raise typer.BadParameter(f"{directory} has no majority quorums for a strong table")
    question = question._replace(counts=sorted({each.n for each in choices}))
    live = _plan_cluster(question, lambda n: [each for each in choices if each.n == n])
    swept = max(choices, key=lambda each: (each.r + each.w > each.n, -each.r - each.w))
    config = replace(live.table.config, n=swept.n, r=swept.r, w=swept.w)
    return await recommend_planned(
        live._replace(table=live.table._replace(config=config)), question
    )


def _plan_cluster(
    question: Question, list_figures: Callable[[int], list[QuorumChoice]]
) -> LiveCluster:
    """By default, the cluster is just large enough for a majority to outlast the failure."""
    count, unit = question.requirements.tolerance or (0, "node")
    majority = min(2 * count + 1, max(REPLICA_COUNTS))
    counts: Sequence[int] = question.counts or ()
    usual = Layout(max(USUAL_N, majority, *counts), max(ZONES, majority * (unit == "zone")))
    layout = complete_layout(question.nodes, question.zones, usual)
    if layout.nodes < max(counts, default=1):
        problem = f"{layout.nodes} nodes cannot hold {max(counts)} copies; add nodes"
        raise typer.BadParameter(problem, param_hint="--nodes")
    report = plan_report(arrange([], layout))
    table = plan_table(report, question.table, "", strong=question.strong)
    if type(pr := (read_entry(question.table) or {}).get("pr")) is int and pr >= 0:
        table = table._replace(config=replace(table.config, pr=pr))
    return LiveCluster(report, {}, table, False, {}, "", True, list_figures)


def _load_choices(directory: Path, workload: str | None, delays: str | None) -> list[QuorumChoice]:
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
