"""The `splits` scenario passes, and detects planted bugs."""

import pytest
from mutations.mutation import apply_mutation
from mutations.splits import MUTATIONS
from scenarios.split_simulation.scenario import SplitScenario, draw_split_plan

from dynamo.testing.cluster.store import Violation

pytestmark = pytest.mark.slow


@pytest.mark.rotating(1)
@pytest.mark.parametrize("seed", [11, 26, 41])
def test_nothing_that_was_acknowledged_is_undone(seed):
    SplitScenario(seed).run()


@pytest.mark.rotating(1)
@pytest.mark.parametrize("name", MUTATIONS)
def test_a_planted_bug_is_detected(name):
    """It tries the scenario's seeds below 100, with only the cut that the bug needs."""
    mutation, cut, problem = MUTATIONS[name]

    def run_seeds():
        for seed in range(11, 100, 15):
            SplitScenario(seed, plan=draw_split_plan(seed)._replace(cuts=(cut,))).run()

    with apply_mutation(mutation), pytest.raises(Violation, match=problem):
        run_seeds()
