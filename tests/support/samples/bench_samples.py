"""A sample result and a CLI runner for the benchmark tests."""

from collections import Counter

import pytest

from dynamo_bench import cli
from dynamo_bench.harness.ladder import LoadStep
from dynamo_bench.harness.measure import build_histogram, summarize_histogram
from dynamo_bench.harness.result import (
    BenchResult,
    ClusterSetup,
    LoadSettings,
    OperationStats,
)
from dynamo_bench.harness.staleness_curve import CurvePoint, StalenessCurve


def _stats(latencies_s: list[float], **errors: int) -> OperationStats:
    histogram = build_histogram(latencies_s)
    return OperationStats(
        summarize_histogram(histogram, 2.0, Counter(errors)), histogram.encode().decode()
    )


RESULT = BenchResult(
    LoadSettings("ycsb-a", "cart", 1000, 1000, 2, None, 500.0, "client", 2.0),
    ClusterSetup(3, 3, 1, 2, False, "fsync", "node-down", "wan"),
    {"read": _stats([0.001] * 90), "update": _stats([0.1] * 8, unavailable=2)},
    drift=1.1,
    sibling_share=0.01,
    capacity_per_s=5000.0,
    curve=StalenessCurve(
        1, 2, 50, [CurvePoint(5.0, 0.5, 0.4), CurvePoint(9.0, 0.1, None)], [0.7, 0.3]
    ),
    machine={"commit": "abc"},
    ladder=(LoadStep(64, 4000.0, 20.0, 0.0), LoadStep(256, 5000.0, 70.0, 0.0)),
)


def run_bench(*arguments: str) -> int:
    """Run `dynamo-bench` in this process and return its exit status."""
    with pytest.raises(SystemExit) as exited:
        cli.main(arguments)
    return int(exited.value.code or 0)
