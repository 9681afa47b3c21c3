"""The sweep's grid, faults, output and resumption."""

from pathlib import Path
from typing import cast

import pytest
from rich.console import Console
from samples.bench_samples import RESULT, run_bench

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.network.conditions import CLIENTS, NetworkConditions
from dynamo_bench.harness.network.shaped import ShapedCluster
from dynamo_bench.harness.nodes import NodeGroup
from dynamo_bench.harness.result import BenchResult, Fault, load_results
from dynamo_bench.tuning.pbs.connection import HELLO
from dynamo_bench.tuning.sweep import measuring
from dynamo_bench.tuning.sweep.command import QUICK_S, measure_all
from dynamo_bench.tuning.sweep.grid import SweepPoint, build_grid, estimate_point_s
from dynamo_bench.tuning.sweep.measuring import SweepOptions
from dynamo_bench.tuning.sweep.network_faults import (
    DELAYS,
    FAULTS,
    BadDelays,
    build_shapings,
    inject_fault,
    load_matrix,
    unreachable_nodes,
)
from dynamo_bench.tuning.sweep.report import result_tables
from dynamo_bench.tuning.workloads.driver import LoadPlan

NAMES = [f"n{number}" for number in range(1, 7)]


def test_grids_fit_their_time_budgets() -> None:
    default = build_grid(["ycsb-a"], [3], FAULTS, list(DELAYS))
    assert len({point.name for point in default}) == len(default) == 90
    assert len(default) * estimate_point_s(6) <= 28 * 60
    quick = build_grid(["ycsb-a"], [3], FAULTS[:1], ["none"])
    assert quick == default[:9], "what matters most comes first"
    assert len(quick) * estimate_point_s(QUICK_S) <= 120


class Daemons:
    """Six fake nodes in three zones."""

    def __init__(self) -> None:
        self.names, self.killed = NAMES, list[str]()
        self.by_name = {name: Daemon(name, self.killed) for name in NAMES}


class Daemon:
    def __init__(self, name: str, killed: list[str]) -> None:
        self._name, self._killed = name, killed

    async def kill(self) -> None:
        self._killed.append(self._name)


async def inject(fault: Fault) -> tuple[NetworkConditions, list[str]]:
    daemons, conditions = Daemons(), NetworkConditions(NAMES)
    await inject_fault(ShapedCluster(cast(NodeGroup, daemons), conditions, {}), fault)
    return conditions, daemons.killed


def test_shaping_follows_the_delay_matrix() -> None:
    shapings = build_shapings(NAMES, "slow-node", load_matrix("wan"))
    assert shapings["n1"].delays_ms == {
        "n2": 35,
        "n3": 40,
        "n4": 0,
        "n5": 35,
        "n6": 120,
        HELLO.name: 0,
    }
    assert shapings["n2"].delays_ms["n6"] == shapings["n6"].delays_ms["n2"] == 70 + 80
    assert [each.clients_ms for each in shapings.values()] == [0, 70, 80, 0, 70, 240]
    assert not any(each.lost_share for each in shapings.values())


async def test_a_zone_is_cut_from_the_others_and_from_clients() -> None:
    conditions, killed = await inject("zone-cut")
    assert not killed
    assert conditions.link("n3", "n1").held
    assert conditions.link(CLIENTS, "n6").held
    assert not conditions.link("n3", "n6").held
    assert not conditions.link("n1", "n2").held
    assert unreachable_nodes("zone-cut", NAMES) == ["n3", "n6"]


async def test_node_down_and_lossy_faults() -> None:
    conditions, killed = await inject("node-down")
    assert (killed, conditions.is_clear) == (["n6"], True)
    assert all(each.lost_share for each in build_shapings(NAMES, "lossy", DELAYS["none"]).values())


def test_tables_fit_80_columns() -> None:
    console = Console(width=80)
    with console.capture() as shown:
        console.print(*result_tables([RESULT]))
    words = " ".join(shown.get().split())
    assert "3 1 2 1.0 1.0 1.0 100.0 100.0 100.0 5,000 2.00%" in words
    assert "3 1 2 1.00% 50.0% 9 30.00% 0.00% 0.00%" in words, "30 % were one version behind"


def test_resume_measures_only_failed_points(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requested: list[SweepPoint] = []

    async def measure_point(point: SweepPoint, options: SweepOptions) -> BenchResult:
        requested.append(point)
        if len(requested) == 1:
            raise CannotMeasure("n1 does not serve")
        return RESULT._replace(traffic=RESULT.traffic._replace(duration_s=options.load.seconds))

    monkeypatch.setattr(measuring, "measure_point", measure_point)
    points = build_grid(["ycsb-a"], [1], FAULTS[:2], ["none"])
    load = LoadPlan("ycsb-a", processes=2, rate=500, seconds=1)  # differs from the elapsed 2 s
    options = SweepOptions(3, load, sloppy=False, durability="fsync", directory=None)
    assert [measure_all(points, options, tmp_path, minutes=1) for _ in range(2)] == [1, 0]
    assert requested == [*points, points[0]]


def test_too_few_nodes_are_refused_before_any_is_started(tmp_path: Path) -> None:
    assert run_bench("sweep", str(tmp_path), "--nodes", "2") == 2


def test_delay_matrix_from_a_file(tmp_path: Path) -> None:
    file = tmp_path / "far.yml"
    file.write_text("[[0, 1, 2], [3, 0, 4], [5, 6, 0]]")
    assert load_matrix(str(file))[2][1] == 6
    file.write_text("[[0, 1], [1, 0]]")
    for name in (str(file), "no such file"):
        with pytest.raises(BadDelays, match="3 rows of 3 ms"):
            load_matrix(name)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.integration
def test_real_point_is_measured_once(tmp_path: Path) -> None:
    load = LoadPlan("ycsb-a", keys=64, rate=100, seconds=0.5)
    options = SweepOptions(2, load, sloppy=True, durability="fsync", directory=tmp_path)
    point = SweepPoint("ycsb-a", 2, 1, 1, "none", "wan")
    (to := tmp_path / "cells").mkdir()
    assert measure_all([point], options, to, minutes=0) == 1, "the time budget is zero"
    assert measure_all([point], options, to, minutes=1) == 0
    (result,) = load_results(to)
    assert (result.failed_share, result.setup.n, result.setup.r, result.setup.w) == (0, 2, 1, 1)
    assert set(result.kinds) == {"read", "update"}
    assert result.capacity_per_s
    assert result.curve
    assert result.curve.reads > 50
    assert result.curve.steps[0].observed > 0.2, "the other owner is 35 ms away"
    assert result.curve.steps[-1].observed == 0
    assert [table.row_count for table in result_tables([result])] == [1, 1]
    assert measure_all([point], options, to, minutes=0) == 0, "already measured"
    with pytest.raises(CannotMeasure, match="with other options"):
        measure_all([point], options._replace(nodes=3), to, minutes=0)
