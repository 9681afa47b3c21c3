"""Short chaos runs on real processes, including broken clusters that the checks must catch."""

import asyncio
import json
import os
import re
import sys
from pathlib import Path
from typing import Any

import pytest
from timing.polling import pause
from typer.testing import CliRunner

from dynamo_bench.chaos import run
from dynamo_bench.chaos.checks.health import RepairCounters, sample_counters
from dynamo_bench.cli.commands import app
from dynamo_bench.harness.nodes import Daemon, NodeGroup

pytestmark = [pytest.mark.integration, pytest.mark.slow]

ENVIRONMENT = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
COMMON = ("--network", "proxy", "--keys", "60", "--rate", "250")
TIMEOUT_S = 240.0
MISSED = 10
"""Repairs to wait for: five times the 0.1 % limit. The load overwrites up to half of the 60 keys
before anti-entropy compares them."""
LATENCY_CLAIM = "p99 is back"
"""This check can fail on a busy machine even if the cluster is correct."""


async def chaos(directory: Path, *options: str) -> tuple[int | None, dict[str, Any], str]:
    """Return the exit status, JSON output and stderr."""
    process = await asyncio.create_subprocess_exec(
        str(Path(sys.executable).with_name("dynamo-bench")),
        "chaos",
        "--json",
        "--dir",
        str(directory),
        *COMMON,
        *options,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env=ENVIRONMENT,
    )
    try:
        async with asyncio.timeout(TIMEOUT_S):
            out, err = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    return process.returncode, json.loads(out or b"{}"), err.decode()


def failed_claims(report: dict[str, Any]) -> list[str]:
    return [verdict["claim"] for verdict in report["verdicts"] if verdict["holds"] is False]


async def test_a_short_run_loses_nothing(tmp_path: Path) -> None:
    """Only the claims that hold however busy the machine is; the next test has the others."""
    options = ("--seconds", "12", "--seed", "1", "--faults", "kill,partition", "--rate", "100")
    _, report, err = await chaos(tmp_path, *options)
    assert report, err
    assert (report["violations"], report["left_out"]) == ([], [])
    assert {fault["kind"] for fault in report["faults"]} == {"kill", "partition"}
    safety, _, outcomes, convergence, hints = report["verdicts"][:5]
    assert [each["holds"] for each in (safety, outcomes, convergence, hints)] == [True] * 4, report
    assert report["checked"]["replica_records"] == 3 * 2 * 60


@pytest.mark.long
@pytest.mark.exclusive
async def test_guarantees_hold_under_kill_pause_and_partition(
    tmp_path: Path,
) -> None:
    options = ("--seconds", "24", "--seed", "1", "--faults", "kill,stop,partition")
    status, report, err = await chaos(tmp_path, *options)
    assert report, err
    assert report["violations"] == []
    assert [claim for claim in failed_claims(report) if LATENCY_CLAIM not in claim] == [], report
    assert status == (1 if failed_claims(report) else 0)
    assert (len(report["faults"]), report["left_out"]) == (3, [])
    assert report["checked"]["reads"] > 1000
    assert report["checked"]["replica_records"] == 3 * 2 * 60
    assert report["health"]["operations"] > 100
    assert bool(os.listdir(tmp_path)) == bool(status), "only a failed run keeps its logs"


@pytest.mark.long
async def test_join_completes_when_the_joining_node_is_killed(tmp_path: Path) -> None:
    options = ("--seconds", "10", "--seed", "0", "--faults", "members-kill", "--items", "2000")
    status, report, err = await chaos(tmp_path, *options, "--rate", "80")
    assert report, err
    assert report["violations"] == []
    assert (status, failed_claims(report)) == (0, []), report
    joined, left = report["faults"][0]["changes"]
    assert (joined["what"], joined["killed"]) == ("join n4", "n4")
    assert (left["what"], left["killed"]) == ("leave n4", "")
    assert report["items"] == {"written": 2000, "right": 2000, "examples": []}


@pytest.mark.long
def test_detects_repairs_before_the_first_fault(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Kill a node outside the schedule, so that repairs happen before the first fault."""
    samples: list[RepairCounters] = []

    async def sample_around_outage(nodes: NodeGroup) -> RepairCounters:
        first, second = len(samples) == 1, len(samples) == 2  # one before them warms the nodes up
        if second:
            await nodes.by_name["n3"].start()
        async with asyncio.timeout(TIMEOUT_S):
            while (counters := await sample_counters(nodes)) is None or (
                counters.repairs < MISSED and second
            ):
                await pause()
        if first:
            await nodes.by_name["n3"].kill()
        samples.append(counters)
        return counters

    monkeypatch.setattr(run, "sample_counters", sample_around_outage)
    monkeypatch.setenv("PYTHONPATH", ENVIRONMENT["PYTHONPATH"])
    options = ("--seconds", "8", "--seed", "1", "--faults", "stop")
    result = CliRunner().invoke(app, ["chaos", *COMMON, "--dir", str(tmp_path), *options])
    assert result.exit_code == 1, result.output
    assert "NO  in health hints and repairs are at most 0.1 %" in result.output
    assert "yes  nothing acknowledged is lost" in result.output


@pytest.mark.long
def test_detects_lost_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In-memory nodes crash and bootstrap again, so they serve reads without their data."""
    start = Daemon.start

    async def start_as_new(self: Daemon, *, bootstrap: bool = False) -> float:
        return await start(self, bootstrap=True)

    monkeypatch.setattr(Daemon, "start", start_as_new)
    monkeypatch.setenv("PYTHONPATH", ENVIRONMENT["PYTHONPATH"])
    options = ("--seconds", "6", "--seed", "1", "--faults", "crash", "--durability", "memory")
    options += ("--items", "50")
    result = CliRunner().invoke(app, ["chaos", *COMMON, "--dir", str(tmp_path), *options])
    assert result.exit_code == 1, result.output
    assert "NO  nothing acknowledged is lost" in result.output
    assert re.search(r"violation .*does not show acknowledged", result.output)
    assert "NO  every item that was written before the load is there at the end" in result.output
    assert re.search(r"(ledger|basket)/i\d+ is missing", result.output)
    (kept,) = tmp_path.iterdir()
    assert f"the logs are in {kept}" in result.output
    assert {"n1.log", "journal-1"} <= {*os.listdir(kept)}
    assert not (kept / "n1").exists()


@pytest.mark.long
async def test_guarantees_hold_with_security_on(tmp_path: Path) -> None:
    options = ("--secure", "--seconds", "20", "--seed", "7", "--faults", "wipe,partition")
    _, report, err = await chaos(tmp_path, *options)
    assert report, err
    assert (report["secure"], report["violations"]) == (True, [])
    assert report["faults"]
    assert [claim for claim in failed_claims(report) if LATENCY_CLAIM not in claim] == [], report
