"""`dynamo-bench lifecycle` and the disaster drill on real processes."""

import json
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from dynamo_bench.chaos.lifecycle import run
from dynamo_bench.chaos.lifecycle.resources import ALLOWANCES
from dynamo_bench.cli.commands import app

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SHORT = ["fill-disks", "grow", "predict-loss", "replace-disk", "backup", "lose-cluster"]
ROTATION = ["rotate-certificates", "rotate-access-key"]
REMEDIES = ["grow", "change-limits", "join-absent-node", "lose-quorum", "backup", "lose-cluster"]
ARCHIVE = ["clone", "damage-base", "restart-archiver"]
PARTIAL = ["grow", "read-partially", "backup"]
ZONES = ["grow", "lose-zone"]
VOLUMES = ["grow", "restore-volumes", "restore-volumes"]
LEAKY_NODE = """
import os, runpy, sys, threading, time
from pathlib import Path

def leak():
    kept = []
    directory = Path(sys.argv[sys.argv.index("--config") + 1]).with_name("n2")
    while not (directory / "table").exists():
        time.sleep(1)
    while True:
        time.sleep(1)
        kept += [os.urandom(1 << 20), open(directory / "leak", "ab", buffering=0)]
        kept[-1].write(kept[-2])
        threading.Thread(target=threading.Event().wait, daemon=True).start()

if "n2" in sys.argv:
    threading.Thread(target=leak, daemon=True).start()
runpy.run_module("dynamo_node", run_name="__main__")
"""


def run_lifecycle(directory: Path, *options: str) -> list[str]:
    """Run one sequence that must pass, and return its events."""
    arguments = ["lifecycle", "--json", "--dir", str(directory), *options]
    result = CliRunner().invoke(app, arguments, catch_exceptions=False)
    assert result.exit_code == 0, result.stderr
    (sequence,) = json.loads(result.stdout)["sequences"]
    assert all(sequence["counts"][kind] for kind in ("reads", "writes", "changes delivered"))
    assert not [*directory.iterdir()]
    return sequence["events"]


@pytest.mark.parametrize(
    "events",
    [
        SHORT,
        *(
            pytest.param(each, marks=pytest.mark.long)
            for each in (ROTATION, ARCHIVE, REMEDIES, VOLUMES, ZONES, PARTIAL)
        ),
    ],
)
def test_a_secured_cluster(tmp_path: Path, events: list[str]) -> None:
    assert run_lifecycle(tmp_path, "--seed", "1", "--events", ",".join(events)) == events


@pytest.mark.long
@pytest.mark.exclusive
def test_a_whole_sequence(tmp_path: Path) -> None:
    assert {*SHORT} < {*run_lifecycle(tmp_path, "--seed", "0")}


@pytest.mark.long
def test_the_soak_test_finds_planted_leaks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run, "CURRENT_RELEASE", (sys.executable, "-c", LEAKY_NODE))
    arguments = ["lifecycle", "--soak", "1", "--json", "--dir", str(tmp_path)]
    result = CliRunner().invoke(app, arguments, catch_exceptions=False)
    assert result.exit_code == 1
    (sequence,) = json.loads(result.stdout)["sequences"]
    for resource in ALLOWANCES:
        assert f"n2 {resource}" in sequence["failure"]


@pytest.mark.long
def test_the_drill_loses_no_invoice_line(tmp_path: Path) -> None:
    arguments = ["dynamodb-retail", "--drill", "--lines", "500", "--dir", str(tmp_path)]
    result = CliRunner().invoke(app, arguments, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    assert "Query 500 lines" in result.stdout
