"""Lists and ranks the settings that a live table could have, as its clients would see them."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any, NamedTuple

import numpy as np

from dynamo.config import QuorumScope, TableConfig
from dynamo.model.stale_reads import (
    StaleEstimate,
    StaleShare,
    compute_interval,
    is_never_stale,
    weigh_evidence,
)
from dynamo.toolkit.staleness.regions import Kind, RegionalModel, TableDesign
from dynamo.toolkit.staleness.store import ClusterModel, Sampler, sample_indexed
from dynamo.toolkit.staleness.wars import Array, find_quantile
from dynamo_bench.harness.options import REPLICA_COUNTS
from dynamo_bench.tuning.advice import Advice, describe_tradeoffs, rank_choices
from dynamo_bench.tuning.choices import USUAL_N, QuorumChoice, choice_from_outlook, with_latencies
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.live.staleness import (
    Scenarios,
    list_choices,
    list_round_trips,
    model_faults,
    simulate_client,
)
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.pbs.measured import build_model
from dynamo_bench.tuning.regions.advice import RegionalAdvice, list_losses, rank_designs
from dynamo_bench.tuning.requirements import (
    CAN_BE_STALE,
    NEVER_STALE,
    UNBOUNDED,
    FaultTolerance,
    Requirements,
    StalenessLimit,
    find_measured_failure,
    find_unmet,
)
from dynamo_bench.tuning.traffic import TrafficSummary

TRIALS = 100_000
FAULT_TRIALS_DIVISOR = 4
"""Each of the many faults gets this part of the trials."""
LARGE_N = 5
HEDGE_QUANTILE, HEDGE_MS_MIN = 0.95, 2.0
"""When the client hedges a read."""


class Candidate(NamedTuple):
    config: TableConfig
    choice: QuorumChoice
    """With regions, as this client's region sees it."""
    lacks: tuple[str, ...]
    """Unmet requirements."""
    overall: QuorumChoice | None = None
    """With regions: the latencies and their errors, averaged over all users."""
    modelled: QuorumChoice | None = None
    """After a trial: what `choice` was before."""
    untried: Scenarios = ()
    """The modelled staleness under the faults to survive, or in each region."""
    gets: StaleShare | None = None
    """The table's outdated gets, if these settings could not improve on them."""
    bound: float | None = None
    """The nodes' upper bound, if it holds for these settings."""
    staleness: StaleEstimate = StaleEstimate(0.0, "model")
    """The verdict of `judge_staleness`. Every output shows this figure."""
    age: str = ""
    """The reads that `staleness` is about, such as `after 100 ms`."""

    def describe_staleness(self) -> str:
        return self.staleness.describe(self.age)

    def judge_staleness(
        self, limit: StalenessLimit | None, traffic: TrafficSummary, *, is_present: bool = False
    ) -> Candidate:
        """Weigh the evidence that it has now, and replace the earlier verdict."""
        asked, config = limit or StalenessLimit(1.0, 0.0), self.config
        trial, bound = self.choice.probed, self.bound
        if trial and asked.after_ms is None:  # the probes are younger than the trace's reads
            stale, probes = trial
            trial, bound = None, compute_interval(stale / probes, probes)[1] if probes else None
        is_spread = len(config.regions) > 1  # its figure includes the lag, which no trial measures
        estimate = weigh_evidence(
            0.0 if is_spread else asked.find_share(self.choice, traffic),
            limit.share if limit else None,
            is_guaranteed=is_never_stale(config),
            is_present=is_present,
            gets=self.gets,
            trial=trial,
            bound=bound,
            untried=[(when, asked.find_share(each, traffic)) for when, each in self.untried],
        )
        lacks = [x for x in self.lacks if x not in (self.describe_staleness(), CAN_BE_STALE)]
        judged = self._replace(staleness=estimate, age=asked.describe_age())
        if estimate.is_exceeded:
            lacks.append(judged.describe_staleness())
        elif limit == NEVER_STALE and not is_never_stale(config):
            lacks.append(CAN_BE_STALE)
        return judged._replace(lacks=tuple(lacks))

    @property
    def ranked(self) -> QuorumChoice:
        """The latencies by which it is compared with others."""
        return self.overall or self.choice


class Ranking(NamedTuple):
    rows: Sequence[Advice | RegionalAdvice]
    candidates: Sequence[Candidate]
    """One for each row."""
    present: Candidate

    def revise(
        self, judge: Callable[[Candidate], Candidate], first: Sequence[Candidate] = ()
    ) -> Ranking:
        """Apply `judge` to each candidate and its row. Sort by `first`, then by what they lack."""
        places = {each.config: at for at, each in enumerate(first)}
        pairs = sorted(
            zip(self.rows, map(judge, self.candidates), strict=True),
            key=lambda pair: (places.get(pair[1].config, len(first)), len(pair[1].lacks)),
        )
        candidates = [each for _, each in pairs]
        rows = [
            _build_row(each, candidates)
            if isinstance(row, Advice)
            else row._replace(lacks=each.lacks)
            for row, each in pairs
        ]
        return Ranking(rows, candidates, judge(self.present))

    def include_present(self) -> Ranking:
        """Give the present settings a row, in place of the same quorums if they qualify.

        Strict quorums that are never stale keep their row.
        """
        own = self.present
        if any(each.config == own.config for each in self.candidates):
            return self
        candidates = [
            own
            if each.choice[:3] == own.choice[:3]
            and not own.lacks
            and not is_never_stale(each.config)
            else each
            for each in self.candidates
        ]
        candidates += [own] * all(each is not own for each in candidates)
        return Ranking([_build_row(each, candidates) for each in candidates], candidates, own)


def make_strict(table: TableConfig) -> TableConfig | None:
    """Return the table with `sloppy=false`, if only that keeps it from never being stale."""
    strict = replace(table, sloppy=False)
    return strict if is_never_stale(strict) and not is_never_stale(table) else None


def list_counts(table: TableConfig, holders: int, tolerance: FaultTolerance | None) -> list[int]:
    """Return the N to consider: the table's, 3, 5, and that whose majority outlasts the failure."""
    majority = 2 * tolerance.nodes_or_zones + 1 if tolerance else USUAL_N
    larger = {LARGE_N, max(majority, USUAL_N)}.intersection(REPLICA_COUNTS)
    return sorted(n for n in {table.n, min(USUAL_N, holders), *larger} if n <= holders)


def cache_figures(live: LiveCluster) -> LiveCluster:
    """Return the cluster such that further rankings reuse the model's figures."""
    return live._replace(list_figures=live.list_figures or cache(partial(_model_quorums, live)))


def rank_quorums(
    live: LiveCluster,
    counts: Sequence[int] | None,
    requirements: Requirements,
    traffic: TrafficSummary,
) -> Ranking:
    """Rank N, R and W in a cluster with at most one region. Raises CannotMeasure."""
    analysis = SurvivalAnalysis(live.report, accepts_loss=requirements.accepts_loss)
    now, list_figures = live.table.config, cache_figures(live).list_figures
    assert list_figures is not None, "they are cached"

    def check(choice: QuorumChoice, tolerance: FaultTolerance) -> list[str]:
        problems = analysis.find_problems(_apply(now, choice), tolerance)
        return problems or [*find_measured_failure(choice, tolerance)]

    def choose_sloppy(choice: QuorumChoice) -> QuorumChoice:
        """Keep the table's setting with its own quorums, and its PR with any.

        If survival needs it, allow fallback nodes, and then reads from one owner. A PR of 0 would
        add only reads that find no data.
        """
        if now.is_global:
            return choice
        is_own = choice[:3] == (now.n, now.r, now.w) and live.exists and not requirements.stale
        usual = choice._replace(sloppy=now.sloppy) if is_own else choice
        options = [usual, choice._replace(sloppy=True), choice._replace(sloppy=True, pr=1)]
        tolerance = requirements.tolerance
        chosen = next((each for each in options if tolerance and not check(each, tolerance)), usual)
        return chosen._replace(pr=_apply(now, chosen).effective_pr)

    def count_fallbacks(choice: QuorumChoice) -> QuorumChoice:
        """The model fails a request that needs a dead owner, even if a fallback node would do."""
        if not live.is_measured or check(choice, FaultTolerance(0, "node")):
            return choice
        return choice._replace(failed={})

    @cache
    def model_losses(n: int, sloppy: bool, pr: int | None) -> Mapping[tuple[int, int], Scenarios]:
        if not (requirements.stale and requirements.tolerance and live.is_measured):
            return {}
        tolerance, trials = requirements.tolerance, TRIALS // FAULT_TRIALS_DIVISOR
        domains = analysis.list_domains(tolerance.unit)
        model = _build_model(live, n)
        return model_faults(live, model, tolerance, domains, trials, sloppy=sloppy, pr=pr)

    def describe(config: TableConfig, choice: QuorumChoice, lacks: Iterable[str]) -> Candidate:
        losses = (
            {}
            if is_never_stale(config)
            else model_losses(config.n, config.sloppy, config.effective_pr)
        )
        # The model of a recovery assumes that reads find an owner that is not catching up.
        tolerance = requirements.tolerance
        is_exposed = requirements.limits_staleness_in_loss and not is_never_stale(config)
        if is_exposed and tolerance and not analysis.keeps_current_owners(config, tolerance):
            lacks = (*lacks, UNBOUNDED)
        return Candidate(config, choice, (*lacks,), untried=losses.get((config.r, config.w), ()))

    others = requirements.waive_staleness()
    sizes = counts or list_counts(now, live.report.rings.ring.holders, requirements.tolerance)
    (modelled,) = [each for each in list_figures(now.n) if (each.r, each.w) == (now.r, now.w)]
    own = count_fallbacks(
        modelled if now.is_global else modelled._replace(sloppy=now.sloppy, pr=now.effective_pr)
    )
    possible = [each for n in sizes for each in _list_possible(list_figures(n), now)]
    choices = [count_fallbacks(choose_sloppy(each)) for each in possible]
    strict = make_strict(now) if live.exists and now.n in sizes else None
    if strict and all(_apply(now, each) != strict for each in choices):
        choices.append(count_fallbacks(modelled._replace(sloppy=False)))
    rows = rank_choices(choices, others, traffic, check, max(now.n, USUAL_N))
    candidates = [describe(_apply(now, row.choice), row.choice, row.lacks) for row in rows]
    present = describe(now, own, find_unmet(own, others, traffic, check))
    return Ranking(rows, candidates, present).revise(
        lambda each: each.judge_staleness(requirements.stale, traffic)
    )


def rank_placements(
    live: LiveCluster,
    users: Mapping[str, float],
    requirements: Requirements,
    traffic: TrafficSummary,
) -> Ranking:
    """Rank the placements and quorums in a cluster with regions. Raises CannotMeasure."""
    analysis = SurvivalAnalysis(live.report, accepts_loss=requirements.accepts_loss)
    now = live.table.config
    model = build_model(live.report, live.pages, 1)
    assert isinstance(model, RegionalModel), "the cluster has regions"
    kind: Kind = "strong" if now.is_strong else now.quorum
    own = TableDesign(kind, now.regions, now.r, now.w)

    def place(design: TableDesign) -> TableConfig:
        if design == own or now.is_strong:
            return replace(now, regions=design.regions)
        sloppy = design.r + design.w <= design.regions[0][1]
        quorum: QuorumScope = "local" if design.kind == "local" else "global"
        return replace(
            now, regions=design.regions, r=design.r, w=design.w, sloppy=sloppy, quorum=quorum
        )

    def describe(row: RegionalAdvice) -> Candidate:
        config = place(row.design)
        if row.sloppy is not None:
            config = replace(config, sloppy=row.sloppy)
        (here,) = [each for each in row.outlooks if each.region == live.region]
        quorums = config.n, config.r, config.w
        choice = choice_from_outlook(*quorums, here)._replace(
            read_samples=samples[0], write_samples=samples[1]
        )
        figures = [
            users[each.region] * np.array((each.read_p99_ms, each.write_p99_ms, *each.errors_ms))
            for each in row.outlooks
            if users[each.region]
        ]
        names = "read_p99_ms", "write_p99_ms", "read_error_ms", "write_error_ms"
        means: dict[str, Any] = dict(zip(names, np.sum(figures, axis=0).tolist(), strict=True))
        untried = [
            (f"in {each.region}", choice_from_outlook(*quorums, each))
            for each in row.outlooks
            if users[each.region]
        ]
        lacks = row.lacks
        if requirements.limits_staleness_in_loss and not is_never_stale(config):
            lacks = tuple(dict.fromkeys([*lacks, UNBOUNDED]))  # the present table may be sloppy
        return Candidate(config, choice, lacks, choice._replace(**means), untried=untried)

    def offer_strict(row: RegionalAdvice) -> list[RegionalAdvice]:
        if not (row.design == own and live.exists and (strict := make_strict(now))):
            return [row]
        losses = list_losses(requirements.tolerance)
        problems = [each for loss in losses for each in analysis.find_problems(strict, loss)]
        lacks = tuple(dict.fromkeys([*row.lacks, *problems]))
        return [row._replace(sloppy=True), row._replace(sloppy=False, lacks=lacks)]

    samples = live.count_samples()
    hops_ms = [each for trips in live.round_trips_ms.values() for each in trips]
    rows = rank_designs(
        model._replace(client_ms=float(np.median(hops_ms)), samples=samples),
        users,
        requirements.waive_staleness(),
        traffic,
        strong=now.is_strong,
        present=own,
        check=lambda design, tolerance: analysis.find_problems(place(design), tolerance),
    )
    rows = [each for row in rows for each in offer_strict(row)]
    candidates = [*map(describe, rows)]
    ranking = Ranking(rows, candidates, next(each for each in candidates if each.config == now))
    return ranking.revise(lambda each: each.judge_staleness(requirements.stale, traffic))


def _build_row(candidate: Candidate, candidates: Sequence[Candidate]) -> Advice:
    """Measured latencies are compared only with measured ones."""
    choice = candidate.choice
    others = [
        each.choice if choice.probed else each.modelled or each.choice
        for each in candidates
        if each.choice.probed or not choice.probed
    ]
    staleness = candidate.describe_staleness() if candidate.staleness.share else ""
    return Advice(choice, candidate.lacks, tuple(describe_tradeoffs(choice, others, staleness)))


def _apply(table: TableConfig, choice: QuorumChoice) -> TableConfig:
    regions = tuple((name, choice.n) for name, _ in table.regions)
    sloppy = table.sloppy if table.is_global else not choice.is_strict
    pr = table.pr if choice.pr is None else choice.pr
    return replace(table, n=choice.n, r=choice.r, w=choice.w, sloppy=sloppy, regions=regions, pr=pr)


def _build_model(live: LiveCluster, n: int) -> ClusterModel:
    model = build_model(live.report, live.pages, n)
    assert isinstance(model, ClusterModel), "the cluster has no regions"
    return model


def _model_quorums(live: LiveCluster, n: int) -> list[QuorumChoice]:
    """Staleness allows for fallback nodes, which can only raise it."""
    model = _build_model(live, n)
    pr = live.table.config.pr
    choices = list_choices(simulate_client(live, model, TRIALS, sloppy=True, pr=pr))
    reads, writes = _sample_client(live, model, np.random.default_rng(1))
    read_samples, write_samples = live.count_samples()

    def add_latencies(choice: QuorumChoice) -> QuorumChoice:
        read_ms, write_ms = reads[choice.r - 1], writes[choice.w - 1]
        choice = choice._replace(failed={"none": 1 - float(np.isfinite(read_ms + write_ms).mean())})
        return with_latencies(choice, (read_ms, read_samples), (write_ms, write_samples))

    return [*map(add_latencies, _list_possible(choices, live.table.config))]


def _list_possible(choices: Sequence[QuorumChoice], table: TableConfig) -> Iterator[QuorumChoice]:
    return (c for c in choices if not table.is_global or c.r == c.w == c.n // 2 + 1)


def _sample_client(
    live: LiveCluster, model: ClusterModel, random: np.random.Generator
) -> tuple[Array, Array]:
    """Return read times by R, from the nearest owners, and write times by W, via the first."""
    samples, owners = list_round_trips(live, model), np.array(model.owners)
    replicas = owners[random.integers(len(owners), size=TRIALS)].T
    taken = sample_indexed(samples, replicas, random)
    medians = np.array([np.median(each.ms) for each in samples])
    nearest = np.take_along_axis(taken, np.argsort(medians[replicas], axis=0), axis=0)
    first_live = np.argmax(np.isfinite(taken), axis=0)[None]
    coordinator = np.take_along_axis(replicas, first_live, axis=0)
    _, acknowledged = Sampler(model, random).write(coordinator, replicas)
    writes = np.sort(acknowledged, axis=0) + np.take_along_axis(taken, first_live, axis=0)
    return np.array([_hedge(nearest, r) for r in range(1, len(nearest) + 1)]), writes


def _hedge(nearest: Array, r: int) -> Array:
    """Return the read times of a client that asks one more owner if the nearest R are slow."""
    unhedged: Array = nearest[:r].max(axis=0)
    if r == len(nearest) or not np.isfinite(unhedged).any():
        return unhedged
    delay_ms = max(find_quantile(unhedged, HEDGE_QUANTILE), HEDGE_MS_MIN)
    hedged: Array = np.sort(np.vstack([nearest[:r], nearest[r] + delay_ms]), axis=0)[r - 1]
    return hedged
