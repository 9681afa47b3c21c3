"""Rehearsals observe what a failure does, whatever `tune` has predicted."""

import asyncio
import json
import os
import signal
import sys
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
from samples.bench_samples import run_bench
from samples.live_clusters import build_live

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.toolkit.health import losses
from dynamo_bench.harness.workloads.mixes import build_mix_profile
from dynamo_bench.tuning.checks.rehearsals import compare, draw_case
from dynamo_bench.tuning.live.candidates import Candidate
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.live.rehearsing import rehearse_candidates
from dynamo_bench.tuning.live.selection import rank
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.rehearsal.local_copy import Blueprint
from dynamo_bench.tuning.rehearsal.outages import list_outages
from dynamo_bench.tuning.rehearsal.run import Script, rehearse
from dynamo_bench.tuning.requirements import Requirements, parse_tolerance

pytestmark = [pytest.mark.integration, pytest.mark.slow]

CART = TableConfig("cart", TableId(1), pr=1)
PROFILE = build_mix_profile("ycsb-a", 100)


def survive(failure: str) -> Requirements:
    return Requirements(tolerance=parse_tolerance(failure))


def list_copies(directory: Path) -> list[Path]:
    return [*directory.glob("dynamo-rehearsal-*")]


def build_script(zones: str, failure: str, *tables: TableConfig) -> Script:
    report, tolerance = build_live(zones, CART).report, parse_tolerance(failure)
    outages = list_outages(SurvivalAnalysis(report).list_domains(tolerance.unit), *tolerance)
    return Script(Blueprint(report.rings.ring), tables, outages, PROFILE, 1.0)


async def test_a_rehearsal_finds_the_harm_that_each_table_permits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("DYNAMO_REGIONS", "elsewhere")  # the real cluster's, which the copy lacks
    strict = replace(CART, sloppy=False)
    tables = strict, replace(CART, r=1, w=1), replace(strict, w=3), replace(CART, r=3)
    rehearsal = await rehearse(build_script("abc", "1-node", *tables), lambda *_: None)
    safe, weak, write_all, read_all = rehearsal.outcomes
    problems = [[*each.find_problems(survive("1-node"))] for each in rehearsal.outcomes]
    assert problems == [[], ["loses"], ["stops"], ["stops"]]
    assert safe.count_requests("outage", "reads") > 0 == safe.count_stale("outage")
    assert weak.count_stale("outage") > 0
    assert write_all.observations[0].phases["outage"].keeps_failing == {"writes"}
    assert read_all.observations[0].phases["outage"].keeps_failing == {"reads"}
    assert not any(each.count_lost("return") for each in rehearsal.outcomes)
    assert os.environ["DYNAMO_REGIONS"] == "elsewhere"


def test_a_rehearsal_catches_a_wrong_prediction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The planted error counts one copy too many of each write, so the fast W=1 seems safe."""
    read_quorums = losses._read_quorums
    monkeypatch.setattr(
        losses,
        "_read_quorums",
        lambda table, behind: read_quorums(table, behind)._replace(w_least=table.w + 1),
    )
    question = "tune", "--fit", "lnkd-disk", "--survive", "1-node", "--stale", "90%@1s"
    question += "--read-p99", "0.8ms", "--json"
    monkeypatch.setattr("dynamo_bench.tuning.offline.TRIALS", 5000)
    assert run_bench(*question) == 0
    assert json.loads(capsys.readouterr().out)["proposed"]["settings"]["w"] == 1
    report = tmp_path / "report.html"
    assert run_bench(*question, "--trial", "--seconds", "1", "--report", str(report)) == 0
    advice = json.loads(capsys.readouterr().out)
    assert advice["proposed"]["settings"]["w"] == 2
    for each in advice["rehearsal"]["candidates"]:
        assert (each["predicted"], "loses" in each["observed"]) == ({}, each["settings"]["w"] == 1)
    assert "Against the prediction" in " ".join(advice["notes"])
    page = report.read_text()
    parts = ["<h1>Recommendation", "<svg", "lost writes", "Candidates"]
    assert sorted(parts, key=page.index) == parts


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
async def test_predictions_and_rehearsals_agree(seed: int) -> None:
    comparisons = await compare(draw_case(seed))
    assert [each.observed for each in comparisons] == [each.predicted for each in comparisons]


@pytest.mark.long
@pytest.mark.parametrize(
    ("zones", "regions", "down", "failure"),
    [("abcabc", "eeeuuu", "", "1-region"), ("abcab", "", "n2", "1-node")],
)
async def test_the_copy_has_the_regions_and_the_dead_nodes(
    zones: str, regions: str, down: str, failure: str
) -> None:
    table = replace(CART, sloppy=False, regions=(("e", 3),) if regions else ())
    live = build_live(zones, table, regions=regions, down=down)
    question = Question("cart", survive(failure), rehearsal_s=1.0)
    ranking = rank(live, question)
    tried: list[Candidate] = [ranking.candidates[0], ranking.present]
    best, present = (await rehearse_candidates(live, tried, question)).verdicts
    assert (best.observed, best.predicted) == ({}, {})
    assert present.observed.keys() == present.predicted.keys() >= {"stops"}


@pytest.mark.long
async def test_a_paused_machine_fails_requests_but_no_candidate() -> None:
    """All nodes freeze for longer than the timeout, just after the restart."""
    script, steps = build_script("abc", "1-node", CART), []
    earlier = {*psutil.Process().children(recursive=True)}

    def show(step: str, _: float) -> None:
        if steps and steps[-1].startswith("restarting"):
            for each in {*psutil.Process().children(recursive=True)} - earlier:
                if each.net_connections():
                    each.suspend()
                    asyncio.get_running_loop().call_later(
                        script.blueprint.timeout_s + 2, each.resume
                    )
        steps.append(step)

    (outcome,) = (await rehearse(script, show)).outcomes
    assert outcome.count_requests("return", "failed_reads") > 0
    assert outcome.find_problems(survive("1-node")) == {}


@pytest.mark.long
async def test_an_interrupt_removes_the_copy(tmp_path: Path) -> None:
    command = Path(sys.executable).with_name("dynamo-bench"), "tune", "--fit", "lnkd-ssd"
    process = await asyncio.create_subprocess_exec(
        *command,
        *("--survive", "1-node", "--trial"),
        stderr=asyncio.subprocess.PIPE,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    )
    async with asyncio.timeout(120):
        await process.stderr.readuntil(b"killing")
        children = psutil.Process(process.pid).children(recursive=True)
        hosts = {at.laddr.ip for each in children for at in each.net_connections()}
        assert list_copies(tmp_path)
        process.send_signal(signal.SIGINT)
        _, errors = await process.communicate()
    assert hosts <= {"127.0.0.1", "::ffff:127.0.0.1"}
    assert (process.returncode, b"Traceback" in errors) == (130, False)
    assert not list_copies(tmp_path)
    _, alive = await asyncio.to_thread(psutil.wait_procs, children, 30)
    assert all(each.status() == psutil.STATUS_ZOMBIE for each in alive)
