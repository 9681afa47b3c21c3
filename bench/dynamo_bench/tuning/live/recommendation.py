"""The steps of `tune`: rank, rehearse, try, and compare with the present settings."""

from collections.abc import Mapping, Sequence
from math import inf
from types import MappingProxyType
from typing import Any, NamedTuple

import typer

from dynamo.config import TableConfig
from dynamo.toolkit.staleness import histograms
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.tuning.advice import NOTHING_QUALIFIES, Advice, format_table_config
from dynamo_bench.tuning.entries import read_entry
from dynamo_bench.tuning.live import comparison, evidence, selection
from dynamo_bench.tuning.live.candidates import Candidate, Ranking, cache_figures
from dynamo_bench.tuning.live.cluster import LiveCluster, observe
from dynamo_bench.tuning.live.comparison import Side, format_settings
from dynamo_bench.tuning.live.demand import Demand
from dynamo_bench.tuning.live.layouts import Layout, complete_layout, find_layout, resize
from dynamo_bench.tuning.live.next_step import NOT_TRIED, NextStep, find_closest, find_next_step
from dynamo_bench.tuning.live.notes import describe_setting, list_notes
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.live.rehearsing import CannotRehearse, RehearsalReport, rehearse_candidates
from dynamo_bench.tuning.live.sizing import TrialSize
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.live.trial import run_trial, warm_up
from dynamo_bench.tuning.pbs.measured import ClusterIdle, build_model
from dynamo_bench.tuning.regions.report import design_as_json
from dynamo_bench.tuning.tails import count_scarce, explain_scarce
from dynamo_client import Database

NOTES_MAX = 3
"""Notes after the verdict. The JSON and the report have the others as details."""
STRICT_OFFER = "For no stale reads, at the cost of failures while too few owners are up, run"
MORE_SAMPLES = {
    "model": "measure it with --trial",
    "sweep": "sweep with more --seconds or a higher --rate",
}


class Recommendation(NamedTuple):
    ranking: Ranking
    present: Side | None
    proposed: Side | None
    """None if nothing qualifies."""
    rivals: Sequence[Candidate]
    """Candidates that qualify, and whose latency cannot be told from the proposal's."""
    command: str | None
    """None if there is nothing to change."""
    definition: str | None
    notes: Sequence[str]
    """At most NOTES_MAX, the most important first."""
    demand: Demand
    conditions: Sequence[str] = ()
    """When the promises hold."""
    setting: Sequence[tuple[str, str]] = ()
    """The cluster, the time and the requirements, each after its label."""
    alternative: Side | None = None
    """If the present settings stay, the best other quorums that qualify. If nothing qualifies, the
    best choice for the cluster as it is."""
    details: Sequence[str] = ()
    """The notes of less importance."""
    trial: TrialSize | None = None
    tails: Sequence[str] = ()
    """The operations that have a limit on their p99.9."""
    scarce: Mapping[str, int] = MappingProxyType({})
    """Those that have too few samples for it, with the lowest count of a candidate."""
    strict_command: str | None = None
    """If a sloppy table's settings stay: the command that makes the same quorums strict."""
    rehearsal: RehearsalReport | None = None
    next_step: NextStep | None = None
    """Set if nothing qualifies."""
    layout: Layout | None = None
    """Set if the advice is for a planned cluster."""
    entry: str | None = None
    """Without a cluster: the table's entry for cluster.yml, which takes the command's place."""

    @property
    def offer(self) -> list[str]:
        """The line that offers `strict_command`, if there is one."""
        return [f"{STRICT_OFFER} `{self.strict_command}`"] if self.strict_command else []

    @property
    def sides(self) -> list[Side]:
        other = self.proposed if self.command else self.alternative
        return [side for side in (self.present, other) if side]

    @property
    def action(self) -> str:
        """The command or cluster.yml entry that applies the advice; empty if nothing changes."""
        advice = self.next_step or self
        return (advice.entry or advice.command or "").rstrip()

    @property
    def verdict(self) -> str:
        if self.next_step:
            return "\n".join([*self.next_step.describe(), self.action]).rstrip()
        return self.action or "Keep the present settings."

    @property
    def headline(self) -> str:
        where = f" on {self.layout.describe()}" if self.layout else ""
        if self.proposed is None:
            return f"{NOTHING_QUALIFIES.removesuffix('.')}{where}."
        settings = format_settings(self.proposed.candidate.config)
        return f"Recommendation: {'use' if self.command else 'keep'} {settings}{where}"

    def as_json(self) -> dict[str, Any]:
        choices = [
            row.as_json()
            if isinstance(row, Advice)
            else {**design_as_json(row.design, row.outlooks), "lacks": row.lacks, "source": "model"}
            for row in self.ranking.rows
        ]
        for choice, candidate in zip(choices, self.ranking.candidates, strict=True):
            choice["staleness"] = comparison.describe_staleness(candidate)
        size = self.trial
        rates = size and {"requested_rate": size.rate, "achieved_rate": size.achieved_rate}
        return {
            "choices": choices,
            "cluster_yml": self.entry or self.definition,
            "present": self.present and self.present.as_json(),
            "proposed": self.proposed and self.proposed.as_json(),
            "too_close": [comparison.list_settings(each.config) for each in self.rivals],
            "command": None if self.entry else self.command,
            "load": self.demand.as_json(),
            "trial": rates,
            "notes": self.notes,
            "details": self.details,
            "conditions": self.conditions,
            "too_few_samples": dict(self.scarce),
            "strict_command": self.strict_command,
            "rehearsal": self.rehearsal and self.rehearsal.as_json(),
            "next_step": self.next_step and self.next_step.as_json(),
            "layout": self.layout and self.layout._asdict(),
        }


class _Tests(NamedTuple):
    """The results of a trial and its rehearsal."""

    tried: Mapping[TableConfig, Candidate] = MappingProxyType({})
    size: TrialSize | None = None
    rehearsal: RehearsalReport | None = None
    caveats: Sequence[str] = ()


async def recommend(db: Database, question: Question) -> Recommendation:
    """Advise on a running cluster. Raises BadParameter, CannotMeasure or DynamoError."""
    live, ranking = await _observe_and_rank(db, question)
    tests = await _rehearse(live, ranking, question)
    if tests.tried and question.trial and not live.is_planned:
        contenders, tried = [*tests.tried.values()], {}
        plan = question.trial._replace(tails=[*question.requirements.tail_limits_ms])
        choices, size = await run_trial(db, contenders, plan, question.requirements.stale)
        for each, choice in zip(contenders, choices, strict=True):
            measured = selection.apply_trial(each, choice, question)
            tried[each.config] = selection.judge(measured, live, question)
        tests = tests._replace(tried=tried, size=size)
    return _conclude(live, ranking, question, tests)


async def recommend_planned(live: LiveCluster, question: Question) -> Recommendation:
    """Advise without a cluster. Raises BadParameter, CannotMeasure or DynamoError."""
    ranking = selection.rank(live, question)
    advice = _conclude(live, ranking, question, await _rehearse(live, ranking, question))
    step = advice.next_step
    if advice.proposed:
        return advice._replace(entry=_format_entry(advice.proposed.candidate, question.table))
    if step and step.best:
        step = step._replace(entry=_format_entry(step.best, question.table))
    return advice._replace(next_step=step)


def _format_entry(candidate: Candidate, table: str) -> str:
    entry = read_entry(table)
    if entry is None and candidate.config.is_strong:
        return comparison.format_definition(candidate.config)
    return format_table_config(candidate.choice, table, entry)


async def _rehearse(live: LiveCluster, ranking: Ranking, question: Question) -> _Tests:
    """Choose the candidates of a trial, and reject those that fail a rehearsal, if there is one."""
    if question.trial is None and question.rehearsal_s is None:
        return _Tests()
    if live.is_planned:
        ranking = selection.reject_unconfirmed(live, ranking, question)
    contenders = selection.list_contenders(live, ranking, question)
    if all(each.lacks for each in contenders):
        contenders = [*filter(None, [find_closest(live, ranking, question)]), *contenders]
    tried = {each.config: each for each in contenders}
    if not tried or question.rehearsal_s is None:
        return _Tests(tried)
    try:
        report = await rehearse_candidates(live, [*tried.values()], question)
    except CannotRehearse as reason:
        return _Tests(tried, caveats=[f"The failure was not rehearsed, because {reason}."])
    tried = {config: report.reject_failed(each) for config, each in tried.items()}
    return _Tests(tried, rehearsal=report, caveats=report.caveats)


def _conclude(
    live: LiveCluster, ranking: Ranking, question: Question, tests: _Tests
) -> Recommendation:
    requirements, tried, size = question.requirements, tests.tried, tests.size
    ranking = ranking.revise(lambda each: tried.get(each.config, each))
    ranking = selection.reject_unconfirmed(live, ranking, question)
    present = ranking.present if live.exists else None
    qualified = selection.list_qualified(ranking, question, among=tried)
    best, rivals = selection.choose(present, qualified, question)
    first = [best, *(each for each in qualified if each.config != best.config)] if best else []
    ranking = ranking.revise(
        lambda each: each if best or each.lacks else each._replace(lacks=(NOT_TRIED,)), first
    )
    analysis = SurvivalAnalysis(live.report, accepts_loss=requirements.accepts_loss)
    tails = [*requirements.tail_limits_ms]

    def describe(title: str, candidate: Candidate | None) -> Side | None:
        if candidate is None:
            return None
        survived = analysis.list_survived(candidate.config)
        if tests.rehearsal:
            survived = tests.rehearsal.drop_disproved(candidate.config, survived)
        return Side(title, candidate, survived, tails, requirements.accepts_loss)

    command = strict_command = other = next_step = None
    if best is None:
        next_step = find_next_step(live, ranking, question, tests.rehearsal)
        other = describe("best for now", next_step.best) if next_step.command else None
    elif present and best.config == present.config:
        other = describe("alternative", next(iter(selection.list_others(qualified, best)), None))
        if strict := selection.find_strict(best, ranking.candidates):
            strict_command = comparison.format_command(question.table, strict.config, exists=True)
    else:
        command = comparison.format_command(question.table, best.config, exists=live.exists)
    scarce = size.scarce if size else count_scarce([ranking.present.choice], tails)
    source = ranking.present.choice.source
    scarcity = (
        size.explain_scarce() if size else explain_scarce(scarce, source, MORE_SAMPLES[source])
    )
    notes = list_notes(
        live,
        question,
        ranking,
        best,
        rivals=rivals,
        size=size,
        caveats=tests.caveats,
        scarcity=scarcity,
    )
    is_plain = live.table.spec is None
    return Recommendation(
        ranking=ranking,
        present=describe("present", present),
        proposed=describe("proposed", best),
        rivals=rivals,
        command=command,
        definition=comparison.format_definition(best.config) if best and is_plain else None,
        notes=notes[:NOTES_MAX],
        demand=question.demand,
        conditions=[*evidence.list_conditions(best.config, requirements)] if best else [],
        setting=describe_setting(live, question),
        alternative=other,
        details=notes[NOTES_MAX:],
        trial=size,
        tails=tails,
        scarce=scarce,
        strict_command=strict_command,
        rehearsal=tests.rehearsal,
        next_step=next_step,
        layout=find_layout(live.report) if live.is_planned else None,
    )


async def _observe_and_rank(db: Database, question: Question) -> tuple[LiveCluster, Ranking]:
    """Rank by the model. With a trial, give an idle cluster the writes that the model needs."""
    live = await observe(db, question.table, strong=question.strong)
    try:
        return _rank(live, question)
    except ClusterIdle:
        if question.trial is None:
            raise
    if live.report.rings.ring.holders == 1:
        # It times no replica writes, and the trial measures the only choice.
        instant = {0.0: float(histograms.SAMPLES_MIN), inf: float(histograms.SAMPLES_MIN)}
        live = live._replace(pages={node: {"": instant} for node in live.pages})
    else:
        await warm_up(db, question.trial.rate)
        live = await observe(db, question.table, strong=question.strong)
    try:
        return _rank(live, question)
    except ClusterIdle as error:
        raise CannotMeasure(
            f"even after a warm-up, there are {error.lacking}; check `dynamo status`, or raise "
            "--rate"
        ) from None


def _rank(live: LiveCluster, question: Question) -> tuple[LiveCluster, Ranking]:
    """Return the cluster that the question is about, and its ranking."""
    if question.nodes or question.zones:
        if live.report.rings.ring.regions:
            raise typer.BadParameter("--nodes and --zones need a cluster without regions")
        layout = complete_layout(question.nodes, question.zones, find_layout(live.report))
        if layout.nodes < (n := live.table.config.n):
            problem = f"{question.table} has N={n}, which needs {n} nodes; lower its N first"
            raise typer.BadParameter(problem, param_hint="--nodes")
        build_model(live.report, live.pages, 1)  # an idle cluster has no delays to borrow
        live = resize(live, layout)
    live = cache_figures(live)
    return live, selection.rank(live, question)
