"""Anti-entropy converges even if `repair_delay_ms` exceeds the time a responder stays reserved."""

from dataclasses import replace

import pytest

from dynamo.testing.runner.scenario import TABLES, TIMING, Scenario, ScenarioConfig


@pytest.mark.slow
def test_replicas_converge_with_a_long_repair_delay() -> None:
    config = ScenarioConfig(
        nodes=3,
        spares=0,
        operations=300,
        keys=60,
        tables=TABLES[:1],
        kinds=("flapping",),
        timing=replace(TIMING, repair_delay_ms=3000),
    )
    assert not Scenario(0, config).run().violation
