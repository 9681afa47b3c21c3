"""Membership command errors and metrics parsing."""

import os
import sys

import pytest

from dynamo_bench.chaos.operator import CommandFailed, Operator
from dynamo_bench.harness.http import parse_values


@pytest.mark.slow
async def test_failed_command_reports_its_output(
    monkeypatch: pytest.MonkeyPatch, closed_address: str
) -> None:
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(path for path in sys.path if path))
    with pytest.raises(
        CommandFailed, match=f"dynamo member plan leave n1: exit status 1, .*{closed_address}"
    ):
        await Operator(lambda: [closed_address]).member("plan", "leave", "n1")


def test_parses_store_metrics_with_labels() -> None:
    page = (
        "# TYPE dynamo_hints gauge\ndynamo_hints 12.0\ndynamo_hints_bytes 99.0\n"
        'dynamo_link_bytes_total{direction="in",peer="n1"} 1.5e+06\npython_info 1.0\n'
    )
    assert parse_values(page) == {
        "dynamo_hints": 12,
        "dynamo_hints_bytes": 99,
        'dynamo_link_bytes_total{direction="in",peer="n1"}': 1_500_000,
    }
