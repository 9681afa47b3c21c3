"""Which cells a sweep has, how long it takes, what is wrong in each; and one on real processes."""

from pathlib import Path
from typing import cast

import pytest
from rich.console import Console
from test_bench_cell import CELL
from test_bench_cli import status

from dynamo_bench.chaos.network.conditions import CLIENTS, Weather
from dynamo_bench.chaos.network.shaped import Shaped
from dynamo_bench.chaos.nodes import Nodes
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.result import Cell, Fault, load_cells
from dynamo_bench.tuning.pbs.line import HELLO
from dynamo_bench.tuning.sweep import measuring
from dynamo_bench.tuning.sweep.command import QUICK_S, measure_all
from dynamo_bench.tuning.sweep.grid import Point, cell_s, grid
from dynamo_bench.tuning.sweep.measuring import Wanted
from dynamo_bench.tuning.sweep.network_faults import (
    DELAYS,
    FAULTS,
    BadDelays,
    hurt_by,
    matrix_called,
    shapings,
    strike,
)
from dynamo_bench.tuning.sweep.report import cell_tables
from dynamo_bench.workloads.driver import Plan

NAMES = [f"n{number}" for number in range(1, 7)]


def test_the_usual_grid_ends_within_half_an_hour_and_the_quick_one_in_two_minutes() -> None:
    usual = grid(["ycsb-a"], [3], FAULTS, list(DELAYS))
    assert len({point.name for point in usual}) == len(usual) == 90
    assert len(usual) * cell_s(6) <= 28 * 60
    quick = grid(["ycsb-a"], [3], FAULTS[:1], ["none"])
    assert quick == usual[:9], "what matters most comes first"
    assert len(quick) * cell_s(QUICK_S) <= 120


class Daemons:
    """Six nodes in three zones, none of which is real."""

    def __init__(self) -> None:
        self.names, self.killed = NAMES, list[str]()
        self.by_name = {name: Daemon(name, self.killed) for name in NAMES}


class Daemon:
    def __init__(self, name: str, killed: list[str]) -> None:
        self._name, self._killed = name, killed

    async def kill(self) -> None:
        self._killed.append(self._name)


async def shaped(fault: Fault) -> tuple[Weather, list[str]]:
    daemons, weather = Daemons(), Weather(NAMES)
    await strike(Shaped(cast(Nodes, daemons), weather, {}), fault)
    return weather, daemons.killed


def test_zones_are_as_far_apart_as_the_matrix_says_and_clients_beside_the_first() -> None:
    of = shapings(NAMES, "slow-node", matrix_called("wan"))
    assert of["n1"].delays_ms == {"n2": 35, "n3": 40, "n4": 0, "n5": 35, "n6": 120, HELLO.name: 0}
    assert of["n2"].delays_ms["n6"] == of["n6"].delays_ms["n2"] == 70 + 80
    assert [each.clients_ms for each in of.values()] == [0, 70, 80, 0, 70, 240]
    assert not any(each.lost_share for each in of.values())


async def test_a_zone_is_cut_from_the_others_and_from_clients() -> None:
    weather, killed = await shaped("zone-cut")
    assert not killed
    assert weather.way("n3", "n1").held
    assert weather.way(CLIENTS, "n6").held
    assert not weather.way("n3", "n6").held
    assert not weather.way("n1", "n2").held
    assert hurt_by("zone-cut", NAMES) == ["n3", "n6"]


async def test_one_node_is_dead_or_some_pieces_are_lost() -> None:
    weather, killed = await shaped("node-down")
    assert (killed, weather.is_clear) == (["n6"], True)
    assert all(each.lost_share for each in shapings(NAMES, "lossy", DELAYS["none"]).values())


def test_all_figures_of_a_cell_are_shown_within_80_columns() -> None:
    console = Console(width=80)
    with console.capture() as shown:
        console.print(*cell_tables([CELL]))
    words = " ".join(shown.get().split())
    assert "3 1 2 1.0 1.0 1.0 100.0 100.0 100.0 5,000 2.00%" in words
    assert "3 1 2 1.00% 50.0% 9 30.00% 0.00% 0.00%" in words, "30 % were one version behind"


def test_a_cell_that_fails_is_left_for_next_time_and_the_others_are_not_measured_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[Point] = []

    async def measured(point: Point, wanted: Wanted) -> Cell:
        asked.append(point)
        if len(asked) == 1:
            raise CannotMeasure("n1 does not serve")
        return CELL._replace(traffic=CELL.traffic._replace(duration_s=wanted.load.seconds))

    monkeypatch.setattr(measuring, "measured", measured)
    points = grid(["ycsb-a"], [1], FAULTS[:2], ["none"])
    load = Plan("ycsb-a", processes=2, rate=500, seconds=1)  # its last answer came after 2 s
    wanted = Wanted(3, load, sloppy=False, durability="fsync", directory=None)
    assert [measure_all(points, wanted, tmp_path, minutes=1) for _ in range(2)] == [1, 0]
    assert asked == [*points, points[0]]


def test_too_few_nodes_are_refused_before_any_is_started(tmp_path: Path) -> None:
    assert status("sweep", str(tmp_path), "--nodes", "2") == 2


def test_delays_may_be_those_of_a_file(tmp_path: Path) -> None:
    file = tmp_path / "far.yml"
    file.write_text("[[0, 1, 2], [3, 0, 4], [5, 6, 0]]")
    assert matrix_called(str(file))[2][1] == 6
    file.write_text("[[0, 1], [1, 0]]")
    for name in (str(file), "no such file"):
        with pytest.raises(BadDelays, match="3 rows of 3 ms"):
            matrix_called(name)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.integration
def test_a_cell_of_real_processes_is_measured_once(tmp_path: Path) -> None:
    load = Plan("ycsb-a", keys=64, rate=100, seconds=0.5)
    wanted = Wanted(2, load, sloppy=True, durability="fsync", directory=tmp_path)
    point = Point("ycsb-a", 2, 1, 1, "none", "wan")
    (to := tmp_path / "cells").mkdir()
    assert measure_all([point], wanted, to, minutes=0) == 1, "no time, no cell"
    assert measure_all([point], wanted, to, minutes=1) == 0
    (cell,) = load_cells(to)
    assert (cell.failed_share, cell.setup.n, cell.setup.r, cell.setup.w) == (0, 2, 1, 1)
    assert set(cell.kinds) == {"read", "update"}
    assert cell.capacity_per_s
    assert cell.curve
    assert cell.curve.reads > 50
    assert cell.curve.steps[0].observed > 0.2, "the other owner is 35 ms away"
    assert cell.curve.steps[-1].observed == 0
    assert [table.row_count for table in cell_tables([cell])] == [1, 1]
    assert measure_all([point], wanted, to, minutes=0) == 0, "it is there"
    with pytest.raises(CannotMeasure, match="with other options"):
        measure_all([point], wanted._replace(nodes=3), to, minutes=0)
