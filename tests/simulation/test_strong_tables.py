"""P7 in 150 simulated clusters under overlapping faults, and the planted bugs that it must find.

In each run two clients follow the table, and are to be told every version of every item.
"""

import pytest
from mutations.mutation import planted
from mutations.strong import BUGS, DAMAGES

from dynamo.testing.runner.scenario import DEFAULT
from dynamo.testing.runner.strong_scenario import StrongScenario
from dynamo.testing.workloads.strong import CALLS_MAX, UNKNOWN_MAX

SEEDS, DAMAGED_SEEDS, CHUNK = 150, 5, 10
CALLS_MIN = 140


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_every_item_is_linearizable_and_all_of_its_versions_are_told(first: int) -> None:
    told = applied = 0
    for seed in range(first, first + CHUNK):
        scenario = StrongScenario(seed)
        result = scenario.run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        for history in scenario.histories:
            assert CALLS_MIN <= len(history.calls) <= CALLS_MAX
            assert sum(call.told is None for call in history.calls) <= UNKNOWN_MAX
        told += result.outcomes["versions told"]
        applied += result.outcomes["change applied"]
    assert told > applied, "there are two who follow"


@pytest.mark.slow
@pytest.mark.parametrize(
    "first", [0, *(pytest.param(first, marks=pytest.mark.long) for first in range(5, 30, 5))]
)
def test_damaged_registers_are_mended_and_nothing_is_lost(first: int) -> None:
    damages = 0
    for seed in range(first, first + DAMAGED_SEEDS):
        result = StrongScenario(seed, DAMAGES._replace(watchers=1)).run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        damages += result.faults.get("damaged value", 0)
    assert damages >= DAMAGED_SEEDS


@pytest.mark.slow
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name: str) -> None:
    bug = BUGS[name]
    shape = None if bug.shape == DEFAULT else bug.shape
    with planted(bug):
        for seed in (bug.seed, *range(SEEDS)):
            if StrongScenario(seed, shape).run().violation:
                break
        else:
            pytest.fail(f"{SEEDS} seeds did not find: {bug.story}")
    clean = StrongScenario(seed, shape).run().violation
    assert not clean, f"seed {seed} fails without the bug as well: {clean}"
