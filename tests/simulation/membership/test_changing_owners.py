"""Runs that combine ring changes with faults more often than the swarm does."""

from dataclasses import replace

import pytest

from dynamo.testing.runner.scenario import TIMING, Scenario, ScenarioConfig
from dynamo.testing.runner.strong_scenario import StrongScenario, draw_strong_config
from dynamo.testing.runner.swarm import add_targets, draw_config

KINDS = ("leave", "join", "lost disk", "lost disk", "partition", "crash", "pause")
SLOW_ANTI_ENTROPY = replace(TIMING, exchange_interval_ms=5000)
"""Keeps anti-entropy from hiding writes that handoff or transfers miss."""
CONFIG = ScenarioConfig(nodes=5, keys=40, tracks=5, kinds=KINDS, timing=SLOW_ANTI_ENTROPY)


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [161, 162, *(pytest.param(seed, marks=pytest.mark.long) for seed in (163, 164))]
)
def test_acknowledged_writes_survive_ownership_changes(seed: int) -> None:
    result = Scenario(seed, CONFIG).run()
    assert not result.violation
    assert result.faults.get("leave", 0) + result.faults.get("join", 0)


@pytest.mark.rotating(2)
@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [pytest.param(n, marks=[pytest.mark.long] * (n >= 4)) for n in range(12)]
)
def test_guarantees_hold_under_random_targets(seed: int) -> None:
    if seed % 2:
        result = StrongScenario(seed, add_targets(draw_strong_config(seed))).run()
    else:
        result = Scenario(seed, add_targets(draw_config(seed))._replace(watchers=1)).run()
    assert not result.violation
    assert result.faults["target"]
