"""Lists and ranks the settings that a live table could have, as its clients would see them."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import Any, NamedTuple

import numpy as np

from dynamo.config import QuorumScope, TableConfig
from dynamo.staleness.fits import Samples
from dynamo.staleness.regions import Kind, RegionalModel, TableDesign
from dynamo.staleness.store import ClusterModel, Sampler, sample_indexed, simulate_cluster
from dynamo.staleness.wars import Array, find_quantile
from dynamo_bench.tuning.advice import Advice, describe_tradeoffs, rank_choices
from dynamo_bench.tuning.choices import AGES_MS, QuorumChoice, choices_from_model, with_latencies
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.pbs.measured import build_model
from dynamo_bench.tuning.regions.advice import RegionalAdvice, rank_designs
from dynamo_bench.tuning.requirements import FaultTolerance, Requirements, find_unmet
from dynamo_bench.tuning.traffic import TrafficSummary

TRIALS = 100_000
USUAL_N, LARGE_N = 3, 5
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
    ) -> "Ranking":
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

    def include_present(self) -> "Ranking":
        """Give the present settings a row, in place of the same quorums if they qualify."""
        own = self.present
        if any(each.config == own.config for each in self.candidates):
            return self
        candidates = [
            own if each.choice[:3] == own.choice[:3] and not own.lacks else each
            for each in self.candidates
        ]
        candidates += [own] * all(each is not own for each in candidates)
        return Ranking([_build_row(each, candidates) for each in candidates], candidates, own)


def rank_quorums(
    live: LiveCluster,
    counts: Sequence[int] | None,
    requirements: Requirements,
    traffic: TrafficSummary,
) -> Ranking:
    """Rank N, R and W in a cluster with at most one region. Raises CannotMeasure.

    Without `counts`, N is the table's or 3; also 5 for a strong table, or if nothing qualifies.
    """
    analysis, now = SurvivalAnalysis(live.report), live.table.config
    holders = live.report.rings.ring.holders

    def check(choice: QuorumChoice, tolerance: FaultTolerance) -> list[str]:
        return analysis.find_problems(_apply(now, choice), tolerance)

    def choose_sloppy(choice: QuorumChoice) -> QuorumChoice:
        """Keep the table's setting with its own quorums. Allow fallbacks if survival needs them."""
        if now.is_global:
            return choice
        is_own = choice[:3] == (now.n, now.r, now.w) and live.exists and not requirements.stale
        usual = choice._replace(sloppy=now.sloppy) if is_own else choice
        options, tolerance = (usual, choice._replace(sloppy=True)), requirements.tolerance
        return next((each for each in options if tolerance and not check(each, tolerance)), usual)

    def count_fallbacks(choice: QuorumChoice) -> QuorumChoice:
        """The model fails a request that needs a dead owner, even if a fallback node would do."""
        return choice if check(choice, FaultTolerance(0, "node")) else choice._replace(failed={})

    def rank(sizes: Sequence[int]) -> list[Advice]:
        for n in sizes:
            modelled[n] = modelled.get(n) or _model_quorums(live, n)
        choices = [count_fallbacks(choose_sloppy(choice)) for n in sizes for choice in modelled[n]]
        return rank_choices(choices, requirements, traffic, check)

    modelled = {now.n: _model_quorums(live, now.n)}
    rows = rank(counts or sorted({now.n, min(USUAL_N, holders)}))
    if not counts and holders >= LARGE_N and (now.is_strong or rows[0].lacks):
        rows = rank(sorted({*modelled, LARGE_N}))
    (own,) = [each for each in modelled[now.n] if (each.r, each.w) == (now.r, now.w)]
    own = count_fallbacks(own if now.is_global else own._replace(sloppy=now.sloppy))
    return Ranking(
        rows,
        [Candidate(_apply(now, row.choice), row.choice, row.lacks) for row in rows],
        Candidate(now, own, tuple(find_unmet(own, requirements, traffic, check))),
    )


def rank_placements(
    live: LiveCluster,
    users: Mapping[str, float],
    requirements: Requirements,
    traffic: TrafficSummary,
) -> Ranking:
    """Rank the placements and quorums in a cluster with regions. Raises CannotMeasure."""
    analysis, now = SurvivalAnalysis(live.report), live.table.config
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
        (here,) = [each for each in row.outlooks if each.region == live.region]
        stale = list(zip(AGES_MS, here.stale.tolist(), strict=True))
        choice = QuorumChoice(
            config.n, config.r, config.w, here.read_p99_ms, here.write_p99_ms, stale, {}
        )._replace(read_p50_ms=here.read_p50_ms, write_p50_ms=here.write_p50_ms)
        figures = [
            users[each.region] * np.array((each.read_p99_ms, each.write_p99_ms, *each.errors_ms))
            for each in row.outlooks
            if users[each.region]
        ]
        names = "read_p99_ms", "write_p99_ms", "read_error_ms", "write_error_ms"
        means: dict[str, Any] = dict(zip(names, np.sum(figures, axis=0).tolist(), strict=True))
        return Candidate(config, choice, row.lacks, choice._replace(**means))

    hops_ms = [each for samples in live.round_trips_ms.values() for each in samples]
    rows = rank_designs(
        model._replace(client_ms=float(np.median(hops_ms)), samples=live.count_samples()),
        users,
        requirements,
        traffic,
        strong=now.is_strong,
        present=own,
        check=lambda design, tolerance: analysis.find_problems(place(design), tolerance),
    )
    candidates = [*map(describe, rows)]
    return Ranking(rows, candidates, next(each for each in candidates if each.config == now))


def _build_row(candidate: Candidate, candidates: Sequence[Candidate]) -> Advice:
    """Measured latencies are compared only with measured ones."""
    choice = candidate.choice
    others = [
        each.choice if choice.probed else each.modelled or each.choice
        for each in candidates
        if each.choice.probed or not choice.probed
    ]
    return Advice(choice, candidate.lacks, tuple(describe_tradeoffs(choice, others)))


def _apply(table: TableConfig, choice: QuorumChoice) -> TableConfig:
    regions = tuple((name, choice.n) for name, _ in table.regions)
    sloppy = table.sloppy if table.is_global else not choice.is_strict
    return replace(table, n=choice.n, r=choice.r, w=choice.w, sloppy=sloppy, regions=regions)


def _model_quorums(live: LiveCluster, n: int) -> list[QuorumChoice]:
    """Staleness is that of the nodes' model; the client's hop only makes reads fresher."""
    model, random = build_model(live.report, live.pages, n), np.random.default_rng(1)
    assert isinstance(model, ClusterModel), "the cluster has no regions"
    trials = simulate_cluster(model, TRIALS, random)
    reads, writes = _sample_client(live, model, random)
    read_samples, write_samples = live.count_samples()
    return [
        with_latencies(
            choice._replace(failed={"none": 1 - float(trials.find_served(*choice[1:3]).mean())}),
            (reads[choice.r - 1], read_samples),
            (writes[choice.w - 1], write_samples),
        )
        for choice in _list_possible(choices_from_model(trials), live.table.config)
    ]


def _list_possible(choices: Sequence[QuorumChoice], table: TableConfig) -> Iterator[QuorumChoice]:
    return (c for c in choices if not table.is_global or c.r == c.w == c.n // 2 + 1)


def _sample_client(
    live: LiveCluster, model: ClusterModel, random: np.random.Generator
) -> tuple[Array, Array]:
    """Return read times by R, from the nearest owners, and write times by W, via the first."""
    names = [*live.pages, *[""] * len(model.dead)]
    samples = [Samples(tuple(live.round_trips_ms.get(name, (inf,)))) for name in names]
    owners = np.array(model.owners)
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
