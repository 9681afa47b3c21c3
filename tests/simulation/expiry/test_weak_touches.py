"""No touch is lost while nodes strip expired values during faults and ring changes."""

import pytest
from mutations.ttl import WEAK_TOUCHES

from dynamo.testing.runner.scenario import Scenario

CONFIG = WEAK_TOUCHES._replace(
    ttl_clients=6,
    document_ttl_clients=6,
    weak_touch_clients=18,
    spares=1,
    tracks=3,
    kinds=(
        "partition",
        "loss",
        "crash",
        "pause",
        "join",
        "leave",
        "cancelled change",
        "duplication",
    ),
)
SEEDS = [0, 1, *[pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20)]]


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_touched_values_survive(seed: int) -> None:
    scenario = Scenario(seed, CONFIG._replace(workers=2) if seed % 5 == 2 else CONFIG)
    assert not scenario.run().violation
    assert scenario.counts["weak touch ok"]
