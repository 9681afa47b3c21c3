"""Rehearses the failure that a table must survive, and sets the results beside the prediction."""

from collections.abc import Iterator, Mapping, Sequence
from math import inf
from statistics import median
from typing import Any, NamedTuple

import typer

from dynamo.config import TableConfig
from dynamo.model.workers import node_of
from dynamo_bench.harness.progress import progress_bar
from dynamo_bench.tuning.live.candidates import Candidate
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.live.comparison import format_settings, list_settings
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.pbs.measured import pool_sparse
from dynamo_bench.tuning.pbs.report import format_figure
from dynamo_bench.tuning.rehearsal.local_copy import COPY_NODES_MAX, Blueprint
from dynamo_bench.tuning.rehearsal.outages import list_outages
from dynamo_bench.tuning.rehearsal.results import JUDGED, Outcome, Rehearsal
from dynamo_bench.tuning.rehearsal.run import PHASE_S, Script, rehearse
from dynamo_bench.tuning.requirements import UNITS, FaultTolerance, Requirements

FAILED = "rehearsal: "
"""Precedes what a candidate lacks because of the rehearsal."""
COUNTS = "/".join(JUDGED.values())
PHASE_SHARE, PHASE_S_MIN = 1 / 12, 1.0
"""A phase's part of a short trial's length."""
SHAPED_MS_MIN = 1.0
"""The copy's own loopback and timers take about as long as any shorter delay."""
_KINDS = {"loses": "loses writes", "stops": "stops", "stale": "too stale"}


class CannotRehearse(Exception):
    """The copy cannot reproduce the cluster or the failure. The message is a clause."""


class Verdict(NamedTuple):
    """One candidate's problems, by their kind: `loses`, `stops` or `stale`."""

    table: TableConfig
    predicted: Mapping[str, str]
    observed: Mapping[str, str]
    outcome: Outcome

    def describe(self) -> str:
        return "; ".join(self.observed.values()) or "survived"


class RehearsalReport(NamedTuple):
    rehearsal: Rehearsal
    verdicts: Sequence[Verdict]
    tolerance: FaultTolerance
    caveats: Sequence[str]

    def reject_failed(self, candidate: Candidate) -> Candidate:
        problems = self._find_observed(candidate.config).values()
        return candidate._replace(lacks=(*candidate.lacks, *(FAILED + each for each in problems)))

    def disproves(self, table: TableConfig, requirements: Requirements) -> bool:
        """Return whether the table was rehearsed, and would also have failed these requirements."""
        outcomes = (each.outcome for each in self.verdicts if each.table == table)
        return any(each.find_problems(requirements) for each in outcomes)

    def drop_disproved(
        self, table: TableConfig, survived: Sequence[FaultTolerance]
    ) -> list[FaultTolerance]:
        """Leave out the predicted failures that include the one which the table did not survive."""
        if self._find_observed(table).keys() <= {"stale"}:
            return [*survived]
        count, unit = self.tolerance
        return [
            each
            for each in survived
            if each.nodes_or_zones < count or UNITS.index(each.unit) < UNITS.index(unit)
        ]

    def list_rows(self, *, has_latencies: bool) -> list[list[str]]:
        """Return the headers, and a row for each candidate."""
        headers = ["", "predicted", "observed", "failed reads", "failed writes", "lost writes"]
        headers += ["stale reads", "partial reads"]
        rows = [headers + ["copy's read, write p99 ms"] * has_latencies]
        for table, predicted, observed, outcome in self.verdicts:
            counts: list[list[int | None]] = [
                [outcome.count_requests(at, "failed_reads") for at in JUDGED],
                [outcome.count_requests(at, "failed_writes") for at in JUDGED],
                [*map(outcome.count_lost, JUDGED)],
                [*map(outcome.count_stale, JUDGED)],
                [outcome.count_requests(at, "partial_reads") for at in JUDGED],
            ]
            row = [format_settings(table), _name_kinds(predicted), _name_kinds(observed)]
            row += ["/".join("-" if n is None else str(n) for n in pair) for pair in counts]
            log = outcome.observations[0].phases["outage"]
            p99s_ms = log.find_p99_ms(is_write=False), log.find_p99_ms(is_write=True)
            latencies = ", ".join(format_figure(each, ".0f") for each in p99s_ms)
            rows.append(row + [latencies] * has_latencies)
        return rows

    def as_json(self) -> dict[str, Any]:
        candidates = [
            {
                "settings": list_settings(each.table),
                "predicted": dict(each.predicted),
                "observed": dict(each.observed),
                "outages": [observation.as_json() for observation in each.outcome.observations],
            }
            for each in self.verdicts
        ]
        outages = [each._asdict() for each in self.rehearsal.outages]
        return {"outages": outages, "candidates": candidates, "caveats": self.caveats}

    def _find_observed(self, table: TableConfig) -> Mapping[str, str]:
        return next((each.observed for each in self.verdicts if each.table == table), {})


def choose_phase_s(trial_s: float) -> float:
    return min(max(PHASE_SHARE * trial_s, PHASE_S_MIN), PHASE_S)


async def rehearse_candidates(
    live: LiveCluster, candidates: Sequence[Candidate], question: Question
) -> RehearsalReport:
    """Raises CannotRehearse, CannotMeasure or DynamoError."""
    requirements, tolerance = question.requirements, question.requirements.tolerance
    assert tolerance is not None, "there is a failure to rehearse"
    analysis = SurvivalAnalysis(live.report, accepts_loss=requirements.accepts_loss)
    blueprint, (count, unit) = _draw_blueprint(live), tolerance
    nodes, domains = {*blueprint.ring.names}, analysis.list_domains(unit)
    if len(nodes) > COPY_NODES_MAX:
        raise CannotRehearse(f"a copy has at most {COPY_NODES_MAX} nodes; try --nodes with fewer")
    if not domains or not analysis.can_check(tolerance):
        raise CannotRehearse(f"the cluster has {len(domains) or 'no'} {unit}s")
    if live.report.rings.target is not None:
        raise CannotRehearse("the cluster's ring is changing")
    outages = list_outages(domains, count, unit)
    if any(nodes <= {*each.nodes, *blueprint.down} for each in outages):
        raise CannotRehearse("it can leave no node running")
    tables = [analysis.place(each.config) for each in candidates]
    script = Script(blueprint, tables, outages, question.demand.profile, question.rehearsal_s or 0)
    typer.echo(f"Rehearsing the loss of {tolerance.describe()} on a local copy.", err=True)
    with progress_bar("rehearsal") as progress:

        def show(step: str, share: float) -> None:
            if progress:
                progress(share)
            elif step:
                typer.echo(f"  {share:.0%}: {step}", err=True)

        rehearsal = await rehearse(script, show)
    verdicts = []
    for candidate, outcome in zip(candidates, rehearsal.outcomes, strict=True):
        predicted = analysis.classify_problems(candidate.config, tolerance)
        if candidate.staleness.is_exceeded:
            predicted["stale"] = candidate.describe_staleness()
        verdicts.append(
            Verdict(candidate.config, predicted, outcome.find_problems(requirements), outcome)
        )
    caveats = [*_list_caveats(live, verdicts), *rehearsal.caveats]
    return RehearsalReport(rehearsal, verdicts, tolerance, caveats)


def _draw_blueprint(live: LiveCluster) -> Blueprint:
    """The delays are medians. A node in another region is as far as it is from the nearest one."""
    report = live.report
    zones = {str(each.node): (report.region_of(each.node), each.zone) for each in report.members}
    pages = pool_sparse(live.pages, zones)
    delays_ms = {
        (sender, to): _find_median_ms(counts)
        for to, page in pages.items()
        for sender, counts in page.items()
        if sender not in ("", to)
    }
    trips_ms = {node: median(trips) for node, trips in live.round_trips_ms.items()}
    nearest = min(trips_ms, key=trips_ms.__getitem__, default="")
    for node in pages.keys() - trips_ms.keys():
        trips_ms[node] = trips_ms[nearest] + 2 * delays_ms.get((nearest, node), 0.0)
    return Blueprint(
        report.rings.ring,
        {link: ms for link, ms in delays_ms.items() if ms >= SHAPED_MS_MIN},
        {node: ms for node, ms in trips_ms.items() if ms >= SHAPED_MS_MIN},
        {*map(node_of, report.of_workers.list_impaired())},
        live.region,
    )


def _find_median_ms(counts: Mapping[float, float]) -> float:
    """`counts` is cumulative, by a bound in seconds. Delays are uniform within a bucket."""
    half, low_s, below = counts.get(inf, 0) / 2, 0.0, 0.0
    for bound_s, count in counts.items():
        if count >= half and count > below and bound_s < inf:
            return 1000 * (low_s + (bound_s - low_s) * (half - below) / (count - below))
        if bound_s < inf:
            low_s, below = bound_s, count
    return 1000 * low_s if half else 0.0


def _list_caveats(live: LiveCluster, verdicts: Sequence[Verdict]) -> Iterator[str]:
    for each in verdicts:
        if each.observed and not each.predicted:
            yield f"Against the prediction, {format_settings(each.table)} failed the rehearsal."
    exposed = [
        format_settings(each.table)
        for each in verdicts
        if not each.observed and any(at.lost_hinted for at in each.outcome.observations)
    ]
    if exposed:
        yield (
            f"With {exposed[0]}{' and others' * (len(exposed) > 1)}, writes can be lost if the "
            "nodes are cut off before they fail, because they become each other's fallback nodes."
        )
    if live.table.spec is not None:
        yield "The rehearsal used a strong table, without indexes or transactions."
    if live.table.config.conflict_rule == "crdt":
        yield "The rehearsal used plain values in place of CRDTs."


def _name_kinds(problems: Mapping[str, str]) -> str:
    return ", ".join(name for kind, name in _KINDS.items() if kind in problems) or "survives"
