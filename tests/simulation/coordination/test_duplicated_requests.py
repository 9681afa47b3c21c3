"""All guarantees hold under faults while clients duplicate and hedge their writes."""

import pytest

from dynamo.testing.runner.scenario import Scenario, ScenarioConfig
from dynamo.testing.runner.strong_scenario import StrongScenario, draw_strong_config

CONFIG = ScenarioConfig(operations=300, clients=4, keys=8, documents=6, duplicates=0.4)
SEEDS = [0, *[pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20)]]


@pytest.mark.parametrize("seed", SEEDS)
def test_duplicated_puts_deletes_and_changes(seed: int) -> None:
    result = Scenario(seed, CONFIG).run()
    assert not result.violation
    assert result.outcomes["duplicate acknowledged"] > 0


@pytest.mark.parametrize("seed", SEEDS)
def test_hedged_strong_writes_are_linearizable(seed: int) -> None:
    result = StrongScenario(seed, draw_strong_config(seed)._replace(duplicates=0.4)).run()
    assert not result.violation
    assert result.outcomes["change hedged"] > 0
