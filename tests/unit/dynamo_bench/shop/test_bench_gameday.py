"""The figures of a game day, and a short run against a real shop."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from dynamo_bench.harness.cpu import list_process_tree
from dynamo_bench.shop.gameday.idle import check_idle
from dynamo_bench.shop.gameday.phases import PEAK, PHASES, Phase, kill_node
from dynamo_bench.shop.gameday.report import (
    Period,
    check_targets,
    is_capacity_exceeded,
    summarize_phase,
)
from dynamo_bench.shop.gameday.visitors import Kind, Outcome, Sample


def build(kind: Kind, outcome: Outcome, count: int = 1, at_s: float = 1, took_s: float = 0.1):
    return [Sample(kind, at_s, at_s + took_s, outcome)] * count


def test_failed_checkouts_count_against_the_percentile():
    period, fast = (
        Period(Phase("peak", PEAK, 1), 0, 10, 0),
        build(Kind.CHECKOUT, Outcome.SERVED, 99),
    )
    for failures, p99_ms in ((1, 100), (2, None)):
        samples = fast + build(Kind.CHECKOUT, Outcome.FAILED, failures, took_s=0.001)
        result = summarize_phase(period, samples)
        assert (result.failed_checkouts, result.checkout_p99_ms) == (failures, p99_ms)
        assert check_targets([result], samples, 0)[0].holds is (p99_ms is not None)


@pytest.mark.parametrize(("shed", "exceeded"), [(1, False), (40, True)])
def test_rates_and_shares(shed: int, exceeded: bool):
    samples = build(Kind.BROWSE, Outcome.SHED, shed) + build(Kind.BROWSE, Outcome.DEGRADED, 10)
    samples += build(Kind.BROWSE, Outcome.SERVED, 90 - shed)
    samples += build(Kind.BROWSE, Outcome.FAILED, 50, at_s=10)  # belongs to the next phase
    result = summarize_phase(Period(Phase("peak", PEAK, 1), 0, 10, 0), samples)
    assert result[2:7] == (10, (100 - shed) / 10, shed / 100, 0.1, 0)
    assert is_capacity_exceeded([result]) is exceeded


@pytest.mark.parametrize(
    ("factor", "trouble", "recovery_s"),
    [
        (1, [], 0),
        (1, build(Kind.BROWSE, Outcome.DEGRADED, at_s=5), 3),
        (PEAK, build(Kind.BROWSE, Outcome.SHED, at_s=5), 0),
        (PEAK, build(Kind.CHECKOUT, Outcome.SERVED, at_s=4, took_s=0.6), 2),
        (PEAK, build(Kind.BROWSE, Outcome.FAILED, at_s=9.5), None),
    ],
)
def test_recovery_ends_with_the_last_trouble(factor, trouble, recovery_s):
    result = summarize_phase(Period(Phase("fault", factor, 1, kill_node), 0, 10, 2), trouble)
    assert (result.recovery_s, result.recovered) == (recovery_s, recovery_s is not None)
    assert check_targets([result], trouble, 0)[1].holds is result.recovered


@pytest.mark.long
@pytest.mark.integration
def test_short_game_day_passes_the_audit(tmp_path: Path):
    options = ("--rate=15", "--seconds=20", "--accounts=4", "--json", f"--dir={tmp_path}")
    command = (Path(sys.executable).with_name("dynamo-bench"), "gameday", *options)
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.stdout, done.stderr
    result = json.loads(done.stdout)
    assert [each["name"] for each in result["phases"]] == [each.name for each in PHASES]
    assert sum(each["checkouts"] for each in result["phases"]) > 0
    assert [each["holds"] for each in result["audit"]] == [True] * 6, result["audit"]
    assert result["memory_bytes"] > 0


def test_the_idle_figure_covers_grandchildren_and_fails_at_the_goal():
    script = "cat <&0 & echo $!; wait"
    with subprocess.Popen(
        ["bash", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as child:
        grandchild = int(child.stdout.readline())
        assert {child.pid, grandchild} <= set(list_process_tree(os.getpid()))
        assert list_process_tree(child.pid) == [child.pid, grandchild]
    assert [check_idle(percent).holds for percent in (9.9, 10)] == [True, False]
