"""The JSON format of benchmark results."""

import json
from pathlib import Path

import pytest
from samples.bench_samples import RESULT

from dynamo_bench.harness.result import (
    load_results,
)


def test_result_round_trip(tmp_path: Path) -> None:
    RESULT.save(tmp_path / "new" / "one.json")
    assert load_results(tmp_path / "new") == [RESULT]


def test_totals_are_at_the_top_level() -> None:
    document = json.loads(json.dumps(RESULT.as_json()))
    assert (document["workload"], document["n"], document["r"], document["w"]) == (
        "ycsb-a",
        3,
        1,
        2,
    )
    assert (document["operations"], document["ops_per_s"]) == (98, 49)
    assert document["p50_ms"] == pytest.approx(1, rel=0.001)
    assert document["p99_ms"] == pytest.approx(100, rel=0.001)
    assert document["failed_share"] == 0.02
    assert document["steady"]


def test_reads_and_writes_have_separate_statistics() -> None:
    assert RESULT.reading.p999_ms == pytest.approx(1, rel=0.001)
    assert RESULT.writing.p50_ms == pytest.approx(100, rel=0.001)
    assert RESULT.writing.failed_share == 0.2


def test_bad_result_file_is_identified(tmp_path: Path) -> None:
    (tmp_path / "old.json").write_text('{"format": 0}')
    with pytest.raises(ValueError, match=r"old\.json is not a benchmark result: format 0, not 1"):
        load_results(tmp_path)
