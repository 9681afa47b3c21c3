"""Charts and pages: nothing lies on anything else, and one drawing serves light and dark."""

import re
from collections import Counter
from collections.abc import Sequence
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest

from dynamo_bench.baseline.history import append_run, runs_of
from dynamo_bench.harness.measure import figures_of, histogram_of
from dynamo_bench.harness.result import BadCell, Cell, Kind, Setup, Traffic
from dynamo_bench.reports.drawing import DARK, LIGHT, MARKS, Palette, png, svg
from dynamo_bench.reports.history import history
from dynamo_bench.reports.labels import Box, placed, steps_of
from dynamo_bench.reports.report import report
from dynamo_bench.reports.sweep import charts_of, front
from dynamo_bench.tuning.pbs.curve import Curve, Step
from dynamo_bench.workloads.ladder import Rung

ROOM = Box(0, 0, 400, 300)
MACHINE = {"date": "2026-01-02T03:04:05+00:00", "cores": 2, "processor": "<fast>"}


def kind(latency_s: float, failed: int = 0) -> Kind:
    histogram, errors = histogram_of([latency_s] * 90), Counter(unavailable=failed)
    return Kind(figures_of(histogram, 2.0, errors), histogram.encode().decode())


def cell(r: int, w: int, fault: str = "none") -> Cell:
    steps = [Step(0.0, 0.4, 0.38), Step(20.0, 0.0, 0.01)] if r + w < 4 else [Step(0.0, 0.0, None)]
    return Cell(
        Traffic("ycsb-a", "load", 1000, 1000, 1, None, 300.0, "client", 1.0),
        Setup(3, 3, r, w, True, "fsync", fault),
        {"read": kind(0.002 * r), "update": kind(0.004 * w, 10 if fault != "none" else 0)},
        *(1.0, 0.0, 5000.0 / (r + w), Curve(r, w, 100, steps, [0.875, 0, 0.125]), MACHINE),
        (Rung(64, 5000.0 / (r + w), 30.0, 0.0),),
    )


def there(boxes: Sequence[Box | None]) -> list[Box]:
    return [box for box in boxes if box is not None]


def test_labels_keep_off_each_other_and_off_points() -> None:
    points = [(200.0 + 7 * at, 150.0 + at % 3) for at in range(9)]
    found = there(placed(points, ["R1 W1"] * 9, ROOM))
    assert len(found) >= 5
    assert not any(one.meets(other) for one, other in combinations(found, 2))
    assert not any(box.meets(Box(x - 4, y - 4, x + 4, y + 4)) for box in found for x, y in points)
    assert all(box.is_in(ROOM) for box in found)


def test_a_label_without_room_is_left_out() -> None:
    assert placed([(5.0, 5.0)], ["a long name"], Box(0, 0, 20, 10)) == [None]


def test_a_label_keeps_off_a_line() -> None:
    line = steps_of([(0.0, 150.0), (400.0, 50.0)])
    (box,) = there(placed([(100.0, 150.0)], ["R1 W1"], ROOM, line))
    assert not any(box.meets(part) for part in line)


def test_the_front_has_what_nothing_beats() -> None:
    points = [(0.0, 9.0), (0.0, 10.0), (0.2, 12.0), (0.3, 5.0), (0.4, 5.0)]
    assert front(points) == [(0.0, 9.0), (0.3, 5.0)]


@pytest.mark.slow
def test_a_drawing_takes_its_colours_from_the_page(tmp_path: Path) -> None:
    charts = charts_of([cell(1, 1), cell(2, 2), cell(1, 1, "node-down")])
    assert list(charts) == ["throughput n3", "load n3", "trade n3", "staleness n3", "faults"]
    drawn = svg("one", charts["faults"])
    assert "var(--ink)" in drawn
    assert "var(--bad)" in drawn
    assert not any(mark in drawn for mark in MARKS)
    assert "94.7 %" in drawn, "10 of 190 failed"
    png(tmp_path / "one.png", charts["faults"])
    assert (tmp_path / "one.png").read_bytes().startswith(b"\x89PNG")


@pytest.mark.slow
def test_a_report_says_what_to_take_and_needs_no_other_file() -> None:
    written = report([cell(r, w) for r in (1, 2) for w in (1, 2)])
    assert "<strong>N=3 R=2 W=2</strong> if every read must show the last write" in written
    assert "<strong>N=3 R=1 W=1</strong> if nothing counts but speed" in written
    assert "&lt;fast&gt;" in written
    assert written.count("<figure>") == 4
    assert "12.50%" in written, "so many reads were two versions behind"
    assert not re.search(r'(src|href)="(?!#)', written)
    ids = re.findall(r' id="([^"]+)"', written)
    assert len(ids) == len(set(ids))


def test_light_and_dark_can_be_read() -> None:
    def brightness(colour: str) -> float:
        channels = [int(colour[at : at + 2], 16) / 255 for at in (1, 3, 5)]
        linear = [c / 12.92 if c <= 0.04045 else ((c + 0.055) / 1.055) ** 2.4 for c in channels]
        return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2]

    def contrast(palette: Palette, colour: str) -> float:
        one, other = sorted((brightness(colour), brightness(palette.surface)))
        return (other + 0.05) / (one + 0.05)

    for palette in (LIGHT, DARK):
        assert min(contrast(palette, palette.ink), contrast(palette, palette.muted)) >= 4.5
        assert min(contrast(palette, palette.series(number)) for number in range(1, 6)) >= 3


def run(ratio: float) -> dict[str, Any]:
    row = {"name": "puts", "ratio": ratio, "at_least": 0.5, "aim": 1.0}
    return {"machine": MACHINE, "rows": [row], "cells": ["many"]}


@pytest.mark.slow
def test_runs_are_appended_and_drawn(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    for ratio in (0.5, 0.75):
        append_run(file, run(ratio))
    runs = runs_of(file)
    assert [list(each) for each in runs] == [["machine", "rows"]] * 2
    written = history(runs)
    assert written.index("0.75</td>") < written.index("0.50</td>"), "the last one first"


def test_a_line_that_is_no_run_is_named(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    append_run(file, run(0.5))
    with file.open("a") as lines:
        lines.write('{"machine": {}}\n')
    with pytest.raises(BadCell, match=r"history\.jsonl:2 is no run"):
        runs_of(file)
