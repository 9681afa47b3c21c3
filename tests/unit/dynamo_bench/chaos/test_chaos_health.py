"""Hint and repair counts before the first fault."""

from dynamo_bench.chaos.checks.health import (
    HINTS,
    REPAIRS,
    Health,
    RepairCounters,
    compute_health,
    sum_counters,
)
from dynamo_bench.chaos.load.journal import Operation

PAGE = {HINTS: 3.0, REPAIRS[0]: 5.0, REPAIRS[1]: 7.0, "dynamo_hints": 1.0}


def test_counters_are_summed_over_nodes() -> None:
    assert sum_counters(8.0, [PAGE, PAGE]) == RepairCounters(8.0, hints=6, repairs=24)


def test_missing_sample_gives_no_result() -> None:
    assert sum_counters(8.0, [PAGE, {}]) is None
    assert compute_health([RepairCounters(1.0, 0, 0), None], []) is None
    assert compute_health([RepairCounters(1.0, 0, 0)], []) is None, "no fault ever came"


def test_counts_only_between_the_samples() -> None:
    operations = [Operation("get", at - 0.1, at, "") for at in (0.9, 1.0, 1.5, 2.0, 2.5)]
    health = compute_health([RepairCounters(1.0, 6, 24), RepairCounters(2.0, 7, 26)], operations)
    assert health == Health(operations=2, hints=1, repairs=2)
    assert health.repair_work == 3
    assert health.share == 1.5
