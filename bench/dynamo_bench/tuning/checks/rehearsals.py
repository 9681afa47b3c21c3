"""Compares the survival that `tune` predicts with rehearsals, on drawn clusters and goals."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from random import Random
from typing import Annotated, NamedTuple

import typer

from dynamo.config import TableConfig
from dynamo.model.types import NodeId, TableId
from dynamo.ring.ring import Member
from dynamo.toolkit.health.findings import ClusterReport
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.scratch import run_interruptibly
from dynamo_bench.harness.workloads.mixes import build_mix_profile
from dynamo_bench.tuning.live.comparison import format_settings
from dynamo_bench.tuning.live.layouts import plan_report
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.rehearsal.local_copy import PARTITIONS, Blueprint
from dynamo_bench.tuning.rehearsal.outages import list_outages
from dynamo_bench.tuning.rehearsal.run import Script, rehearse
from dynamo_bench.tuning.requirements import FaultTolerance, Requirements

PHASE_S = 1.0
FAILURES = ((1, "node"), (2, "node"), (1, "host"), (1, "zone"))
SURVIVORS, CANDIDATES = 2, 4
"""Few settings survive a large failure, so a case has up to two that are predicted to."""


class Case(NamedTuple):
    report: ClusterReport
    requirements: Requirements
    tables: list[TableConfig]
    delay_ms: float = 0.0
    """One way, between zones."""

    def describe(self) -> str:
        places = " ".join(each.host for each in self.report.members)
        return f"nodes on {places}, {self.delay_ms:g} ms apart; {self.requirements.describe()[0]}"


class Comparison(NamedTuple):
    """The kinds of problems that one candidate has."""

    settings: str
    predicted: list[str]
    observed: list[str]


def draw_case(seed: int) -> Case:
    random = Random(seed)
    count, unit = FAILURES[seed % len(FAILURES)]
    names, zones = node_names(random.randint(3, 7)), "abcd"[: random.randint(2, 4)]
    homes = [*zones[:2], *random.choices(zones, k=len(names) - 2)]
    members = [
        Member(NodeId(name), f"{zone}{random.randint(1, 2)}", zone, 1.0)
        for name, zone in zip(names, homes, strict=True)
    ]
    report, tolerance = plan_report(members), FaultTolerance(count, unit)
    requirements = Requirements(tolerance=tolerance, accepts_loss=random.random() < 0.3)
    analysis = SurvivalAnalysis(report, accepts_loss=requirements.accepts_loss)
    tables = [*_list_tables(len(names))]
    random.shuffle(tables)
    safe = [each for each in tables if not analysis.find_problems(each, tolerance)][:SURVIVORS]
    chosen = [*dict.fromkeys([*safe, *tables])][:CANDIDATES]
    return Case(report, requirements, chosen, random.choice([0.0, 2.0, 10.0]))


def _list_tables(nodes: int) -> Iterator[TableConfig]:
    for n in (3, 5) if nodes >= 5 else (3,):
        plain = TableConfig("drawn", TableId(1), n, 1, 1)
        yield from [replace(plain, conflict_rule="strong")] * n
        for r, w in product(range(1, n // 2 + 3), repeat=2):
            yield replace(plain, r=r, w=w, sloppy=False, conflict_rule="lww")
            yield from (replace(plain, r=r, w=w, pr=pr) for pr in sorted({0, 1, r}))


async def compare(case: Case) -> list[Comparison]:
    """Raises CannotMeasure or DynamoError."""
    report, requirements, tables, delay_ms = case
    tolerance = requirements.tolerance
    assert tolerance is not None, "each case has a failure to survive"
    analysis = SurvivalAnalysis(report, accepts_loss=requirements.accepts_loss)
    pairs = product(report.members, repeat=2)
    delays_ms = {(str(a.node), str(b.node)): delay_ms for a, b in pairs if a.zone != b.zone}
    outages = list_outages(analysis.list_domains(tolerance.unit), *tolerance)
    profile = build_mix_profile("ycsb-a", PARTITIONS)
    script = Script(Blueprint(report.rings.ring, delays_ms), tables, outages, profile, PHASE_S)
    rehearsal = await rehearse(script, lambda *_: None)
    return [
        Comparison(
            f"{table.conflict_rule} {format_settings(table)}",
            sorted(analysis.classify_problems(table, tolerance)),
            sorted(outcome.find_problems(requirements)),
        )
        for table, outcome in zip(tables, rehearsal.outcomes, strict=True)
    ]


def main(
    cases: Annotated[int, typer.Option(min=1, help="Clusters to draw.")] = 20,
    first: Annotated[int, typer.Option(min=0, help="The first one's seed.")] = 0,
) -> None:
    """Exit with 1 if a rehearsal finds other problems than were predicted."""
    disagreements = 0
    for seed in range(first, first + cases):
        case = draw_case(seed)
        typer.echo(f"{seed}: {case.describe()}")
        for settings, predicted, observed in run_interruptibly(compare(case)):
            line = f"  {settings}: {', '.join(observed) or 'survives'}"
            if predicted != observed:
                disagreements += 1
                line += f"; PREDICTED: {', '.join(predicted) or 'survives'}"
            typer.echo(line)
    typer.echo(f"{disagreements} disagreements in {cases} cases")
    raise typer.Exit(1 if disagreements else 0)


if __name__ == "__main__":
    typer.run(main)
