"""`dynamo-bench large` runs every phase on real nodes, including cold reads."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.integration, pytest.mark.long]


@pytest.mark.skipif(sys.platform != "linux", reason="evicting files needs Linux")
def test_large_reports_every_phase(tmp_path: Path) -> None:
    options = ["--keys", "3000", "--seconds", "0.3", "--dir", str(tmp_path), "--json"]
    command = [str(Path(sys.executable).with_name("dynamo-bench")), "large", *options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    if "cannot be evicted" in done.stderr:
        pytest.skip("the temporary directory is in memory")
    assert done.returncode == 0, done.stderr
    figures = {row["name"]: row["figure"] for row in map(json.loads, done.stdout.splitlines()[1:])}
    for phase in ("load rate", "after a kill", "after a clean stop", "rebuild", "join", "peak"):
        assert any(name.startswith(phase) and figure > 0 for name, figure in figures.items())
    assert not list(tmp_path.iterdir())


@pytest.mark.skipif(sys.platform != "linux", reason="the command needs Linux")
@pytest.mark.parametrize("options", [["ttl"], ["delete"], ["ttl", "--strong"]], ids=" ".join)
def test_churn_counts_what_the_stores_hold(tmp_path: Path, options: list[str]) -> None:
    command = [str(Path(sys.executable).with_name("dynamo-bench")), "large", "--churn", *options]
    command += ["--keys", "1000", "--minutes", "0.15", "--dir", str(tmp_path), "--json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr
    figures = {row["name"]: row["figure"] for row in map(json.loads, done.stdout.splitlines()[1:])}
    stored = figures["at the end: short-lived items in a store"]
    assert 0 < stored <= figures["short-lived keys written"]


@pytest.mark.exclusive
@pytest.mark.skipif(sys.platform != "linux", reason="the command needs Linux")
def test_the_drill_fails_no_request_and_loses_no_item(tmp_path: Path) -> None:
    command = [str(Path(sys.executable).with_name("dynamo-bench")), "large", "--drill", "--json"]
    command += ["--keys=2000", "--value-bytes=10000", "--dead-minutes=0.2", f"--dir={tmp_path}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    figures = {row["name"]: row["figure"] for row in map(json.loads, done.stdout.splitlines()[1:])}
    for step in ("join of n5", "full backup", "incremental backup", "rebuild", "restore"):
        assert figures[f"{step}: peak disk use of one node"] > 0
    for cluster in ("original", "restored"):
        assert figures[f"{cluster} cluster: compared visits"] > 0
        assert figures[f"{cluster} cluster: lost items"] == 0
    assert figures["failed requests"] == 0
    assert 0 < figures["rebuild: values that the new node owns"] < 2000
    assert not list(tmp_path.iterdir())
