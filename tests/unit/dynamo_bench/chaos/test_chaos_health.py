"""Hints and repairs of all nodes between two looks, and the operations of clients meanwhile."""

from dynamo_bench.chaos.checks.health import HINTS, REPAIRS, Health, Look, counted, health
from dynamo_bench.chaos.load.journal import Operation

PAGE = {HINTS: 3.0, REPAIRS[0]: 5.0, REPAIRS[1]: 7.0, "dynamo_hints": 1.0}


def test_all_nodes_count_together() -> None:
    assert counted(8.0, [PAGE, PAGE]) == Look(8.0, hints=6, repairs=24)


def test_a_node_that_says_nothing_may_have_mended_anything() -> None:
    assert counted(8.0, [PAGE, {}]) is None
    assert health([Look(1.0, 0, 0), None], []) is None
    assert health([Look(1.0, 0, 0)], []) is None, "no fault ever came"


def test_only_what_happened_between_the_looks_counts() -> None:
    operations = [Operation("get", at - 0.1, at, "") for at in (0.9, 1.0, 1.5, 2.0, 2.5)]
    found = health([Look(1.0, 6, 24), Look(2.0, 7, 26)], operations)
    assert found == Health(operations=2, hints=1, repairs=2)
    assert found.mended == 3
    assert found.share == 1.5
