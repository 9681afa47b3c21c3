"""Runs that concentrate on corrupt records and rolled-back disks, which are rare in the swarm."""

from dataclasses import replace

import pytest

from dynamo.testing.runner.scenario import TABLES, TIMING, Scenario, ScenarioConfig
from dynamo.testing.runner.strong_scenario import StrongScenario, draw_collection_config
from dynamo.testing.workloads.replays import REPLAYED

KINDS = ("damaged value", "damaged value", "full disk", "partition", "one-way", "loss", "slow disk")
CONFIG = ScenarioConfig(nodes=3, tracks=4, keys=60, kinds=KINDS, spares=0)
FIRST_SEEDS = pytest.mark.parametrize(
    "first", [1, *(pytest.param(first, marks=pytest.mark.long) for first in range(0, 60, 2))]
)
"""Where to begin the search for a run that has the fault."""


@pytest.mark.slow
@FIRST_SEEDS
def test_acknowledged_writes_survive_corruption(first: int) -> None:
    for seed in range(first, first + 10):
        result = Scenario(seed, CONFIG).run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        if result.faults.get("damaged value"):
            return
    pytest.fail("no record was corrupted")


ROLLBACKS = ScenarioConfig(
    operations=600,
    clients=3,
    nodes=3,
    spares=0,
    kinds=("old image", "old image", "restart", "crash", "partition", "delay"),
    replays=True,
)
CORRUPT_TRANSFERS = ScenarioConfig(
    nodes=3,
    keys=120,
    kinds=("damaged value", "damaged value", "join", "leave", "partition"),
    replays=True,
)


@pytest.mark.slow
@FIRST_SEEDS
@pytest.mark.parametrize("config", [ROLLBACKS, CORRUPT_TRANSFERS], ids=["rollback", "corruption"])
def test_guarantees_hold_with_silent_data_loss_and_late_writes(
    config: ScenarioConfig, first: int
) -> None:
    for seed in range(first, first + 50):
        result = Scenario(seed, config).run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        if config.kinds[0] in result.faults and REPLAYED in result.outcomes:
            return
    pytest.fail("no run had both the disk fault and a replayed write")


SNAPSHOT_KINDS = ("reverted snapshot", "reverted snapshot", "partition", "delay", "crash")


def build_eventual_run(seed: int) -> Scenario:
    timing = replace(TIMING, exchange_interval_ms=100)
    return Scenario(
        seed, ROLLBACKS._replace(kinds=SNAPSHOT_KINDS, timing=timing, tables=TABLES[:2])
    )


def build_collecting_run(seed: int) -> StrongScenario:
    config = draw_collection_config(seed)
    return StrongScenario(seed, config._replace(kinds=SNAPSHOT_KINDS, nodes=3, gap_ms=300.0))


@pytest.mark.slow
@FIRST_SEEDS
@pytest.mark.parametrize("build", [build_eventual_run, build_collecting_run])
def test_guarantees_hold_with_reverted_snapshots(build, first: int) -> None:
    for seed in range(first, first + 50):
        result = build(seed).run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        if "reverted snapshot" in result.faults:
            return
    pytest.fail("no run reverted a disk")
