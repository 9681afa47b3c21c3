"""What a gateway answers while nodes are down."""

from contextlib import closing
from http.client import HTTPConnection

import pytest
from ddb_clients import create_client, create_table, poll, refused, wire

from dynamo_ddb import gateway
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow


def get_health(endpoint: str) -> int:
    with closing(HTTPConnection(endpoint.removeprefix("http://"), timeout=30)) as connection:
        connection.request("GET", "/health")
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
        cluster.stop("n3")
        poll(lambda: get_health(served.endpoint) == 503)
