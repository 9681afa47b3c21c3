"""The `commerce` scenario passes, and detects planted bugs."""

import pytest
from mutations.commerce import MUTATIONS
from mutations.mutation import apply_mutation
from scenarios.commerce_simulation.scenario import CommerceScenario

from dynamo.testing.cluster.store import Violation

pytestmark = pytest.mark.slow


@pytest.mark.rotating(1)
@pytest.mark.parametrize("seed", [26, 56, 86])
def test_every_promise_holds(seed):
    CommerceScenario(seed).run()


@pytest.mark.rotating(1)
@pytest.mark.parametrize("name", MUTATIONS)
def test_a_planted_bug_is_detected(name):
    mutation, kind = MUTATIONS[name]

    def run_seeds():
        for seed in range(26, 300, 30):
            CommerceScenario(seed, kinds=(kind,)).run()

    with apply_mutation(mutation), pytest.raises(Violation, match=mutation.effect):
        run_seeds()
