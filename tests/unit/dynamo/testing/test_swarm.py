"""Drawn configurations meet the guarantees' conditions and together cover every option."""

from dynamo.testing.faults.disk import NEEDS_FSYNC, DiskFaults
from dynamo.testing.faults.scheduler import KINDS
from dynamo.testing.runner.scenario import DEFAULT, ScenarioConfig
from dynamo.testing.runner.swarm import KINDS_MIN, QUORUMS, describe_config, draw_config

CONFIGS = [draw_config(seed) for seed in range(300)]


def test_draw_is_deterministic() -> None:
    assert [draw_config(seed) for seed in range(20)] == CONFIGS[:20]
    assert len({describe_config(config) for config in CONFIGS}) > len(CONFIGS) * 0.9


def test_quorums_overlap_and_tolerate_a_lost_disk() -> None:
    for config in CONFIGS:
        for table in config.tables:
            assert table.r + table.w > table.n
            assert 1 < table.w <= table.n <= config.nodes


def test_every_kind_of_fault_and_every_quorum_is_drawn() -> None:
    assert {kind for config in CONFIGS for kind in config.kinds} == {
        *KINDS,
        *DiskFaults.SILENT,
        "tables in change",
    }
    assert {(t.n, t.r, t.w) for config in CONFIGS for t in config.tables} == set(QUORUMS)
    assert all(len(set(config.kinds)) == len(config.kinds) >= KINDS_MIN for config in CONFIGS)
    assert any(set(config.kinds) == set(KINDS) for config in CONFIGS)
    assert any(len(config.kinds) <= len(KINDS) / 2 for config in CONFIGS)
    assert {bool(config.documents) for config in CONFIGS} == {True, False}


def test_interval_durability_excludes_fsync_failures() -> None:
    lazy = [config for config in CONFIGS if config.options.durability == "interval"]
    assert lazy
    assert not any(set(config.kinds).intersection(NEEDS_FSYNC) for config in lazy)


def test_base_settings_override_the_draw() -> None:
    given = draw_config(5, ScenarioConfig(operations=300, kinds=("crash",)))
    assert (given.operations, given.kinds) == (300, ("crash",))
    assert given.tables == draw_config(5).tables
    assert draw_config(5).operations == DEFAULT.operations
