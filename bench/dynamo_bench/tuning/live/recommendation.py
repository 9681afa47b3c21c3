"""What `tune` does with a running cluster: rank, try, and compare with the present settings."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

import typer

from dynamo.operations.load.summary import Staleness
from dynamo_bench.harness import output
from dynamo_bench.tuning.advice import Advice, build_ranking_table, is_too_close
from dynamo_bench.tuning.live import comparison, evidence
from dynamo_bench.tuning.live.candidates import Candidate, Ranking, rank_placements, rank_quorums
from dynamo_bench.tuning.live.cluster import LiveCluster, observe
from dynamo_bench.tuning.live.comparison import Side, format_settings
from dynamo_bench.tuning.live.demand import Demand
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.live.trial import TrialPlan, run_trial, warm_up
from dynamo_bench.tuning.pbs.measured import ClusterIdle
from dynamo_bench.tuning.regions.advice import RegionalAdvice
from dynamo_bench.tuning.regions.options import parse_users
from dynamo_bench.tuning.regions.report import design_as_json, outlooks_table, ranking_table
from dynamo_bench.tuning.requirements import Requirements, find_unmet
from dynamo_bench.tuning.traffic import TrafficSummary
from dynamo_client import Database

TRIED_MAX = 3
"""Candidates in a trial, besides the present settings."""
RIVALS_SHOWN = 3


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
    """The staleness of the table's real reads."""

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
    demand: Demand
    conditions: Sequence[str] = ()
    """Those of the notes that say when the promises hold."""
    setting: Sequence[tuple[str, str]] = ()
    """The cluster, the time and the requirements, each after its label."""
    alternative: Side | None = None
    """If the present settings stay, the best other quorums that qualify."""

    @property
    def sides(self) -> list[Side]:
        other = self.proposed if self.command else self.alternative
        return [side for side in (self.present, other) if side]

    @property
    def verdict(self) -> str:
        if self.proposed is None:
            return "No configuration meets all requirements."
        return self.command or "Keep the present settings."

    def as_json(self) -> dict[str, Any]:
        choices = [
            row.as_json()
            if isinstance(row, Advice)
            else {**design_as_json(row.design, row.outlooks), "lacks": row.lacks}
            for row in self.ranking.rows
        ]
        return {
            "choices": choices,
            "cluster_yml": self.definition,
            "present": self.present and self.present.as_json(),
            "proposed": self.proposed and self.proposed.as_json(),
            "too_close": [comparison.list_settings(each.config) for each in self.rivals],
            "command": self.command,
            "load": self.demand.as_json(),
            "notes": self.notes,
        }


async def recommend(db: Database, question: Question) -> Recommendation:
    """Raises BadParameter, CannotMeasure or DynamoError."""
    live = await observe(db, question.table, strong=question.strong)
    try:
        ranking = _rank(live, question)
    except ClusterIdle:
        if question.trial is None:
            raise
        await warm_up(db, question.trial.rate)
        live = await observe(db, question.table, strong=question.strong)
        ranking = _rank(live, question)
    limit, measured = question.requirements.stale, question.measured if live.exists else None
    ranking = evidence.apply_measurements(ranking, measured, limit)
    present = ranking.present if live.exists else None
    qualified = [each for each in ranking.candidates if not each.lacks]
    qualified = _drop_risky(qualified, question.requirements)
    best, rivals = _choose(present, qualified, question)
    if question.trial and (qualified or present):
        if best and _has_regions(live):  # this client cannot measure for other regions' users
            present, left = await _try(db, present, [best], question, question.trial)
            rivals = rivals if left and left[0].config == best.config else []
            best, qualified = next(iter(left), None), left
        else:
            present, qualified = await _try(db, present, qualified, question, question.trial)
            best, rivals = _choose(present, qualified, question)
    analysis = SurvivalAnalysis(live.report)

    def describe(title: str, candidate: Candidate | None) -> Side | None:
        return candidate and Side(title, candidate, analysis.list_survived(candidate.config))

    command = definition = None
    if best and not (present and best.config == present.config):
        command = comparison.format_command(question.table, best.config, exists=live.exists)
    if best and live.table.spec is None:
        definition = comparison.format_definition(best.config)
    notes = [*_explain(live, question, analysis.impaired), *_explain_ties(best, rivals, question)]
    notes += _explain_medians(best)
    notes += evidence.explain_measurements(present.config, measured, limit) if present else ()
    other = next(iter(_list_others(qualified, best)), None) if best and not command else None
    probed = other if best and evidence.has_overlap(best.config) else best
    notes += evidence.explain_probes(probed, limit) if probed else ()
    conditions = [*evidence.list_conditions(best.config, question.requirements)] if best else []
    sides = describe("present", present), describe("proposed", best)
    return Recommendation(
        ranking,
        *sides,
        rivals,
        command,
        definition,
        notes + conditions,
        question.demand,
        conditions,
        _describe_setting(live, question),
        describe("alternative", other),
    )


def show(advice: Recommendation, table: str, report: Path | None, *, as_json: bool) -> None:
    if as_json:
        output.print_json(advice.as_json())
    else:
        out, rows = output.create_console(), advice.ranking.rows
        if placements := [row for row in rows if isinstance(row, RegionalAdvice)]:
            out.print(ranking_table(placements))
            if not (first := placements[0]).lacks:
                out.print(outlooks_table([(first.design, first.outlooks)]))
        else:
            out.print(build_ranking_table([row for row in rows if isinstance(row, Advice)]))
        if advice.sides:
            out.print(comparison.build_table(advice.sides))
        out.print(*advice.notes, advice.verdict, sep="\n", markup=False, soft_wrap=True)
    if report:
        from dynamo_bench.tuning.live import handout  # it loads matplotlib

        notes = [note for note in advice.notes if note not in advice.conditions]
        other = advice.present if advice.command else advice.alternative
        parts = [
            *handout.render_verdict(advice.proposed, other, advice.command),
            *handout.render_context(advice.setting, advice.conditions),
            *handout.render_evidence(advice.sides, advice.ranking, notes),
        ]
        page = handout.render_handout(table, parts)
        report.write_text(page, encoding="utf-8")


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


async def _try(
    db: Database,
    present: Candidate | None,
    qualified: Sequence[Candidate],
    question: Question,
    plan: TrialPlan,
) -> tuple[Candidate | None, list[Candidate]]:
    """Return the present settings and those that still qualify, best first, as measured."""
    contenders = {each.config: each for each in qualified[:TRIED_MAX]}
    contenders |= {
        each.config: each for each in qualified if present and each.config == present.config
    }
    tried = contenders | ({present.config: present} if present else {})
    requirements, traffic = question.requirements, question.traffic
    for config, choice in zip([*tried], await run_trial(db, [*tried.values()], plan), strict=True):
        lacks = tuple(find_unmet(choice, requirements, traffic, lambda *_: ()))
        modelled = {*find_unmet(tried[config].choice, requirements, traffic, lambda *_: ())}
        earlier = [each for each in tried[config].lacks if each not in modelled]
        unmet = tuple(dict.fromkeys([*earlier, *lacks]))
        tried[config] = tried[config]._replace(
            choice=choice, lacks=unmet, modelled=tried[config].choice
        )
    left = [tried[config] for config in contenders if not tried[config].lacks]
    if present and not (own := tried[present.config]).lacks and not left:
        left = [own]
    left.sort(key=lambda each: each.choice.weigh_p99_ms(traffic.read_share))
    return present and tried[present.config], left


def _choose(
    present: Candidate | None, qualified: Sequence[Candidate], question: Question
) -> tuple[Candidate | None, list[Candidate]]:
    """Return the proposal and its rivals. A change must be measurably better than the present."""
    own = [present] if present and not present.lacks else []
    if own:
        qualified = [*_list_others(qualified, own[0]), *own]
    qualified = _drop_risky(qualified, question.requirements)
    if not qualified:
        return None, []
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


def _explain(live: LiveCluster, question: Question, impaired: Sequence[str]) -> Iterator[str]:
    where = f"a client on this machine{f', in {live.region},' if live.region else ''}"
    if plan := question.trial:
        yield (
            f"The comparison is what {where} measured on scratch tables in {plan.seconds:g} s, at "
            f"{plan.rate:g} requests per second. The ranking is modelled."
        )
        if live.table.spec is not None:
            yield "The trial leaves out the cost of indexes, change logs and transactions."
    else:
        yield f"Latencies are modelled for {where} from the nodes' delays; --trial measures them."
    yield question.demand.describe()
    if not live.exists:
        kind = "strong table" if question.strong else "table"
        yield f"There is no {kind} {question.table}; this is for a new one."
    if impaired:
        yield f"Down or sick now: {', '.join(impaired)}. Each loss is counted on top of that."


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
