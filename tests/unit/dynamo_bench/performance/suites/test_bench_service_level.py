"""The verdict of `behind --events`."""

from contextlib import nullcontext

import pytest
from typer.testing import CliRunner

from dynamo_bench.cli.commands import app
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.performance.suites.service_level import limit, report
from dynamo_bench.performance.suites.service_level.run import Conditions, EventResult, Plan


def run_command(monkeypatch, runs, *options):
    """Each run is a p99.9 and a number of failed requests."""
    remaining, plans = list(runs), []

    async def measure(directory, plan, log, python):
        plans.append(plan)
        p999_ms, failed = remaining.pop(0)
        stats = LatencyStats(1000, 20.0, 2.0, 9.0, p999_ms, {"timeout": failed} if failed else {})
        return {"quiet": EventResult(stats, {"timeout": "n2 is silent"}, Conditions(7, 1.0, 0.5))}

    monkeypatch.setattr(report, "measure", measure)
    return CliRunner().invoke(app, ["behind", *options]), plans


def test_one_slow_run_of_three_passes_and_the_table_has_the_median(monkeypatch):
    done, plans = run_command(monkeypatch, [(900, 0), (150, 0), (20, 0)], "--events", "--rate", "9")
    assert done.exit_code == 0, done.output
    assert "| quiet | 20 | 2.0 | 9 | 150 | 0 | 7 | 1.00 | 0.50 |" in done.output
    assert plans == [Plan(keys=200_000, value_bytes=1024, rate=9, seconds=20)] * 3


@pytest.mark.parametrize(
    ("runs", "reason"),
    [([(151, 0), (20, 0), (300, 0)], "151, 20, 300"), ([(9, 0), (9, 1), (9, 0)], "n2 is silent")],
)
def test_a_slow_median_or_any_failed_request_fails(monkeypatch, runs, reason):
    done, _ = run_command(monkeypatch, runs, "--events")
    assert done.exit_code == 1
    assert reason in done.output


def test_each_version_climbs_until_its_first_miss(monkeypatch):
    monkeypatch.setattr(limit, "open_release", lambda *_: nullcontext(("old-python",)))
    runs = [(20, 0), (300, 0), (200, 0), (301, 0), (20, 1)]
    options = "--events", "--find-limit", "--runs", "1", "--rate", "640", "--release", "v1"
    done, plans = run_command(monkeypatch, runs, *options)
    assert done.exit_code == 0, done.output
    assert [plan.rate for plan in plans] == [640, 640, 720, 720, 810]
    assert "this code is 720 a second" in done.output
    assert "v1 is 640 a second" in done.output


def test_a_miss_at_the_first_rate_gives_no_limit(monkeypatch):
    done, _ = run_command(monkeypatch, [(301, 0)], "--events", "--find-limit", "--runs", "1")
    assert done.exit_code == 1
    assert "below --rate" in done.output


@pytest.mark.parametrize(
    "options",
    [("--runs", "2"), ("--events", "--strong"), ("--find-limit",), ("--events", "--release", "v1")],
)
def test_an_option_of_another_mode_is_refused(monkeypatch, options):
    done, plans = run_command(monkeypatch, [], *options)
    assert (done.exit_code, plans) == (2, [])
