"""`chaos-dynamodb` on real gateways and nodes: a short run, and mutations that it must detect."""

import json
import os
from collections.abc import Callable
from pathlib import Path

import pytest
import uvloop
from mutations import gateways as mutated
from typer.testing import CliRunner

from dynamo.model.keys import table_of_key
from dynamo.toolkit.process.child import python_command
from dynamo_bench.chaos.dynamodb import gateways
from dynamo_bench.chaos.dynamodb.run import DynamoDbRun
from dynamo_bench.chaos.runner import run_in_temporary_directory
from dynamo_bench.chaos.schedule import Fault, FaultSchedule
from dynamo_bench.chaos.transactions import checks
from dynamo_bench.chaos.transactions.history import ACCOUNTS, LATE
from dynamo_bench.cli.commands import app
from dynamo_client import Database, backups
from dynamo_client.backups.snapshots.manifest import Manifest, new_snapshot
from dynamo_client.backups.snapshots.snapshot_writer import read_snapshot

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long]

SEEDS = range(6)
"""A seed does not repeat the timing, so a mutation gets several runs to show."""
SCANS = 100
"""How often to look for a transfer between the tables; the load may have ended."""


def test_every_claim_holds(tmp_path: Path) -> None:
    options = ["--seed", "3", "--seconds", "25", "--json", "--dir", str(tmp_path)]
    result = CliRunner().invoke(app, ["chaos-dynamodb", *options], catch_exceptions=False)
    report = json.loads(result.stdout)
    assert result.exit_code == 0, report["verdicts"]
    assert {*checks.CLAIMS, checks.RESTORED} <= {each["claim"] for each in report["verdicts"]}
    assert report["faults"]["ring change"] == 2
    assert report["snapshots"]["completed"]
    assert not [*tmp_path.iterdir()]


def require_detection(
    directory: Path, is_detected: Callable[[dict[str, str]], bool], *faults: Fault
) -> None:
    """Run a few seconds of load until `is_detected` accepts the violations, given by claim."""
    seen = []
    for seed in SEEDS:
        schedule = FaultSchedule(seed, 6, 4 if faults else 10, faults)

        def execute(path: Path, _: object, schedule: FaultSchedule = schedule) -> object:
            return DynamoDbRun(schedule, 2, path, print).execute()

        verdicts = uvloop.run(run_in_temporary_directory(directory, execute)).verdicts
        seen.append({each.claim: each.because for each in verdicts if each.holds is False})
        if is_detected(seen[-1]):
            return
    pytest.fail(f"the mutation was not detected: {seen}")


@pytest.mark.parametrize("name", mutated.MUTATIONS)
def test_a_mutated_gateway_is_detected(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(mutated.__file__).parents[1]), prepend=os.pathsep)
    monkeypatch.setattr(
        gateways, "python_command", lambda _, *words: python_command(mutated.__name__, name, *words)
    )
    require_detection(tmp_path, lambda broken: mutated.MUTATIONS[name][0] <= broken.keys())


async def sum_late_accounts(db: Database) -> int:
    items = [record async for record in db.transactions.table(LATE).scan()]
    return sum(int(it.value["balance"]["N"]) for it in items if chr(it.key[-1]) in ACCOUNTS)


@pytest.mark.parametrize(
    ("table", "is_later", "claims"),
    [
        ("tx.late", True, (checks.CONSERVED, checks.ONCE)),
        ("tx-index.early", False, (checks.INDEXED,)),
    ],
    ids=["one table is copied later", "index rows are left out"],
)
def test_a_broken_snapshot_is_detected(
    table: str,
    is_later: bool,
    claims: tuple[str, ...],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def take_broken_snapshot(db: Database, directory: Path) -> Manifest:
        id = db.view().table(table).id
        async with read_snapshot(db) as (manifest, records):
            kept = [row async for row in records if table_of_key(row[0]) != id]
        if is_later:
            total = await sum_late_accounts(db)
            for _ in range(SCANS):
                if await sum_late_accounts(db) != total:
                    break
            async with read_snapshot(db) as (_, records):
                kept += [row async for row in records if table_of_key(row[0]) == id]
        with new_snapshot(str(directory), manifest) as writer:
            for row in sorted(kept):
                writer.write(*row)
        return manifest

    def is_detected(broken: dict[str, str]) -> bool:
        assert not broken.keys() & {*checks.CLAIMS}
        return all(claim in broken.get(checks.RESTORED, "") for claim in claims)

    monkeypatch.setattr(backups, "snapshot", take_broken_snapshot)
    require_detection(tmp_path, is_detected, Fault("stop", "n1", 0, 0.1, 0))
