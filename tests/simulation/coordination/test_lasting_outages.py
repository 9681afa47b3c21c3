"""The outages of the `availability` scenario pass, and detect planted bugs."""

import pytest
from mutations.mutation import apply_mutation
from mutations.outages import MUTATIONS
from scenarios.availability_simulation.outages import OutageScenario, draw_outage_plan

from dynamo.testing.cluster.store import Violation

pytestmark = pytest.mark.slow


@pytest.mark.rotating(1)
@pytest.mark.parametrize("seed", [0, 3, 10])
def test_calls_succeed_as_r_w_and_pr_require(seed):
    OutageScenario(seed).run()


def test_slow_owners_neither_starve_a_forwarded_request_nor_take_the_last_fallback_node():
    states = ("hidden", "frozen", "c1", "hidden", "dead")
    OutageScenario(920044, plan=draw_outage_plan(920044)._replace(rounds=(states,))).run()


@pytest.mark.parametrize("name", MUTATIONS)
def test_a_planted_bug_is_detected(name):
    mutation, states, problem = MUTATIONS[name]
    plan = draw_outage_plan(mutation.seed)
    cluster = plan.cluster._replace(nodes=len(states), tables=plan.cluster.tables[:1])
    scenario = OutageScenario(mutation.seed, plan=plan._replace(cluster=cluster, rounds=(states,)))
    with apply_mutation(mutation), pytest.raises(Violation, match=problem):
        scenario.run()
