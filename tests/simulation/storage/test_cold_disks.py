"""The guarantees hold while requests are parked for the disk and overtaken by later ones."""

import pytest

from dynamo.kernel import cold_reads
from dynamo.testing.runner.scenario import Scenario, ScenarioConfig
from dynamo.testing.runner.strong_scenario import StrongScenario, draw_strong_config

CONFIG = ScenarioConfig(operations=800, keys=40, query_clients=2, cold_disks=True, replays=True)
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))]


@pytest.fixture(autouse=True)
def few_warm_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cold_reads, "WARM_KEYS_MAX", 2)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_eventual_tables_with_cold_disks(seed: int) -> None:
    scenario = Scenario(seed, CONFIG)
    assert not scenario.run().violation
    processes = [machine.process for machine in scenario.cluster.members()]
    assert any(each and each.kernel and each.kernel.state.metrics.cold_reads for each in processes)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [pytest.param(seed, marks=pytest.mark.long) for seed in range(10)])
def test_strong_tables_with_cold_disks(seed: int) -> None:
    assert (
        not StrongScenario(seed, draw_strong_config(seed)._replace(cold_disks=True)).run().violation
    )
