"""The guarantees hold in 150 simulated clusters; `.ci/run` runs the first 10."""

from collections import Counter
from collections.abc import Callable
from functools import partial

import pytest

from dynamo.testing.faults.disk import DiskFaults
from dynamo.testing.faults.scheduler import KINDS
from dynamo.testing.runner.runs import RunSummary, run_seed, run_seeds
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.runner.swarm import draw_config

SEEDS, QUICK_SEEDS, CHUNK = 150, 10, 10
CHUNKS = [
    pytest.param(first, marks=[pytest.mark.long] if first >= QUICK_SEEDS else [])
    for first in range(0, SEEDS, CHUNK)
]
OPERATIONS_MIN = 2000
FAULTS_AT_ONCE_MIN = 3


def draw_favouring(kind: str, seed: int) -> ScenarioConfig:
    """Return the seed's configuration with one kind of fault for half of all episodes."""
    config = draw_config(seed)
    return config._replace(kinds=config.kinds + (kind,) * len(config.kinds))


@pytest.mark.slow
@pytest.mark.parametrize("first", CHUNKS)
def test_guarantees_hold(first: int, record_property: Callable[[str, object], None]) -> None:
    summary = RunSummary()
    for result in run_seeds(range(first, first + CHUNK), jobs=1):
        summary.add(result)
        assert result.operations >= OPERATIONS_MIN or result.violation
    record_property("simulated faults", dict(summary.faults))
    record_property("simulated operations", dict(summary.outcomes))
    assert not summary.failed, "\n".join(summary.lines())
    assert summary.overlapping_min >= FAULTS_AT_ONCE_MIN
    drawn = {kind: seed for seed in range(first, first + CHUNK) for kind in draw_config(seed).kinds}
    # The silent disk faults have rare preconditions; see test_disks.py.
    missed = [kind for kind in drawn if not summary.faults[kind] and kind not in DiskFaults.SILENT]
    assert len(missed) <= 1
    for kind in missed:  # a run has few episodes of each kind, so chance can leave one out
        result = run_seed(drawn[kind], partial(draw_favouring, kind))
        assert not result.violation
        assert result.faults.get(kind), f"{kind!r} never occurs"


def test_every_kind_of_fault_is_drawn_often() -> None:
    kinds = Counter(kind for seed in range(SEEDS) for kind in draw_config(seed).kinds)
    assert set(kinds) == {*KINDS, *DiskFaults.SILENT, "tables in change"}
    assert min(kinds.values()) >= SEEDS // 5
