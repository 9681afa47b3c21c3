"""Linearizability (P7) and complete streams in 150 simulated clusters."""

import pytest
from mutations.strong import BATCHES, CORRUPTION, NEW_ITEMS

from dynamo.testing.runner.strong_scenario import (
    StrongScenario,
    draw_collection_config,
    draw_resize_config,
    draw_strong_config,
)
from dynamo.testing.workloads.strong.items import CALLS_MAX, UNKNOWN_MAX
from dynamo.testing.workloads.strong.queries import StrongQueryScenario

SEEDS, QUICK_SEEDS, SEARCH_SEEDS, CHUNK = 150, 10, 15, 2
CHUNKS = [
    pytest.param(first, marks=[pytest.mark.long] if first >= QUICK_SEEDS else [])
    for first in range(0, SEEDS, CHUNK)
]
FIRST_SEEDS = pytest.mark.parametrize(
    "first", [1, *(pytest.param(first, marks=pytest.mark.long) for first in (0, *range(2, 32)))]
)
CALLS_MIN = 140
CREATION_FAULTS = ("crash", "crash", "restart", "delay", "reordering", "slow disk")


def run_from(first: int, build):
    """Yield checked results until the caller finds what it tests, which faults may prevent."""
    for seed in range(first, first + SEARCH_SEEDS):
        result = build(seed).run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        yield result


@pytest.mark.slow
@pytest.mark.rotating
@pytest.mark.parametrize("first", CHUNKS)
def test_items_are_linearizable_and_streams_deliver_every_version(first: int) -> None:
    delivered = applied = 0
    for seed in range(first, first + CHUNK):
        scenario = StrongScenario(seed)
        result = scenario.run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        for history in scenario.histories:
            assert CALLS_MIN <= len(history.calls) <= CALLS_MAX
            assert sum(call.result is None for call in history.calls) <= UNKNOWN_MAX
        delivered += result.outcomes["versions delivered"]
        applied += result.outcomes["change applied"]
    assert delivered > applied, "two watchers should each receive most versions"


@pytest.mark.slow
@FIRST_SEEDS
def test_corrupt_registers_are_repaired_without_loss(first: int) -> None:
    results = run_from(first, lambda seed: StrongScenario(seed, CORRUPTION._replace(watchers=1)))
    assert any(result.faults.get("damaged value") for result in results)


@pytest.mark.slow
@FIRST_SEEDS
def test_deleted_items_are_collected_under_faults(first: int) -> None:
    results = run_from(first, lambda seed: StrongScenario(seed, draw_collection_config(seed)))
    assert any(result.outcomes["collected under faults"] for result in results)


@pytest.mark.slow
@FIRST_SEEDS
def test_batched_items_are_linearizable_under_each_seeds_faults(first: int) -> None:
    config = draw_strong_config(first)._replace(
        keys=BATCHES.keys, strong_batches=BATCHES.strong_batches, cold_disks=first % 2 == 1
    )
    result = StrongScenario(first, config).run()
    assert not result.violation
    assert result.outcomes["batches"] >= 10


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("seed", range(30))
def test_items_are_created_once_across_crashes(seed: int) -> None:
    assert not StrongScenario(seed, NEW_ITEMS._replace(kinds=CREATION_FAULTS)).run().violation


@pytest.mark.slow
@FIRST_SEEDS
def test_items_stay_linearizable_while_n_changes(first: int) -> None:
    def build(seed: int) -> StrongScenario:
        scenario = StrongQueryScenario if seed % 3 == 2 else StrongScenario
        return scenario(seed, draw_resize_config(seed))

    assert any(result.outcomes["resized"] for result in run_from(first, build))
