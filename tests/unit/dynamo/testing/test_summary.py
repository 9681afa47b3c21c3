"""The report at the end of a simulation."""

from dynamo.testing.runner.runs import RunSummary
from dynamo.testing.runner.scenario import RunResult


def result(seed: int, violation: str = "") -> RunResult:
    faults = {"crash": 2, "loss": 1}
    return RunResult(seed, violation, 10, faults, 3, {"get ok": 10}, 100, 1000.0)


def test_passing_runs_are_totalled() -> None:
    summary = RunSummary()
    for seed in range(2):
        summary.add(result(seed))
    assert summary.verdict() == "2 simulated clusters, 6 faults, 0 failed."


def test_failures_come_last_with_commands_to_reproduce_them() -> None:
    summary = RunSummary()
    summary.add(result(0))
    summary.add(result(1, "P1: lost"))
    *_, failed, repeat, shorten, verdict = summary.lines()
    assert failed == "FAILED seed 1: P1: lost"
    assert repeat.endswith("--seed 1 --trace")
    assert shorten.endswith("--seed 1 --shrink")
    assert verdict == "2 simulated clusters, 6 faults, 1 failed."
