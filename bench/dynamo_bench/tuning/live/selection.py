"""Ranks the candidates, and selects those to try and the one to propose."""

from collections.abc import Collection, Sequence
from dataclasses import replace

import typer

from dynamo.config import TableConfig
from dynamo.model.stale_reads import is_never_stale
from dynamo_bench.tuning.advice import is_too_close
from dynamo_bench.tuning.choices import USUAL_N, QuorumChoice
from dynamo_bench.tuning.live import evidence
from dynamo_bench.tuning.live.candidates import (
    Candidate,
    Ranking,
    make_strict,
    rank_placements,
    rank_quorums,
)
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.regions.options import parse_users
from dynamo_bench.tuning.requirements import (
    NEVER_STALE,
    Requirements,
    find_slow_tails,
    find_unmet,
)

TRIED_MAX = 3
"""Candidates in a trial, besides the present settings."""


def rank(live: LiveCluster, question: Question) -> Ranking:
    """Rank by the model and the nodes' measurements. Raises BadParameter or CannotMeasure."""
    now, limit = live.table.config, question.requirements.stale
    measured = question.measured if live.exists and not live.is_planned else None
    return _rank_by_model(live, question).revise(
        lambda each: judge(evidence.add_measurements(each, now, measured, limit), live, question)
    )


def judge(candidate: Candidate, live: LiveCluster, question: Question) -> Candidate:
    """Judge the candidate's staleness by the evidence that it has now."""
    is_present = live.exists and candidate.config == live.table.config
    limit = question.requirements.stale
    return candidate.judge_staleness(limit, question.traffic, is_present=is_present)


def reject_unconfirmed(live: LiveCluster, ranking: Ranking, question: Question) -> Ranking:
    """Reject staler settings that no trial has confirmed. Without a cluster, a limit suffices."""
    limit = question.requirements.stale
    if limit and not live.is_measured:
        return ranking
    ranking = ranking.include_present() if live.exists else ranking
    own = ranking.present
    return ranking.revise(lambda each: evidence.require_confirmation(each, own, limit))


def is_confirmed(
    live: LiveCluster, candidate: Candidate, present: Candidate, question: Question
) -> bool:
    """Return whether `reject_unconfirmed` would pass the candidate if it lacked nothing else."""
    limit = question.requirements.stale
    if limit and not live.is_measured:
        return True
    return not evidence.require_confirmation(candidate._replace(lacks=()), present, limit).lacks


def propose(live: LiveCluster, question: Question) -> tuple[Ranking, Candidate | None]:
    """Return the ranking and the proposal as they are without a trial."""
    ranking = reject_unconfirmed(live, rank(live, question), question)
    present = ranking.present if live.exists else None
    return ranking, choose(present, list_qualified(ranking, question), question)[0]


def _rank_by_model(live: LiveCluster, question: Question) -> Ranking:
    requirements, traffic = question.requirements, question.traffic
    if live.has_regions:
        if question.counts:
            raise typer.BadParameter(
                "with regions, placements are ranked instead", param_hint="--n"
            )
        users = parse_users(question.users, live.report.regions)
        return rank_placements(live, users, requirements, traffic)
    if question.users or requirements.rpo_ms is not None:
        raise typer.BadParameter("--users and --rpo need regions, and this cluster has none")
    return rank_quorums(live, question.counts, requirements, traffic)


def list_qualified(
    ranking: Ranking, question: Question, among: Collection[TableConfig] = ()
) -> list[Candidate]:
    """Return the best first. `among` has the settings of a trial, which then compete alone."""
    qualified = [each for each in ranking.candidates if not each.lacks]
    if among:
        qualified = [each for each in qualified if each.config in among]
        qualified.sort(key=lambda each: _weigh_cost(each, ranking.present, question))
    return _drop_risky(qualified, question.requirements)


def list_contenders(live: LiveCluster, ranking: Ranking, question: Question) -> list[Candidate]:
    """Return the present settings and the best others, one of which no probe can reject."""
    own = ranking.present
    qualified = [*list_qualified(ranking, question), *_list_doubtful(ranking, question)]
    if question.requirements.stale == NEVER_STALE and live.exists:
        qualified.sort(key=lambda each: each.config != make_strict(own.config))
    others = list_others(qualified, own) if live.exists and not own.lacks else qualified
    if live.is_planned:  # no probe will run, and the ranking has rejected what needs one
        others = _put_each_n_first([each for each in others if not each.lacks])
        return [*others[:TRIED_MAX], own] if live.exists else [*others[:TRIED_MAX]]
    safe = [each for each in others if not evidence.find_risk(each.config, own)]
    if question.requirements.stale and not is_never_stale(own.config):
        safe = [each for each in qualified if is_never_stale(each.config)] or safe
    count = 1 if live.has_regions else TRIED_MAX  # other regions' users cannot be measured
    best = _put_each_n_first(others if question.requirements.stale else safe)[:count]
    if safe and not any(each is safe[0] for each in best):
        best = [*best[: TRIED_MAX - 1], safe[0]]
    return [*best, own] if live.exists else best


def _put_each_n_first(candidates: Sequence[Candidate]) -> list[Candidate]:
    """The leaders often differ only in R, so the best of each N gets a place in the trial."""
    leaders = {each.config.n: each.config for each in reversed(candidates) if not each.lacks}
    return sorted(candidates, key=lambda each: each.config != leaders.get(each.config.n))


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


def find_strict(own: Candidate, candidates: Sequence[Candidate]) -> Candidate | None:
    """Return the same quorums with `sloppy=false`, if they qualify and are never stale."""
    strict = make_strict(own.config)
    return next((each for each in candidates if each.config == strict and not each.lacks), None)


def apply_trial(candidate: Candidate, choice: QuorumChoice, question: Question) -> Candidate:
    """Judge the latencies by the measured figures. What the model did not cause remains unmet."""
    requirements = question.requirements.waive_staleness()
    modelled, measured = (
        [*find_unmet(each, requirements, question.traffic, lambda *_: ())]
        for each in (candidate.choice, choice)
    )
    earlier = [each for each in candidate.lacks if each not in modelled]
    lacks = tuple(dict.fromkeys([*earlier, *measured]))
    return candidate._replace(choice=choice, lacks=lacks, modelled=candidate.choice)


def choose(
    present: Candidate | None, qualified: Sequence[Candidate], question: Question
) -> tuple[Candidate | None, list[Candidate]]:
    """Return the proposal and its rivals. A change must be measurably better than the present.

    To rule out stale reads, the present quorums become strict rather than giving way to others.
    """
    own = [present] if present and not present.lacks else []
    if own:
        qualified = [*list_others(qualified, own[0]), *own]
    qualified = _drop_risky(qualified, question.requirements)
    if not qualified:
        return None, []
    strict = present and find_strict(present, qualified)
    if strict and question.requirements.stale == NEVER_STALE:
        return strict, []
    best, share = qualified[0], question.traffic.read_share
    if own and qualified[-1] is own[0]:
        before, after = own[0].ranked, best.ranked
        is_faster = _weigh_cost(best, own[0], question) < _weigh_cost(own[0], own[0], question)
        best = best if is_faster and not is_too_close(before, after, share) else own[0]
    others = [each for each in qualified if each is not best]
    return best, [each for each in others if is_too_close(best.ranked, each.ranked, share)]


def list_others(candidates: Sequence[Candidate], own: Candidate) -> list[Candidate]:
    """Leave out the same quorums with another `sloppy`, which are no faster."""
    quorums = replace(own.config, sloppy=False)
    return [each for each in candidates if replace(each.config, sloppy=False) != quorums]


def _drop_risky(qualified: Sequence[Candidate], requirements: Requirements) -> list[Candidate]:
    """Unless a failure to survive is given, W=1 competes only if nothing else qualifies."""
    return [each for each in qualified if each.config.w > 1 or requirements.tolerance] or [
        *qualified
    ]


def _weigh_cost(candidate: Candidate, present: Candidate, question: Question) -> float:
    share = question.traffic.read_share
    if candidate.overall:  # placements are ranked by their copies only among equals
        return candidate.overall.weigh_p99_ms(share)
    return candidate.choice.weigh_cost(share, max(present.config.n, USUAL_N))
