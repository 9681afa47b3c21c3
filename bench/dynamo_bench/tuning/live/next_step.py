"""What to do if no candidate qualifies: the smallest change after which one would.

Each change is checked by ranking the candidates again, as if it had been made.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice, product
from math import ceil, floor, isfinite, log10
from typing import Any, NamedTuple

from dynamo.config import NODES_MAX, TableConfig
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.util.quantities import format_decimal
from dynamo_bench.harness.options import REPLICA_COUNTS
from dynamo_bench.tuning.live import evidence
from dynamo_bench.tuning.live.candidates import Candidate, Ranking, list_counts
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.live.comparison import format_command, format_settings, list_settings
from dynamo_bench.tuning.live.layouts import Layout, find_layout, plan_layout, resize
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.live.rehearsing import FAILED, RehearsalReport
from dynamo_bench.tuning.live.selection import is_confirmed, propose
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.regions.advice import count_regions_needed, list_losses
from dynamo_bench.tuning.requirements import (
    CAN_BE_STALE,
    UNBOUNDED,
    UNITS,
    FaultTolerance,
    Requirements,
)

NOT_TRIED = "not tried"
HEADROOM = 1.1
"""A looser limit exceeds the figure by this factor, so that the next run still meets it."""
LAYOUTS_RANKED = 3
"""Larger clusters that survive the failure, and are then checked against the other limits."""
_LATENCIES = ("read_p99", "write_p99", "read_p999", "write_p999")
_ORDINALS = dict(enumerate(("second", "third", "fourth", "fifth", "sixth", "seventh"), 2))


class NextStep(NamedTuple):
    changes: Sequence[str]
    """Each would suffice. They begin in lower case."""
    best: Candidate | None = None
    """The best choice for the cluster as it is."""
    goal: str = ""
    """What `best` achieves, as a clause."""
    command: str | None = None
    """Applies `best`; None if that is the present settings."""
    entry: str | None = None
    """Without a cluster: the entry of `best` for cluster.yml, which takes the command's place."""

    def describe(self) -> Iterator[str]:
        for at, change in enumerate(self.changes):
            yield f"{'Or' if at else 'Next step:'} {change}."
        if self.best:
            verb = "use" if self.command else "keep"
            yield f"Best for now: {verb} {format_settings(self.best.config)}, which {self.goal}."

    def as_json(self) -> dict[str, Any]:
        return {
            "changes": self.changes,
            "best": self.best and list_settings(self.best.config),
            "goal": self.goal,
            "command": None if self.entry else self.command,
            "cluster_yml": self.entry,
        }


def find_next_step(
    live: LiveCluster, ranking: Ranking, question: Question, rehearsal: RehearsalReport | None
) -> NextStep:
    """`ranking` has no candidate that qualifies."""
    failure = _find_failure(question.requirements)
    if not SurvivalAnalysis(live.report).can_check(failure):
        reason = f"the cluster has too many sets of {failure.describe()} to check"
        return NextStep([f"ask about a smaller failure or cluster, because {reason}"])
    survivors = _list_survivors(live, ranking, question)
    if closest := find_closest(live, ranking, question):
        changes = [_describe_concession(closest, question.requirements)]
        if risky := next((e for e in survivors if e.lacks == (evidence.UNCONFIRMED,)), None):
            changes.append(_describe_confirmation(risky, question))
        step = NextStep(changes, closest, "comes closest")
    elif any(lack.startswith(FAILED) for each in survivors for lack in each.lacks):
        change = "rehearse other candidates, chosen with --n or --stale; all those tried failed"
        step = NextStep([change])
    else:
        changes = [
            *islice(_list_cluster_changes(live, question), 1),
            *_accept_loss(live, question, rehearsal),
        ]
        step = NextStep(changes or ["ask for a smaller failure"], *_find_fallback(live, question))
    if step.best is None or (live.exists and step.best.config == live.table.config):
        return step
    command = format_command(question.table, step.best.config, exists=live.exists)
    return step._replace(command=command)


def find_closest(live: LiveCluster, ranking: Ranking, question: Question) -> Candidate | None:
    """Of the candidates that survive the failure, return that which misses the limits least."""
    requirements, present = question.requirements, ranking.present

    def measure_distance(each: Candidate) -> tuple[bool, bool, int, float, bool]:
        excess = max(_find_excess(each, requirements).values(), default=0.0)
        has_one_copy = each.config.w == 1 and requirements.tolerance is None
        is_modelled = each.choice.source == "model"
        return is_modelled, has_one_copy, len(each.lacks), excess, each.config != present.config

    def is_risky(each: Candidate) -> bool:
        """Staler quorums count only if they would qualify with looser limits on latency."""
        if not evidence.find_risk(each.config, present):
            return False
        is_stale = each.staleness.is_exceeded or {CAN_BE_STALE, UNBOUNDED} & {*each.lacks}
        return bool(is_stale) or not is_confirmed(live, each, present, question)

    usable = [
        each
        for each in _list_survivors(live, ranking, question)
        if not any(lack == NOT_TRIED or lack.startswith(FAILED) for lack in each.lacks)
        and not is_risky(each)
        and isfinite(each.ranked.weigh_p99_ms(0.5))
    ]
    return min(usable, key=measure_distance, default=None)


def _find_failure(requirements: Requirements) -> FaultTolerance:
    """Without any requirement, an acknowledged write must outlast one node."""
    return requirements.tolerance or FaultTolerance(int(requirements == Requirements()), "node")


def _list_survivors(live: LiveCluster, ranking: Ranking, question: Question) -> list[Candidate]:
    analysis = SurvivalAnalysis(live.report, accepts_loss=question.requirements.accepts_loss)
    losses = list_losses(_find_failure(question.requirements))
    return [
        each
        for each in ranking.candidates
        if not any(analysis.find_problems(each.config, loss) for loss in losses)
    ]


def _find_excess(candidate: Candidate, requirements: Requirements) -> dict[str, float]:
    """Return the factor by which it exceeds each limit on latency that it misses."""
    limits = {name: getattr(requirements, f"{name}_ms") for name in _LATENCIES}
    figures = {name: getattr(candidate.choice, f"{name}_ms") for name in _LATENCIES}
    return {
        name: figures[name] / max(limit_ms, 1e-9)
        for name, limit_ms in limits.items()
        if limit_ms is not None and figures[name] > limit_ms
    }


def _describe_concession(candidate: Candidate, requirements: Requirements) -> str:
    if candidate.overall:  # its lacks name the regions that miss each limit
        return f"loosen the limits to allow for {'; '.join(candidate.lacks)}"
    options = [
        f"--{name.replace('_', '-')} {_round_up(getattr(candidate.choice, f'{name}_ms'))}ms"
        for name in _find_excess(candidate, requirements)
    ]
    limit, staleness = requirements.stale, candidate.staleness
    drops_staleness = bool({CAN_BE_STALE, UNBOUNDED} & {*candidate.lacks})
    if limit and staleness.is_exceeded and not drops_staleness:
        age = "" if limit.after_ms is None else f"@{format_decimal(limit.after_ms, 6)}ms"
        options.append(f"--stale {_round_up(min(100 * staleness.share, 90))}%{age}")
    changes = [f"loosen the limit{'s' * (len(options) > 1)} to {' '.join(options)}"] * bool(options)
    changes += ["omit --stale"] * drops_staleness
    return ", and ".join(changes) or f"find out with `dynamo doctor` why {candidate.lacks[0]}"


def _describe_confirmation(candidate: Candidate, question: Question) -> str:
    limit = "the limit" if question.requirements.stale else "a limit (--stale)"
    trial = "a longer --trial" if candidate.choice.probed else "--trial on the cluster"
    return f"confirm {limit} with {trial}, for {format_settings(candidate.config)}"


def _round_up(figure: float) -> str:
    """Add the headroom, and keep two digits."""
    unit = 10.0 ** (floor(log10(HEADROOM * figure)) - 1)
    return f"{ceil(HEADROOM * figure / unit) * unit:f}".rstrip("0").rstrip(".")


def _list_cluster_changes(live: LiveCluster, question: Question) -> Iterator[str]:
    """Yield changes after which a candidate survives the failure, the smallest first."""
    if question.counts and live.is_measured:
        question = question._replace(counts=None)
        if best := propose(live, question)[1]:
            yield f"omit --n, so that {format_settings(best.config)} qualifies"
    if live.report.rings.ring.regions:
        yield _describe_regional_change(live, question)
        return
    now, conceded = find_layout(live.report), []
    failure = _find_failure(question.requirements)
    layouts = (
        each
        for each in _list_layouts(now, failure)
        if _can_survive(plan_layout(live.report, each), live.table.config, question)
    )
    for layout in islice(layouts, LAYOUTS_RANKED):
        planned = resize(live, layout)
        ranking, best = propose(planned, question)
        change = _describe_growth(live, now, layout, failure)
        if best:
            yield f"{change}; on {layout.describe()}, {format_settings(best.config)} qualifies"
        elif closest := find_closest(planned, ranking, question):
            concession = _describe_concession(closest, question.requirements)
            conceded.append(f"{change}, for {layout.describe()}, and {concession}")
    yield from conceded
    if question.counts:
        yield f"consider a larger N than {max(question.counts)}"


def _list_layouts(now: Layout, failure: FaultTolerance) -> list[Layout]:
    """Moving a node to a new zone counts as one change, as adding a node does."""
    count = min(failure.nodes_or_zones, max(REPLICA_COUNTS) // 2)
    more_zones = range(2 * count + 1 if failure.unit == "zone" else 1)
    additions = sorted(product(range(2 * count + 2), more_zones), key=lambda at: (sum(at), at))
    layouts = (Layout(now.nodes + nodes, now.zones + zones) for nodes, zones in additions)
    return [each for each in layouts if each.zones <= each.nodes <= NODES_MAX]


def _can_survive(report: ClusterReport, table: TableConfig, question: Question) -> bool:
    """Check the most tolerant quorums that overlap, which is far quicker than a ranking."""
    analysis = SurvivalAnalysis(report, accepts_loss=question.requirements.accepts_loss)
    failure, holders = _find_failure(question.requirements), report.rings.ring.holders
    return any(
        not analysis.find_problems(
            replace(table, n=n, r=n - w + 1, w=w, sloppy=True, pr=1), failure
        )
        for n in question.counts or list_counts(table, holders, failure)
        for w in range(1, n + 1)
    )


def _describe_growth(
    live: LiveCluster, now: Layout, layout: Layout, failure: FaultTolerance
) -> str:
    def count(noun: str, before: int, after: int) -> str:
        if after == before + 1:
            return f"a {_ORDINALS.get(after, 'further')} {noun}"
        return f"{after - before} more {noun}s"

    changes = []
    if impaired := live.report.of_workers.list_impaired():
        changes.append(f"bring back {', '.join(impaired)}")
    if layout.nodes > now.nodes:
        hosts = " on a new host" if layout.nodes == now.nodes + 1 else ", each on a new host"
        changes.append(f"add {count('node', now.nodes, layout.nodes)}")
        changes[-1] += hosts * (failure.unit == "host")
    if layout.zones > now.zones:
        changes.append(f"use {count('zone', now.zones, layout.zones)}")
    return " and ".join(changes) or "give each node a host of its own"


def _describe_regional_change(live: LiveCluster, question: Question) -> str:
    count, unit = _find_failure(question.requirements)
    needed = count_regions_needed(question.requirements, is_strong=live.table.config.is_strong)
    if len(live.report.regions) < needed:
        return f"add a region, to have {needed}"
    return f"give each region {2 * count + 1} {'node' if unit == 'region' else unit}s that are up"


def _accept_loss(
    live: LiveCluster, question: Question, rehearsal: RehearsalReport | None
) -> Iterator[str]:
    requirements = question.requirements
    if requirements.tolerance and not requirements.accepts_loss:
        available = question._replace(requirements=requirements._replace(accepts_loss=True))
        best = propose(live, available)[1]
        if best and not (rehearsal and rehearsal.disproves(best.config, available.requirements)):
            yield (
                "accept losing the newest writes (--accept-loss); then "
                f"{format_settings(best.config)} qualifies"
            )


def _find_fallback(live: LiveCluster, question: Question) -> tuple[Candidate | None, str]:
    """Return the best candidate for the largest failure that one can survive, and that failure."""
    count, unit = _find_failure(question.requirements)
    count = min(count, max(REPLICA_COUNTS))
    smaller = [FaultTolerance(fewer, unit) for fewer in range(count - 1, 0, -1)]
    smaller += [FaultTolerance(1, each) for each in reversed(UNITS[: UNITS.index(unit)])]
    for failure in (*smaller, FaultTolerance(0, "node")):
        requirements = question.requirements._replace(tolerance=failure)
        if not failure.nodes_or_zones:  # without a failure, W=1 is allowed but comes last
            requirements = requirements._replace(tolerance=None, accepts_loss=True)
        weaker = question._replace(requirements=requirements)
        ranking, best = propose(live, weaker)
        if best := best or find_closest(live, ranking, weaker):
            verb = "stays available without" if requirements.accepts_loss else "survives"
            goal = f"{verb} {failure.describe()}"
            return best, goal if failure.nodes_or_zones else "works while no further node fails"
    return None, ""
