"""Puts that a coordinator coalesces keep every guarantee under faults."""

import pytest

from dynamo.testing.runner.scenario import Scenario, ScenarioConfig
from dynamo.testing.workloads.workload import Mix


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 25))]
)
def test_bursts_of_puts_keep_the_guarantees(seed: int, nodes: int) -> None:
    result = Scenario(seed, ScenarioConfig(nodes=nodes, mix=Mix(burst=60))).run()
    assert not result.violation
