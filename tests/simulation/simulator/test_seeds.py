"""The guarantees hold in 150 simulated clusters, and every kind of fault occurs."""

from collections import Counter
from collections.abc import Callable
from functools import partial

import pytest

from dynamo.testing.faults.disk import DiskFaults
from dynamo.testing.faults.scheduler import KINDS
from dynamo.testing.runner.runs import run_seed
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.runner.swarm import draw_config

SEEDS, QUICK_SEEDS, SEARCH_SEEDS = 150, 10, 5
DRAWN_KINDS = {*KINDS, *DiskFaults.SILENT, "tables in change"}
OPERATIONS_MIN = 2000
FAULTS_AT_ONCE_MIN = 3


def draw_favouring(kind: str, seed: int) -> ScenarioConfig:
    """Return the seed's configuration with one kind of fault for half of all episodes."""
    config = draw_config(seed)
    return config._replace(kinds=config.kinds + (kind,) * len(config.kinds))


@pytest.mark.slow
@pytest.mark.rotating(2)
@pytest.mark.parametrize(
    "seed", [pytest.param(n, marks=[pytest.mark.long] * (n >= QUICK_SEEDS)) for n in range(SEEDS)]
)
def test_guarantees_hold(seed: int, record_property: Callable[[str, object], None]) -> None:
    result = run_seed(seed)
    record_property("simulated faults", dict.fromkeys(KINDS, 0) | result.faults)
    record_property("simulated operations", dict(result.outcomes))
    assert not result.violation
    assert result.operations >= OPERATIONS_MIN
    assert result.overlapping_max >= FAULTS_AT_ONCE_MIN


@pytest.mark.slow
@pytest.mark.rotating
@pytest.mark.parametrize("kind", sorted(DRAWN_KINDS - {*DiskFaults.SILENT}))
def test_a_drawn_fault_occurs(kind: str) -> None:
    """The silent disk faults have rare preconditions; see test_disks.py."""
    seeds = [seed for seed in range(SEEDS) if kind in draw_config(seed).kinds]
    for seed in seeds[:SEARCH_SEEDS]:
        result = run_seed(seed, partial(draw_favouring, kind))
        assert not result.violation
        if result.faults.get(kind):
            return
    pytest.fail(f"{kind!r} never occurs")


def test_every_kind_of_fault_is_drawn_often() -> None:
    kinds = Counter(kind for seed in range(SEEDS) for kind in draw_config(seed).kinds)
    assert set(kinds) == DRAWN_KINDS
    assert min(kinds.values()) >= SEEDS // 5
