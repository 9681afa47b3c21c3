"""Runs that combine ring changes with disk loss more often than the swarm does."""

from dataclasses import replace

import pytest

from dynamo.testing.runner.scenario import TIMING, Scenario, ScenarioConfig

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
