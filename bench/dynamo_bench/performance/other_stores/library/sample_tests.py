"""An application's tests, which pytest runs against moto or the fixture, as BENCH_SERVER says.

Each notes its process's CPU time, which includes the server's threads, in the working directory.
"""

import os
import time
from collections.abc import Iterator
from contextlib import closing
from importlib import import_module
from typing import Any
from urllib.request import ProxyHandler, build_opener

import boto3
import pytest

from dynamo_bench.harness.network.addresses import HOST

REPEATS = range(int(os.environ.get("BENCH_TESTS", "1")))
ITEMS = [{"id": {"S": f"u{number}"}, "name": {"S": "Alice"}} for number in range(5)]
TABLE = {
    "TableName": "users",
    "BillingMode": "PAY_PER_REQUEST",
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
}


@pytest.fixture(autouse=True)
def note_cpu_time() -> None:
    with open(f"{os.getpid()}.cpu", "a") as file:
        print(time.process_time(), file=file)


@pytest.fixture(scope="session")
def aws() -> Any:
    return boto3.Session("any", "any", region_name="us-east-1")


@pytest.fixture(scope="session")
def moto_server() -> Iterator[str]:
    server = import_module("moto.server").ThreadedMotoServer(HOST, 0, verbose=False)
    server.start()
    yield f"http://{HOST}:{server.get_host_and_port()[1]}"
    server.stop()


@pytest.fixture
def moto_endpoint(moto_server: str) -> str:
    build_opener(ProxyHandler({})).open(f"{moto_server}/moto-api/reset", b"").close()
    return moto_server


def _open_client(aws: Any, endpoint: str) -> Iterator[Any]:
    with closing(aws.client("dynamodb", endpoint_url=endpoint)) as client:
        yield client


if os.environ.get("BENCH_SERVER") == "moto":

    @pytest.fixture(name="client")
    def moto_client(aws: Any, moto_endpoint: str) -> Iterator[Any]:
        yield from _open_client(aws, moto_endpoint)

else:

    @pytest.fixture(name="client")
    def gateway_client(aws: Any, dynamodb_endpoint: str) -> Iterator[Any]:
        yield from _open_client(aws, dynamodb_endpoint)


@pytest.mark.parametrize("repeat", REPEATS)
def test_items(client: Any, repeat: int) -> None:
    client.create_table(**TABLE)
    _write_and_read(client)


@pytest.mark.parametrize("repeat", REPEATS)
def test_stream_and_transaction(client: Any, repeat: int) -> None:
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
    client.create_table(**TABLE, StreamSpecification=stream)
    _write_and_read(client)
    deletes = [{"Delete": {"TableName": "users", "Key": {"id": item["id"]}}} for item in ITEMS[:2]]
    client.transact_write_items(TransactItems=deletes)


def _write_and_read(client: Any) -> None:
    for item in ITEMS:
        client.put_item(TableName="users", Item=item)
        assert client.get_item(TableName="users", Key={"id": item["id"]})["Item"] == item
    assert client.scan(TableName="users")["Count"] == len(ITEMS)
