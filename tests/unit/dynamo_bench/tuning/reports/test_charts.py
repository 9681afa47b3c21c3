"""Label placement, charts and HTML reports."""

import re
from collections import Counter
from collections.abc import Sequence
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest

from dynamo_bench.harness.ladder import LoadStep
from dynamo_bench.harness.measure import build_histogram, summarize_histogram
from dynamo_bench.harness.result import (
    BadResultFile,
    BenchResult,
    ClusterSetup,
    LoadSettings,
    OperationStats,
)
from dynamo_bench.harness.staleness_curve import CurvePoint, StalenessCurve
from dynamo_bench.performance.baseline.history import append_run, read_runs
from dynamo_bench.tuning.reports.drawing import (
    DARK,
    LIGHT,
    PLACEHOLDERS,
    Palette,
    render_svg,
    save_png,
)
from dynamo_bench.tuning.reports.history import render_history
from dynamo_bench.tuning.reports.labels import Box, place_labels, step_line_boxes
from dynamo_bench.tuning.reports.report import render_report
from dynamo_bench.tuning.reports.sweep import Mark, build_charts, pareto_front, plot_marks

BOUNDS = Box(0, 0, 400, 300)
MACHINE = {"date": "2026-01-02T03:04:05+00:00", "cores": 2, "processor": "<fast>"}


def kind(latency_s: float, failed: int = 0) -> OperationStats:
    histogram, errors = build_histogram([latency_s] * 90), Counter(unavailable=failed)
    return OperationStats(summarize_histogram(histogram, 2.0, errors), histogram.encode().decode())


def result(r: int, w: int, fault: str = "none") -> BenchResult:
    steps = (
        [CurvePoint(0.0, 0.4, 0.38), CurvePoint(20.0, 0.0, 0.01)]
        if r + w < 4
        else [CurvePoint(0.0, 0.0, None)]
    )
    return BenchResult(
        LoadSettings("ycsb-a", "load", 1000, 1000, 1, None, 300.0, "client", 1.0),
        ClusterSetup(3, 3, r, w, True, "fsync", fault),
        {"read": kind(0.002 * r), "update": kind(0.004 * w, 10 if fault != "none" else 0)},
        1.0,
        0.0,
        5000.0 / (r + w),
        StalenessCurve(r, w, 100, steps, [0.875, 0, 0.125]),
        MACHINE,
        (LoadStep(64, 5000.0 / (r + w), 30.0, 0.0),),
    )


def placed(boxes: Sequence[Box | None]) -> list[Box]:
    return [box for box in boxes if box is not None]


def test_labels_avoid_points_and_each_other() -> None:
    points = [(200.0 + 7 * at, 150.0 + at % 3) for at in range(9)]
    boxes = placed(place_labels(points, ["R1 W1"] * 9, BOUNDS))
    assert len(boxes) >= 5
    assert not any(one.overlaps(other) for one, other in combinations(boxes, 2))
    assert not any(
        box.overlaps(Box(x - 4, y - 4, x + 4, y + 4)) for box in boxes for x, y in points
    )
    assert all(box.is_in(BOUNDS) for box in boxes)


def test_label_without_room_is_omitted() -> None:
    assert place_labels([(5.0, 5.0)], ["a long name"], Box(0, 0, 20, 10)) == [None]


def test_label_avoids_the_step_line() -> None:
    line = step_line_boxes([(0.0, 150.0), (400.0, 50.0)])
    (box,) = placed(place_labels([(100.0, 150.0)], ["R1 W1"], BOUNDS, line))
    assert not any(box.overlaps(part) for part in line)


def test_pareto_front_drops_dominated_points() -> None:
    points = [(0.0, 9.0), (0.0, 10.0), (0.2, 12.0), (0.3, 5.0), (0.4, 5.0)]
    assert pareto_front(points) == [(0.0, 9.0), (0.3, 5.0)]


@pytest.mark.slow
def test_svg_uses_css_variables(tmp_path: Path) -> None:
    charts = build_charts([result(1, 1), result(2, 2), result(1, 1, "node-down")])
    assert list(charts) == ["throughput n3", "load n3", "trade n3", "staleness n3", "faults"]
    svg = render_svg("one", charts["faults"])
    assert "var(--ink)" in svg
    assert "var(--bad)" in svg
    assert not any(mark in svg for mark in PLACEHOLDERS)
    assert "94.7 %" in svg, "10 of 190 failed"
    save_png(tmp_path / "one.png", charts["faults"])
    assert (tmp_path / "one.png").read_bytes().startswith(b"\x89PNG")


@pytest.mark.slow
def test_report_is_self_contained_and_has_recommendations() -> None:
    html = render_report([result(r, w) for r in (1, 2) for w in (1, 2)])
    assert "<strong>N=3 R=2 W=2</strong> if every read must show the last write" in html
    assert "<strong>N=3 R=1 W=1</strong> if only latency matters" in html
    assert "&lt;fast&gt;" in html
    assert html.count("<figure>") == 4
    assert "12.50%" in html, "the share of reads two versions behind"
    assert not re.search(r'(src|href)="(?!#)', html)
    ids = re.findall(r' id="([^"]+)"', html)
    assert len(ids) == len(set(ids))


def test_palettes_have_sufficient_contrast() -> None:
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
def test_history_is_appended_and_rendered(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    for ratio in (0.5, 0.75):
        append_run(file, run(ratio))
    runs = read_runs(file)
    assert [list(each) for each in runs] == [["machine", "rows"]] * 2
    html = render_history(runs)
    assert html.index("0.75</td>") < html.index("0.50</td>"), "the last one first"


def test_bad_history_line_is_identified(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    append_run(file, run(0.5))
    with file.open("a") as lines:
        lines.write('{"machine": {}}\n')
    with pytest.raises(BadResultFile, match=r"history\.jsonl:2 is not a `compare` result"):
        read_runs(file)


@pytest.mark.slow
@pytest.mark.parametrize("latencies_ms", [(51.7, 46.6, 49.6, 53.0), (50.0, 51.0, 49.0, 48.0, 52.0)])
def test_close_points_have_unambiguous_labels(latencies_ms: tuple[float, ...]) -> None:
    points = [(0.0, p99_ms) for p99_ms in latencies_ms]
    marks = [Mark(f"#{rank} R1 W2", 1, True, is_key=False) for rank in range(len(points))]
    labels = plot_marks(points, marks, "p99", LIGHT).axes[0].texts
    assert len(labels) == len(marks)
    for label in labels:
        is_level = abs(label.xyann[1]) < 1
        is_outermost = label.xy[1] == (max if label.xyann[1] > 0 else min)(latencies_ms)
        assert is_level or is_outermost or label.arrow_patch
