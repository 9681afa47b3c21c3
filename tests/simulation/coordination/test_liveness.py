"""Requests of every table kind succeed while only one node of three is faulty."""

from itertools import product

import pytest
from mutations.liveness import MUTATIONS
from mutations.mutation import apply_mutation
from scenarios.liveness import ABSENT_NEWCOMERS, CHANGES, FAULTS, RING_CHANGES, SHAPES, Run

pytestmark = pytest.mark.slow

SEEDS, SEARCH_SEEDS = 3, 20
QUICK = {
    *((fault, "tables", 0) for fault in FAULTS if fault not in ("crash", "hung_disk")),
    ("hung_disk", "users", 0),
    ("crash", "join", 2),
    ("crash", "absent replacement", 0),
    ("freeze", "regions", 0),
}
QUICK_FROZEN = {("join", 2, 2), ("leave", 1, 0), ("resize", 0, 2)}


def mark_runs(runs: list[tuple], quick: set[tuple]) -> list[object]:
    assert quick <= {*runs}
    return [pytest.param(*run, marks=() if run in quick else pytest.mark.long) for run in runs]


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("fault", "change", "seed"),
    mark_runs(
        [*product(FAULTS, ("", *CHANGES, *ABSENT_NEWCOMERS, "regions"), range(SEEDS))], QUICK
    ),
)
def test_one_faulty_node_fails_no_request(fault: str, change: str, seed: int) -> None:
    assert Run(seed, fault, change).find_failures() == []


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("change", "frozen", "seed"),
    mark_runs(
        [
            (change, *rest)
            for change in RING_CHANGES
            for rest in product(range(SHAPES[change].nodes), range(SEEDS))
        ],
        QUICK_FROZEN,
    ),
)
def test_a_ring_change_tolerates_any_frozen_member(change: str, frozen: int, seed: int) -> None:
    assert Run(seed, "freeze", change, frozen).find_failures() == []


@pytest.mark.parametrize(
    ("fault", "change", "seed", "name"),
    mark_runs([*MUTATIONS], {next(iter(MUTATIONS))}),
)
def test_liveness_mutation_is_detected(fault: str, change: str, seed: int, name: str) -> None:
    with apply_mutation(MUTATIONS[fault, change, seed, name]):
        runs = (Run(each, fault, change).find_failures() for each in (seed, *range(SEARCH_SEEDS)))
        failures = next(filter(None, runs), [])
    assert failures
    assert min(each.at_ms for each in failures) > -100, "it must work until the fault begins"
