"""`dynamo-bench ranges`, `table-changes` and `growth` run to their end and report every case."""

import json
from typing import Any

import pytest
from typer.testing import CliRunner

from dynamo_bench.cli.commands import app
from dynamo_bench.performance.suites.growth.callers import CALLS

pytestmark = [pytest.mark.slow, pytest.mark.integration]


def run(*arguments: str) -> Any:
    result = CliRunner().invoke(app, [*arguments, "--json"], catch_exceptions=False)
    return json.loads(result.stdout)


@pytest.mark.long
def test_simulated_cost_of_an_operation_does_not_grow() -> None:
    small, large = run("growth", "--nodes", "", "--simulated", "3,8", "--seconds", "0.1")[
        "clusters"
    ]
    assert small["costs"]["put"]["bytes"] > 2 * 1024
    for name in ("put", "strong put"):
        assert large["costs"][name]["bytes"] < 1.1 * small["costs"][name]["bytes"]


@pytest.mark.parametrize("sizes", ["2", "x", "3,1000", "-4"])
def test_invalid_cluster_sizes_are_usage_errors(sizes: str) -> None:
    assert CliRunner().invoke(app, ["growth", "--nodes", sizes]).exit_code == 2


def test_longest_steps_are_reported_for_each_event() -> None:
    (situation,) = run("growth", "--steps", "small")["situations"]
    steps = situation["longest_steps"]
    assert {"join", "deletes and tombstone GC", "remove dead node"} <= steps.keys()
    assert all(step["node"] and step["kind"] for step in steps.values())
    assert CliRunner().invoke(app, ["growth", "--steps", "tables+x"]).exit_code == 2


@pytest.mark.long
def test_real_clusters() -> None:
    (cluster,) = run("growth", "--nodes", "4", "--simulated", "", "--seconds", "0.5")["clusters"]
    assert cluster["costs"]["put"]["bytes"] > 1024
    assert list(cluster["busiest_node_cpu_us"]) == list(CALLS)
    assert len(run("ranges", "--rounds", "1")["cases"]) == 12
    assert run("table-changes", "--rounds", "1", "--seconds", "0.5")["changes"] >= 2
