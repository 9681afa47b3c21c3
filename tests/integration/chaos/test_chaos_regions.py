"""`chaos-regions` on real processes: a run, and mutations that it must detect."""

import json
import os
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
import uvloop
from mutations import region_drill as mutated
from typer.testing import CliRunner

from dynamo.toolkit.process.child import python_command
from dynamo_bench.chaos.regions import checks, run
from dynamo_bench.chaos.regions.cluster import EVERYWHERE, REGIONS
from dynamo_bench.chaos.regions.history import CARDS, LEDGER, define_tables
from dynamo_bench.chaos.regions.schedule import DrillSchedule, RegionFault
from dynamo_bench.chaos.runner import run_in_temporary_directory
from dynamo_bench.cli.commands import app
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.network.wan import require_wan
from dynamo_bench.harness.retail.dataset import SAMPLE

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long, pytest.mark.external]


@pytest.fixture(autouse=True)
def _skip_without_namespaces() -> None:
    try:
        require_wan()
    except CannotMeasure as error:
        pytest.skip(str(error))


def test_every_claim_holds(tmp_path: Path) -> None:
    options = ["--seed", "1", "--json", "--dir", str(tmp_path)]
    result = CliRunner().invoke(app, ["chaos-regions", *options], catch_exceptions=False)
    report = json.loads(result.stdout)
    failed = {each["claim"] for each in report["verdicts"] if not each["holds"]}
    assert failed <= {checks.AVAILABLE}, report["verdicts"]  # that one depends on the machine
    assert len(report["rto_s"]) == 4
    assert report["rpo"]["lost"], "this seed cuts the region off before destroying it"
    assert report["rpo"]["measured_s"] <= report["rpo"]["reported_s"]


def test_a_replay_leaves_every_line_in_every_region() -> None:
    options = [str(SAMPLE), "--regions", "--lines", "3000", "--json"]
    result = CliRunner().invoke(app, ["replay", *options], catch_exceptions=False)
    report = json.loads(result.stdout)
    assert report["exact"], report
    assert [each["lines"] for each in report["regions"].values()] == [3000] * len(REGIONS)


def find_violations(
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    names: Sequence[str],
    fault: RegionFault,
    misplaced: str,
) -> set[str]:
    """Run a drill with these mutations, in which one table is a local table of all regions."""
    schedule = DrillSchedule(0, REGIONS, REGIONS[1], (fault,))
    tables = define_tables(schedule)
    tables[misplaced] |= {"regions": EVERYWHERE, "quorum": "local"}
    monkeypatch.setenv("PYTHONPATH", str(Path(mutated.__file__).parents[1]), prepend=os.pathsep)
    monkeypatch.setenv(mutated.VARIABLE, ",".join(names))
    monkeypatch.setattr(run, "define_tables", lambda _: tables)
    monkeypatch.setattr(run, "CLIENT_MODULE", mutated.__name__)
    monkeypatch.setattr(run, "CONVERGENCE_S", 15)

    async def execute(path: Path, stack: AsyncExitStack) -> Any:
        drill = run.Drill(schedule, path, print)
        for node in drill.cluster.nodes.by_name.values():
            node.program = python_command(mutated.__name__)
        return await drill.execute(stack)

    verdicts = uvloop.run(run_in_temporary_directory(directory, execute)).verdicts
    print(*verdicts, sep="\n")
    return {each.claim for each in verdicts if each.holds is False}


@pytest.mark.parametrize(
    ("names", "fault", "misplaced", "claim"),
    [
        (
            (
                "delete is skipped",
                "increment is repeated",
                "versions are ignored",
                "tokens are dropped",
            ),
            RegionFault("partition", "ap", 8, 5),
            CARDS,
            checks.RESIDENT,
        ),
        (
            ("lag is always zero", "no failover"),
            RegionFault("destroy", "eu", 15, 4, variant=True),
            LEDGER,
            checks.GLOBAL_KEPT,
        ),
        (
            ("lww keeps its own", "blind swap"),
            RegionFault("one-way", "ap", 15, 5),
            CARDS,
            checks.RESIDENT,
        ),
    ],
    ids=["partition", "destroy", "one-way"],
)
def test_mutations_are_detected(
    names: Sequence[str],
    fault: RegionFault,
    misplaced: str,
    claim: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    expected = {claim}.union(*(mutated.MUTATIONS[name][0] for name in names))
    assert expected <= find_violations(tmp_path, monkeypatch, names, fault, misplaced)
