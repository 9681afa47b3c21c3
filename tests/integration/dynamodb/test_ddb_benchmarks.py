"""`dynamo-bench dynamodb` and `dynamodb-retail` at their smallest."""

import json

import pytest

from dynamo_bench.cli import main
from dynamo_bench.performance.suites.dynamodb import mix

pytestmark = [pytest.mark.slow, pytest.mark.integration, pytest.mark.long]


def run(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    with pytest.raises(SystemExit) as caught:
        main(arguments)
    output = capsys.readouterr()
    assert caught.value.code == 0, output.err
    return output.out


def test_retail_totals_match_through_the_index(capsys: pytest.CaptureFixture[str]) -> None:
    output = run(capsys, "dynamodb-retail", "--lines", "1000")
    assert "Query 1,000 lines, quantity 12,785, revenue 24,506.25" in output


@pytest.mark.external
def test_both_servers_are_measured(capsys: pytest.CaptureFixture[str]) -> None:
    options = "--rounds", "1", "--seconds", "0.1", "--items", "512", "--json"
    result = json.loads(run(capsys, "dynamodb", *options))
    assert result["medians"]["GetItem"].keys() == {"dynamo-kv", "dynalite"}
    assert result["ratios"].keys() == {"GetItem", "PutItem", "PutItem, new keys", *mix.TARGETS}
    assert result["transaction_cost"].keys() == {"throughput", "CPU time"}


@pytest.mark.external
def test_the_start_and_a_tables_life_are_measured(capsys: pytest.CaptureFixture[str]) -> None:
    result = json.loads(run(capsys, "dynamodb", "--local", "--rounds", "1", "--json"))
    assert result["ratios"].keys() == {"start", "create, put, scan, delete"}
    assert all(ratio > 0 for ratio in result["ratios"].values())
