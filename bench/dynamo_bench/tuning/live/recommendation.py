"""What `tune` does with a running cluster: rank, try, and compare with the present settings."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from math import inf
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

import typer

from dynamo.config import TableConfig
from dynamo.model.stale_reads import OWN_WRITES_WARNING, is_never_stale
from dynamo.operations.load.summary import Staleness
from dynamo.toolkit.staleness import histograms
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.tuning.advice import NOTHING_QUALIFIES, Advice, build_ranking_table, is_too_close
from dynamo_bench.tuning.choices import QuorumChoice
from dynamo_bench.tuning.live import comparison, evidence
from dynamo_bench.tuning.live.candidates import (
    Candidate,
    Ranking,
    make_strict,
    rank_placements,
    rank_quorums,
)
from dynamo_bench.tuning.live.cluster import LiveCluster, observe
from dynamo_bench.tuning.live.comparison import Side, format_settings
from dynamo_bench.tuning.live.demand import Demand
from dynamo_bench.tuning.live.sizing import TrialPlan, TrialSize
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.live.trial import run_trial, warm_up
from dynamo_bench.tuning.pbs.measured import ClusterIdle
from dynamo_bench.tuning.regions.advice import RegionalAdvice
from dynamo_bench.tuning.regions.options import parse_users
from dynamo_bench.tuning.regions.report import design_as_json, outlooks_table, ranking_table
from dynamo_bench.tuning.requirements import (
    NEVER_STALE,
    Requirements,
    StalenessLimit,
    find_slow_tails,
    find_unmet,
)
from dynamo_bench.tuning.tails import count_scarce, explain_scarce
from dynamo_bench.tuning.traffic import TrafficSummary
from dynamo_client import Database

TRIED_MAX = 3
"""Candidates in a trial, besides the present settings."""
RIVALS_SHOWN = 3
NOTES_MAX = 3
"""Notes after the verdict. The JSON and the report have the others as details."""
STRICT_OFFER = (
    "With sloppy=false, the same quorums never return a stale value, but a request fails if too "
    "few of its owners are up. For that, run"
)


class Question(NamedTuple):
    table: str
    requirements: Requirements
    demand: Demand = Demand()
    counts: Sequence[int] | None = None
    """The replication factors to consider; None lets the table and the cluster decide."""
    users: str | None = None
    strong: bool = False
    trial: TrialPlan | None = None
    measured: Staleness | None = None
    """The staleness of the table's real traffic."""

    @property
    def traffic(self) -> TrafficSummary:
        return self.demand.traffic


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
    """If the present settings stay, the best other quorums that qualify."""
    details: Sequence[str] = ()
    """The notes of less importance."""
    trial: TrialSize | None = None
    tails: Sequence[str] = ()
    """The operations that have a limit on their p99.9."""
    scarce: Mapping[str, int] = MappingProxyType({})
    """Those that have too few samples for it, with the lowest count of a candidate."""
    strict_command: str | None = None
    """If a sloppy table's settings stay: the command that makes the same quorums strict."""

    @property
    def offer(self) -> list[str]:
        """The line that offers `strict_command`, if there is one."""
        return [f"{STRICT_OFFER} `{self.strict_command}`."] if self.strict_command else []

    @property
    def sides(self) -> list[Side]:
        other = self.proposed if self.command else self.alternative
        return [side for side in (self.present, other) if side]

    @property
    def verdict(self) -> str:
        if self.proposed is None:
            return NOTHING_QUALIFIES
        return self.command or "Keep the present settings."

    @property
    def headline(self) -> str:
        if self.proposed is None:
            return NOTHING_QUALIFIES
        settings = format_settings(self.proposed.candidate.config)
        return f"Recommendation: {'use' if self.command else 'keep'} {settings}"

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
            "cluster_yml": self.definition,
            "present": self.present and self.present.as_json(),
            "proposed": self.proposed and self.proposed.as_json(),
            "too_close": [comparison.list_settings(each.config) for each in self.rivals],
            "command": self.command,
            "load": self.demand.as_json(),
            "trial": rates,
            "notes": self.notes,
            "details": self.details,
            "conditions": self.conditions,
            "too_few_samples": dict(self.scarce),
            "strict_command": self.strict_command,
        }


async def recommend(db: Database, question: Question) -> Recommendation:
    """Raises BadParameter, CannotMeasure or DynamoError."""
    live, ranking = await _observe_and_rank(db, question)
    limit, measured = question.requirements.stale, question.measured if live.exists else None
    now = ranking.present.config

    def judge(candidate: Candidate) -> Candidate:
        is_present = live.exists and candidate.config == now
        return candidate.judge_staleness(limit, question.traffic, is_present=is_present)

    ranking = ranking.revise(
        lambda each: judge(evidence.add_measurements(each, now, measured, limit))
    )
    tried: dict[TableConfig, Candidate] = {}
    size, tails = None, [*question.requirements.tail_limits_ms]
    if question.trial and (contenders := _list_contenders(live, ranking, question)):
        choices, size = await run_trial(db, contenders, question.trial._replace(tails=tails), limit)
        for each, choice in zip(contenders, choices, strict=True):
            tried[each.config] = judge(_apply_trial(each, choice, question))
    own = tried.get(now, ranking.present)
    ranking = ranking._replace(present=own)
    ranking = (ranking.include_present() if live.exists else ranking).revise(
        lambda each: evidence.require_confirmation(tried.get(each.config, each), own, limit)
    )
    present = ranking.present if live.exists else None
    qualified = _list_qualified(ranking, question, among=tried)
    best, rivals = _choose(present, qualified, question)
    first = [best, *(each for each in qualified if each.config != best.config)] if best else []
    ranking = ranking.revise(
        lambda each: each if best or each.lacks else each._replace(lacks=("not tried",)), first
    )
    analysis = SurvivalAnalysis(live.report)

    def describe(title: str, candidate: Candidate | None) -> Side | None:
        load = size.describe_rate() if size else ""
        survived = analysis.list_survived(candidate.config) if candidate else []
        return candidate and Side(title, candidate, survived, load, tails)

    command = definition = None
    if best and not (present and best.config == present.config):
        command = comparison.format_command(question.table, best.config, exists=live.exists)
    if best and live.table.spec is None:
        definition = comparison.format_definition(best.config)
    other = next(iter(_list_others(qualified, best)), None) if best and not command else None
    strict_command = None
    if best and not command and (strict := _find_strict(best, ranking.candidates)):
        strict_command = comparison.format_command(question.table, strict.config, exists=True)
    scarce = size.scarce if size else count_scarce([ranking.present.choice], tails)
    staleness = [*_explain_staleness(ranking, best, [*tried.values()], limit)]
    notes = [
        " ".join(_explain_cluster(live, question, analysis.impaired)),
        *staleness[:1],
        f"{OWN_WRITES_WARNING}." if best and not evidence.has_overlap(best.config) else "",
        size.explain_scarce()
        if size
        else explain_scarce(scarce, "model", "measure it with --trial"),
        *_explain_shortfalls(size),
        *_explain_ties(best, rivals, question),
        *_explain_medians(best),
        question.demand.describe(),
        size.compare_rate(question.demand.rate) if size else "",
        *_explain_method(live, size),
        *staleness[1:],
    ]
    notes = [note for note in notes if note]
    conditions = [*evidence.list_conditions(best.config, question.requirements)] if best else []
    sides = describe("present", present), describe("proposed", best)
    return Recommendation(
        ranking,
        *sides,
        rivals,
        command,
        definition,
        notes[:NOTES_MAX],
        question.demand,
        conditions,
        _describe_setting(live, question),
        describe("alternative", other),
        notes[NOTES_MAX:],
        size,
        tails,
        scarce,
        strict_command,
    )


def show(advice: Recommendation, table: str, report: Path | None, *, as_json: bool) -> None:
    if as_json:
        output.print_json(advice.as_json())
    else:
        out, rows = output.create_console(), advice.ranking.rows
        out.print(advice.headline, style="bold", markup=False, highlight=False, soft_wrap=True)
        if placements := [row for row in rows if isinstance(row, RegionalAdvice)]:
            out.print(ranking_table(placements))
            if not (first := placements[0]).lacks:
                out.print(outlooks_table([(first.design, first.outlooks)], advice.tails))
        else:
            out.print(
                build_ranking_table([row for row in rows if isinstance(row, Advice)], advice.tails)
            )
        if advice.sides:
            out.print(comparison.build_table(advice.sides))
        out.print(
            *advice.notes, *advice.offer, advice.verdict, sep="\n", markup=False, soft_wrap=True
        )
    if report:
        from dynamo_bench.tuning.live import handout  # it loads matplotlib

        notes = [*advice.notes, *advice.offer, *advice.details]
        other = advice.present if advice.command else advice.alternative
        parts = [
            *handout.render_verdict(advice.headline, advice.proposed, other, advice.command),
            *handout.render_context(advice.setting, advice.conditions),
            *handout.render_evidence(advice.sides, advice.ranking, notes, advice.tails),
        ]
        page = handout.render_handout(table, parts)
        report.write_text(page, encoding="utf-8")


async def _observe_and_rank(db: Database, question: Question) -> tuple[LiveCluster, Ranking]:
    """Rank by the model. With a trial, give an idle cluster the writes that the model needs."""
    live = await observe(db, question.table, strong=question.strong)
    try:
        return live, _rank(live, question)
    except ClusterIdle:
        if question.trial is None:
            raise
    if _is_single(live):  # it times no replica writes, and the trial measures the only choice
        instant = {0.0: float(histograms.SAMPLES_MIN), inf: float(histograms.SAMPLES_MIN)}
        live = live._replace(pages={node: {"": instant} for node in live.pages})
    else:
        await warm_up(db, question.trial.rate)
        live = await observe(db, question.table, strong=question.strong)
    try:
        return live, _rank(live, question)
    except ClusterIdle as error:
        raise CannotMeasure(
            f"even after a warm-up, there are {error.lacking}; check `dynamo status`, or raise "
            "--rate"
        ) from None


def _is_single(live: LiveCluster) -> bool:
    return live.report.rings.ring.holders == 1


def _has_regions(live: LiveCluster) -> bool:
    return len(live.report.rings.ring.regions) > 1


def _rank(live: LiveCluster, question: Question) -> Ranking:
    requirements, traffic = question.requirements, question.traffic
    if _has_regions(live):
        if question.counts:
            raise typer.BadParameter(
                "with regions, placements are ranked instead", param_hint="--n"
            )
        users = parse_users(question.users, live.report.regions)
        return rank_placements(live, users, requirements, traffic)
    if question.users or requirements.rpo_ms is not None:
        raise typer.BadParameter("--users and --rpo need regions, and this cluster has none")
    return rank_quorums(live, question.counts, requirements, traffic)


def _list_qualified(
    ranking: Ranking, question: Question, among: Collection[TableConfig] = ()
) -> list[Candidate]:
    """Return the best first. `among` has the settings of a trial, which then compete alone."""
    qualified = [each for each in ranking.candidates if not each.lacks]
    if among:
        qualified = [each for each in qualified if each.config in among]
        qualified.sort(key=lambda each: each.ranked.weigh_p99_ms(question.traffic.read_share))
    return _drop_risky(qualified, question.requirements)


def _list_contenders(live: LiveCluster, ranking: Ranking, question: Question) -> list[Candidate]:
    """Return the present settings and the best others, one of which no probe can reject."""
    own = ranking.present
    qualified = [*_list_qualified(ranking, question), *_list_doubtful(ranking, question)]
    if question.requirements.stale == NEVER_STALE and live.exists:
        qualified.sort(key=lambda each: each.config != make_strict(own.config))
    others = _list_others(qualified, own) if live.exists and not own.lacks else qualified
    safe = [each for each in others if not evidence.find_risk(each.config, own)]
    if question.requirements.stale and not is_never_stale(own.config):
        safe = [each for each in qualified if is_never_stale(each.config)] or safe
    count = 1 if _has_regions(live) else TRIED_MAX  # other regions' users cannot be measured
    best = (others if question.requirements.stale else safe)[:count]
    if safe and not any(each is safe[0] for each in best):
        best = [*best[: TRIED_MAX - 1], safe[0]]
    return [*best, own] if live.exists else best


def _list_doubtful(ranking: Ranking, question: Question) -> list[Candidate]:
    """Return other settings that miss only a modelled p99.9, which rests on too few samples."""
    requirements = question.requirements
    doubtful = [
        each
        for each in ranking.candidates
        if each.lacks
        and {*each.lacks} <= {*find_slow_tails(each.choice, requirements)}
        and each.config != ranking.present.config
    ]
    return [each for each in doubtful if each.config.w > 1 or requirements.tolerance]


def _find_strict(own: Candidate, candidates: Sequence[Candidate]) -> Candidate | None:
    """Return the same quorums with `sloppy=false`, if they qualify and are never stale."""
    strict = make_strict(own.config)
    return next((each for each in candidates if each.config == strict and not each.lacks), None)


def _apply_trial(candidate: Candidate, choice: QuorumChoice, question: Question) -> Candidate:
    """Judge the latencies by the measured figures. What the model did not cause remains unmet."""
    requirements = question.requirements.waive_staleness()
    modelled, measured = (
        [*find_unmet(each, requirements, question.traffic, lambda *_: ())]
        for each in (candidate.choice, choice)
    )
    earlier = [each for each in candidate.lacks if each not in modelled]
    lacks = tuple(dict.fromkeys([*earlier, *measured]))
    return candidate._replace(choice=choice, lacks=lacks, modelled=candidate.choice)


def _choose(
    present: Candidate | None, qualified: Sequence[Candidate], question: Question
) -> tuple[Candidate | None, list[Candidate]]:
    """Return the proposal and its rivals. A change must be measurably better than the present.

    To rule out stale reads, the present quorums become strict rather than giving way to others.
    """
    own = [present] if present and not present.lacks else []
    if own:
        qualified = [*_list_others(qualified, own[0]), *own]
    qualified = _drop_risky(qualified, question.requirements)
    if not qualified:
        return None, []
    strict = present and _find_strict(present, qualified)
    if strict and question.requirements.stale == NEVER_STALE:
        return strict, []
    best, share = qualified[0], question.traffic.read_share
    if own and qualified[-1] is own[0]:
        before, after = own[0].ranked, best.ranked
        is_faster = after.weigh_p99_ms(share) < before.weigh_p99_ms(share)
        best = best if is_faster and not is_too_close(before, after, share) else own[0]
    others = [each for each in qualified if each is not best]
    return best, [each for each in others if is_too_close(best.ranked, each.ranked, share)]


def _list_others(candidates: Sequence[Candidate], own: Candidate) -> list[Candidate]:
    """Leave out the same quorums with another `sloppy`, which are no faster."""
    quorums = replace(own.config, sloppy=False)
    return [each for each in candidates if replace(each.config, sloppy=False) != quorums]


def _drop_risky(qualified: Sequence[Candidate], requirements: Requirements) -> list[Candidate]:
    """Unless a failure to survive is given, W=1 competes only if nothing else qualifies."""
    return [each for each in qualified if each.config.w > 1 or requirements.tolerance] or [
        *qualified
    ]


def _describe_setting(live: LiveCluster, question: Question) -> list[tuple[str, str]]:
    nodes = live.report.nodes
    name = next(filter(None, [each.status.cluster_name for each in nodes.values()]), "unnamed")
    return [
        ("Cluster", f"{name}, with the nodes {', '.join(nodes)}"),
        ("Time", f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC"),
        ("Requirements", "; ".join(question.requirements.describe()) or "none given"),
    ]


def _explain_cluster(
    live: LiveCluster, question: Question, impaired: Sequence[str]
) -> Iterator[str]:
    if _is_single(live):
        yield "With one node, N=R=W=1 is the only choice. Add two nodes to survive the loss of one."
    if not live.exists:
        kind = "strong table" if question.strong else "table"
        yield f"There is no {kind} {question.table}; this is for a new one."
    if impaired:
        yield f"Down or sick now: {', '.join(impaired)}. Each loss is counted on top of that."


def _explain_staleness(
    ranking: Ranking,
    best: Candidate | None,
    tried: Sequence[Candidate],
    limit: StalenessLimit | None,
) -> Iterator[str]:
    """Yield first what decided: the proposal's verdict, unless others failed or were not tried."""
    risks = {evidence.UNCONFIRMED, evidence.STALER}
    if not (tried and limit) and any(risks & {*each.lacks} for each in ranking.rows):
        step = "confirm the limit" if limit else "state a limit (--stale) and confirm it"
        yield f"For staler but faster quorums, {step} with --trial."
    rejected = {each.config for each in ranking.candidates if each.lacks}

    def rate_interest(each: Candidate) -> tuple[bool, bool, bool]:
        config = each.config
        is_proposed = best is not None and config == best.config
        is_plain = evidence.has_overlap(config) and config not in rejected
        return is_plain, not is_proposed, config != ranking.present.config

    for each in sorted(tried, key=rate_interest):
        yield from evidence.explain_probes(each, limit)


def _explain_shortfalls(size: TrialSize | None) -> Iterator[str]:
    if size and size.is_behind:
        yield (
            f"The trial fell behind (requests per second: {size.describe_rate()}). Its latencies "
            "include the wait for a request's turn; lower --rate to measure them without it."
        )
    if size and size.shortfall:
        yield f"The trial was planned for {size.seconds:g} s. {size.shortfall}"


def _explain_method(live: LiveCluster, size: TrialSize | None) -> Iterator[str]:
    where = f"a client on this machine{f', in {live.region},' if live.region else ''}"
    if size:
        yield f"The trial's figures are what {where} measured on scratch tables."
        if live.table.spec is not None:
            yield "The trial leaves out the cost of indexes, change logs and transactions."
    else:
        yield f"Latencies are modelled for {where} from the nodes' delays; --trial measures them."


def _explain_medians(best: Candidate | None) -> Iterator[str]:
    for operation, low_ms, high_ms in best.choice.unsteady if best else ():
        yield (
            f"The proposed {operation} median lies between a faster and a slower group of "
            f"requests; expect {low_ms:,.1f} to {high_ms:,.1f} ms, depending on the keys in use."
        )


def _explain_ties(
    best: Candidate | None, rivals: Sequence[Candidate], question: Question
) -> Iterator[str]:
    if best and rivals:
        others = "; ".join(format_settings(each.config) for each in rivals[:RIVALS_SHOWN])
        others += "; …" * (len(rivals) > RIVALS_SHOWN)
        remedy = "raise --rate or --seconds" if question.trial else "use --trial"
        remedy = "retry after more traffic" if best.overall else remedy
        yield (
            f"The measurements are too noisy to rank {format_settings(best.config)} against "
            f"{others}. For more samples, {remedy}."
        )
