"""`dynamo batch-put`, `batch-get` and `batch-delete`."""

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from fakes.cluster_thread import ClusterThread, cluster_thread
from typer.testing import CliRunner

from dynamo_client.cli import app

Dynamo = Callable[..., Any]


@pytest.fixture(scope="module")
def cluster() -> Iterator[ClusterThread]:
    with cluster_thread() as cluster:
        yield cluster


@pytest.fixture
def dynamo(cluster: ClusterThread) -> Dynamo:
    return lambda *words, **more: CliRunner().invoke(
        app, ["--seeds", cluster.seeds, *words], **more
    )


def lines(*items: dict[str, Any]) -> str:
    return "".join(json.dumps(item) + "\n" for item in items)


@pytest.mark.slow
def test_lines_are_written_and_read(dynamo: Dynamo) -> None:
    written = lines({"key": "a", "value": [1]}, {"key": "b", "value": "two"})
    for _ in range(2):  # the second time in place of the first
        result = dynamo("batch-put", "cart", input=written)
        assert (result.exit_code, result.stdout) == (0, "2 applied\n")
    result = dynamo("batch-get", "cart", "a", "b")
    assert (result.exit_code, result.stdout) == (0, "a: [1]\nb: two\n")


@pytest.mark.slow
@pytest.mark.parametrize("table", ["cart", "ledger"])
def test_keys_and_lines_are_deleted(dynamo: Dynamo, table: str) -> None:
    items = [{"key": "gone", "sort_key": sort_key} for sort_key in ("", "a", "kept")]
    dynamo("batch-put", table, input=lines(*(item | {"value": 1} for item in items)))
    assert dynamo("batch-delete", table, "gone", "none").stdout == "2 applied\n"
    assert dynamo("batch-delete", table, input=lines(items[1])).stdout == "1 applied\n"
    refused = dynamo("batch-delete", table, input=lines(items[2], {"key": "k", "if_version": 1}))
    assert (refused.exit_code, "line 2" in refused.stderr) == (2, True)
    (left,) = dynamo("query", table, "gone").stdout.splitlines()
    assert "kept" in left


def test_input_may_repeat_a_key(dynamo: Dynamo) -> None:
    written = lines({"key": "twice", "value": 1}, {"key": "twice", "value": 2})
    assert dynamo("batch-put", "cart", input=written).stdout == "2 applied\n"
    assert dynamo("batch-get", "cart", "twice").stdout == "twice: 2\n"


@pytest.mark.slow
def test_contexts_round_trip(dynamo: Dynamo) -> None:
    dynamo("batch-put", "cart", input=lines({"key": "round", "value": 1}))
    report = json.loads(dynamo("--json", "batch-get", "cart", "round").stdout)
    (item,) = report["results"]
    again = {"key": item["key"], "value": item["values"][0] + 1, "context": item["context"]}
    result = dynamo("--json", "batch-put", "cart", input=lines(again))
    assert json.loads(result.stdout)["results"][0]["outcome"] == "applied"
    assert dynamo("batch-get", "cart", "round").stdout == "round: 2\n"


@pytest.mark.slow
def test_missing_keys_are_reported(dynamo: Dynamo) -> None:
    dynamo("batch-put", "cart", input=lines({"key": "here", "value": 1}))
    result = dynamo("batch-get", "cart", "here", "nowhere")
    assert (result.exit_code, result.stdout) == (3, "here: 1\n")
    assert "'nowhere' is not in cart" in result.stderr


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("nonsense\n", "line 2: expected a JSON object"),
        ('{"key": "x"}\n', "line 2: expected key and value"),
        ('{"key": [1], "value": 1}\n', "line 2: `key` must be text"),
        ('{"key": "x", "value": 1, "context": 5}\n', "line 2: context must be a string"),
    ],
)
def test_invalid_line_writes_nothing(dynamo: Dynamo, text: str, message: str) -> None:
    result = dynamo("batch-put", "cart", input=lines({"key": "before", "value": 1}) + text)
    assert result.exit_code == 2
    assert message in result.stderr
    assert dynamo("batch-get", "cart", "before").exit_code == 3


@pytest.mark.parametrize("text", ['[{"key": 17, "value": "Zoë"}]', "Value;Key\nZoë;17\n"])
def test_batch_put_reads_arrays_and_csv(dynamo: Dynamo, text: str) -> None:
    data = text.encode("utf-16")
    assert "--encoding" in dynamo("batch-put", "cart", input=data).stderr
    assert dynamo("batch-put", "cart", "--encoding", "utf-16", input=data).stdout == "1 applied\n"
    assert dynamo("get", "cart", "17").stdout == "Zoë\n"
