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

SEEDS, QUICK_SEEDS, DAMAGED_SEEDS, CHUNK = 150, 10, 5, 2
CHUNKS = [
    pytest.param(first, marks=[pytest.mark.long] if first >= QUICK_SEEDS else [])
    for first in range(0, SEEDS, CHUNK)
]
CALLS_MIN = 140
CREATION_FAULTS = ("crash", "crash", "restart", "delay", "reordering", "slow disk")


@pytest.mark.slow
@pytest.mark.rotating(2)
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
@pytest.mark.parametrize(
    "first", [0, *(pytest.param(first, marks=pytest.mark.long) for first in range(5, 30, 5))]
)
def test_corrupt_registers_are_repaired_without_loss(first: int) -> None:
    damages = 0
    for seed in range(first, first + 3 * DAMAGED_SEEDS):
        if min(damages, seed - first) >= DAMAGED_SEEDS:
            break
        result = StrongScenario(seed, CORRUPTION._replace(watchers=1)).run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        damages += result.faults.get("damaged value", 0)
    assert damages >= DAMAGED_SEEDS


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds",
    [
        range(2),
        *(pytest.param(range(at, at + 3), marks=pytest.mark.long) for at in range(2, 32, 3)),
    ],
    ids=str,
)
def test_deleted_items_are_collected_under_faults(seeds: range) -> None:
    collected = 0
    for seed in seeds:
        result = StrongScenario(seed, draw_collection_config(seed)).run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        collected += result.outcomes["collected under faults"]
    assert collected >= len(seeds)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds",
    [
        range(2),
        *(pytest.param(range(at, at + 3), marks=pytest.mark.long) for at in range(2, 32, 3)),
    ],
    ids=str,
)
def test_batched_items_are_linearizable_under_each_seeds_faults(seeds: range) -> None:
    for seed in seeds:
        config = draw_strong_config(seed)._replace(
            keys=BATCHES.keys, strong_batches=BATCHES.strong_batches, cold_disks=seed % 2 == 1
        )
        result = StrongScenario(seed, config).run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        assert result.outcomes["batches"] >= 10


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("seed", range(30))
def test_items_are_created_once_across_crashes(seed: int) -> None:
    assert not StrongScenario(seed, NEW_ITEMS._replace(kinds=CREATION_FAULTS)).run().violation


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds",
    [
        range(4),
        *(pytest.param(range(at, at + 4), marks=pytest.mark.long) for at in range(4, 40, 4)),
    ],
    ids=str,
)
def test_items_stay_linearizable_while_n_changes(seeds: range) -> None:
    """Faults prevent many resizes, so further seeds run until enough have finished."""
    resized = 0
    for seed in range(seeds.start, seeds.stop + len(seeds)):
        if seed >= seeds.stop and resized >= len(seeds) // 2:
            break
        scenario = StrongQueryScenario if seed % 3 == 2 else StrongScenario
        result = scenario(seed, draw_resize_config(seed)).run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        resized += result.outcomes["resized"]
    assert resized >= len(seeds) // 2
