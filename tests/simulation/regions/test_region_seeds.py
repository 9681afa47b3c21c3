"""Randomized runs of clusters with regions, under faults of nodes and of whole regions."""

import pytest

from dynamo.testing.checkers.history import KeyHistory
from dynamo.testing.runner.region_swarm import draw_region_config, draw_strong_region_config
from dynamo.testing.runner.runs import run_seed
from dynamo.testing.runner.strong_scenario import StrongScenario

pytestmark = pytest.mark.slow

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 40))]


@pytest.mark.parametrize("seed", SEEDS)
def test_local_and_global_tables_keep_their_guarantees(seed: int) -> None:
    result = run_seed(seed, draw_region_config)
    assert not result.violation, f"repeat with: make sim REGIONS=1 SEED={seed}"


@pytest.mark.parametrize("seed", SEEDS)
def test_a_strong_table_across_regions_is_linearizable(seed: int) -> None:
    result = StrongScenario(seed, draw_strong_region_config(seed)).run()
    assert not result.violation
    assert result.calls > 100


@pytest.mark.long
def test_local_reads_would_fail_the_check_of_global_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    begin_read = KeyHistory.begin_read
    monkeypatch.setattr(KeyHistory, "begin_read", lambda self, now, _="": begin_read(self, now))
    assert any("show" in run_seed(seed, draw_region_config).violation for seed in range(4))
