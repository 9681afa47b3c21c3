"""The document of a measurement says all that was measured, and can be read back."""

import json
from collections import Counter
from pathlib import Path

import pytest

from dynamo_bench.harness.measure import figures_of, histogram_of
from dynamo_bench.harness.result import Cell, Kind, Setup, Traffic, load_cells
from dynamo_bench.tuning.pbs.curve import Curve, Step
from dynamo_bench.workloads.ladder import Rung


def kind(latencies_s: list[float], **errors: int) -> Kind:
    histogram = histogram_of(latencies_s)
    return Kind(figures_of(histogram, 2.0, Counter(errors)), histogram.encode().decode())


CELL = Cell(
    Traffic("ycsb-a", "cart", 1000, 1000, 2, None, 500.0, "client", 2.0),
    Setup(3, 3, 1, 2, False, "fsync", "node-down", "wan"),
    {"read": kind([0.001] * 90), "update": kind([0.1] * 8, unavailable=2)},
    drift=1.1,
    sibling_share=0.01,
    capacity_per_s=5000.0,
    curve=Curve(1, 2, 50, [Step(5.0, 0.5, 0.4), Step(9.0, 0.1, None)], [0.7, 0.3]),
    machine={"commit": "abc"},
    ladder=(Rung(64, 4000.0, 20.0, 0.0), Rung(256, 5000.0, 70.0, 0.0)),
)


def test_it_is_read_back_as_it_was(tmp_path: Path) -> None:
    CELL.save(tmp_path / "new" / "one.json")
    assert load_cells(tmp_path / "new") == [CELL]


def test_the_document_begins_with_the_figures_of_all_operations() -> None:
    told = json.loads(json.dumps(CELL.as_json()))
    assert (told["workload"], told["n"], told["r"], told["w"]) == ("ycsb-a", 3, 1, 2)
    assert (told["operations"], told["ops_per_s"]) == (98, 49)
    assert told["p50_ms"] == pytest.approx(1, rel=0.001)
    assert told["p99_ms"] == pytest.approx(100, rel=0.001)
    assert told["failed_share"] == 0.02
    assert told["steady"]


def test_reads_and_writes_by_themselves() -> None:
    assert CELL.reading.p999_ms == pytest.approx(1, rel=0.001)
    assert CELL.writing.p50_ms == pytest.approx(100, rel=0.001)
    assert CELL.writing.failed_share == 0.2


def test_a_file_that_is_no_measurement_is_named(tmp_path: Path) -> None:
    (tmp_path / "old.json").write_text('{"format": 0}')
    with pytest.raises(ValueError, match=r"old\.json is no measurement: format 0, not 1"):
        load_cells(tmp_path)
