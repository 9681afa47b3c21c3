"""What a gateway answers while nodes are down."""

from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from drivers.ddb_clients import create_client, create_table, refused, wire
from timing.polling import poll

from dynamo_client import sync
from dynamo_ddb import gateway
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow


def get_health(endpoint: str, query: str = "") -> int:
    with closing(HTTPConnection(endpoint.removeprefix("http://"), timeout=30)) as connection:
        connection.request("GET", f"/health{query}")
        return connection.getresponse().status


@pytest.mark.long
def test_one_node_may_fail_and_without_a_majority_reads_get_503(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(gateway, "WATCH_INTERVAL_S", 0.05)
    with (
        ThreadedCluster() as cluster,
        ThreadedGateway(cluster.seeds) as served,
        closing(create_client(served.endpoint)) as ddb,
    ):
        table, key = create_table(ddb), wire(pk="a")
        cluster.stop("n1")
        ddb.put_item(TableName=table, Item=key)
        assert ddb.get_item(TableName=table, Key=key)["Item"] == key
        assert get_health(served.endpoint) == 200
        cluster.stop("n2")
        with refused("ServiceUnavailable"):
            ddb.batch_get_item(RequestItems={table: {"Keys": [key]}})


@pytest.mark.parametrize("has_table", [False, pytest.param(True, marks=pytest.mark.long)])
def test_health_follows_the_quorum(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, has_table: bool
) -> None:
    monkeypatch.setattr(gateway, "WATCH_INTERVAL_S", 0.05)
    with ThreadedCluster(path=tmp_path) as cluster, ExitStack() as stack:
        if has_table:
            with sync.connect(cluster.seeds) as database:
                database.transactions.create_table("users")
        served = stack.enter_context(ThreadedGateway(cluster.seeds, timeout_ms=1000))
        poll(lambda: get_health(served.endpoint) == 200)
        cluster.stop("n1")
        cluster.stop("n2")
        poll(lambda: get_health(served.endpoint) == 503)
        assert get_health(served.endpoint, "?check=live") == 200
        assert get_health(served.endpoint, "?check=alive") == 400
        cluster.start("n2")
        poll(lambda: get_health(served.endpoint) == 200)
