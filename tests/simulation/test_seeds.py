"""P1, P3, P4, P5 and P8 in 150 simulated clusters under overlapping faults.

Each seed draws its own shape (`dynamo.testing.runner.swarm`) and has at least 2,000 client operations.
`make sim SEEDS=5000` runs more, `make sim SEED=n` repeats one.
"""

from collections import Counter
from collections.abc import Callable

import pytest

from dynamo.testing.faults.disk import DiskFaults
from dynamo.testing.faults.scheduler import KINDS
from dynamo.testing.runner.runs import Summary, run_seed, run_seeds
from dynamo.testing.runner.swarm import drawn

SEEDS, CHUNK = 150, 10
OPERATIONS_MIN = 2000
FAULTS_AT_ONCE_MIN = 3


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_every_promise_holds(first: int, record_property: Callable[[str, object], None]) -> None:
    summary = Summary()
    for result in run_seeds(range(first, first + CHUNK), jobs=1):
        summary.add(result)
        assert result.operations >= OPERATIONS_MIN or result.violation
    record_property("simulated faults", dict(summary.faults))
    record_property("simulated operations", dict(summary.outcomes))
    assert not summary.failed, "\n".join(summary.lines())
    assert summary.overlapping_min >= FAULTS_AT_ONCE_MIN
    shapes = map(drawn, range(first, first + CHUNK))
    drawn_kinds = {kind for shape in shapes for kind in shape.kinds}
    drawn_kinds -= set(DiskFaults.SILENT)  # their preconditions are rare; see test_disks.py
    assert {kind for kind in KINDS if summary.faults[kind]} >= drawn_kinds, "what is drawn occurs"


def test_every_kind_of_fault_is_drawn_often() -> None:
    kinds = Counter(kind for seed in range(SEEDS) for kind in drawn(seed).kinds)
    assert set(kinds) == {*KINDS, *DiskFaults.SILENT}
    assert min(kinds.values()) >= SEEDS // 5


@pytest.mark.slow
@pytest.mark.parametrize("seed", [347, 698, 746, 3122])
def test_seeds_that_once_failed(seed: int) -> None:
    assert not run_seed(seed).violation
