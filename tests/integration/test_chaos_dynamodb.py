"""A short `chaos-dynamodb` run on real gateways and nodes."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from dynamo_bench.chaos.transactions.checks import CLAIMS
from dynamo_bench.cli.commands import app

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long]


def test_every_claim_holds(tmp_path: Path) -> None:
    options = ["--seed", "3", "--seconds", "25", "--json", "--dir", str(tmp_path)]
    result = CliRunner().invoke(app, ["chaos-dynamodb", *options], catch_exceptions=False)
    report = json.loads(result.stdout)
    assert result.exit_code == 0, report["verdicts"]
    assert {*CLAIMS} <= {each["claim"] for each in report["verdicts"] if each["holds"]}
    assert report["faults"]["ring change"] == 2
    assert {"gateway kill", "gateway long pause", "gateway partition"} <= report["faults"].keys()
    assert not [*tmp_path.iterdir()]
