"""Drawn configurations meet the guarantees' conditions and together cover every option."""

from dynamo.testing.faults.disk import NEEDS_FSYNC, DiskFaults
from dynamo.testing.faults.scheduler import KINDS
from dynamo.testing.runner.scenario import DEFAULT, ScenarioConfig
from dynamo.testing.runner.swarm import KINDS_MIN, QUORUMS, described, drawn

SHAPES = [drawn(seed) for seed in range(300)]


def test_draw_is_deterministic() -> None:
    assert [drawn(seed) for seed in range(20)] == SHAPES[:20]
    assert len({described(shape) for shape in SHAPES}) > len(SHAPES) * 0.9


def test_quorums_overlap_and_tolerate_a_lost_disk() -> None:
    for shape in SHAPES:
        for table in shape.tables:
            assert table.r + table.w > table.n
            assert 1 < table.w <= table.n <= shape.nodes


def test_every_kind_of_fault_and_every_quorum_is_drawn() -> None:
    assert {kind for shape in SHAPES for kind in shape.kinds} == {*KINDS, *DiskFaults.SILENT}
    assert {(t.n, t.r, t.w) for shape in SHAPES for t in shape.tables} == set(QUORUMS)
    assert all(len(set(shape.kinds)) == len(shape.kinds) >= KINDS_MIN for shape in SHAPES)
    assert any(set(shape.kinds) == set(KINDS) for shape in SHAPES)
    assert any(len(shape.kinds) <= len(KINDS) / 2 for shape in SHAPES)
    assert {bool(shape.documents) for shape in SHAPES} == {True, False}


def test_interval_durability_excludes_fsync_failures() -> None:
    lazy = [shape for shape in SHAPES if shape.options.durability == "interval"]
    assert lazy
    assert not any(set(shape.kinds).intersection(NEEDS_FSYNC) for shape in lazy)


def test_base_settings_override_the_draw() -> None:
    given = drawn(5, ScenarioConfig(operations=300, kinds=("crash",)))
    assert (given.operations, given.kinds) == (300, ("crash",))
    assert given.tables == drawn(5).tables
    assert drawn(5).operations == DEFAULT.operations
