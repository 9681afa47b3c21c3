"""A DynamoDB table that holds data becomes global, and outlives its region, on real processes."""

import os
import signal
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

import pytest
from botocore.exceptions import ClientError
from drivers.ddb_clients import Client, build_index, create_client, create_table, placeholders, wire
from processes.cluster_process import ClusterProcess, free_port
from processes.gateway_process import GatewayProcess
from timing.polling import poll

pytestmark = [pytest.mark.slow, pytest.mark.integration, pytest.mark.long]


def write_pair(ddb: Client, orders: str, audit: str, key: str) -> bool:
    puts = [{"TableName": each, "Item": wire(pk=key, buyer="ann")} for each in (orders, audit)]
    with suppress(ClientError):
        ddb.transact_write_items(TransactItems=[{"Put": p} for p in puts], ClientRequestToken=key)
        return True
    return False


def read_stream(streams: Client, arn: str) -> list[tuple[str, str]]:
    records: list[Any] = []
    for shard in streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]:
        start = {"ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        iterator = streams.get_shard_iterator(StreamArn=arn, **start)["ShardIterator"]
        records += streams.get_records(ShardIterator=iterator)["Records"]
    return sorted((each["eventName"], each["dynamodb"]["Keys"]["pk"]["S"]) for each in records)


def is_healthy(endpoint: str) -> bool:
    with suppress(OSError), build_opener(ProxyHandler({})).open(f"{endpoint}/health"):
        return True
    return False


def use_gateway(cluster: ClusterProcess, endpoint: str, ddb: Client, streams: Client) -> None:
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
    index = [build_index("by-buyer", "buyer")]
    orders = create_table(
        ddb, {"buyer": "S"}, GlobalSecondaryIndexes=index, StreamSpecification=stream
    )
    audit, keys = create_table(ddb), ["first"]
    ttl = {"Enabled": True, "AttributeName": "expires"}
    ddb.update_time_to_live(TableName=orders, TimeToLiveSpecification=ttl)
    assert write_pair(ddb, orders, audit, "first")

    updates = [{"Create": {"RegionName": region}} for region in ("us", "ap")]
    for table in (orders, audit):
        begun = ddb.update_table(TableName=table, ReplicaUpdates=updates)["TableDescription"]
        assert [each["RegionName"] for each in begun["Replicas"]] == ["us", "ap"]

        def has_arrived(table: str = table) -> bool:
            keys.append(f"k{len(keys)}")
            poll(lambda: write_pair(ddb, orders, audit, keys[-1]))
            return ddb.describe_table(TableName=table)["Table"]["TableStatus"] == "ACTIVE"

        poll(has_arrived)

    os.kill(cluster.pid("eu1"), signal.SIGSTOP)
    poll(lambda: write_pair(ddb, orders, audit, "last"))
    poll(lambda: is_healthy(endpoint))
    keys.append("last")
    condition = {"KeyConditionExpression": "buyer = :b"}
    found = ddb.query(
        TableName=orders,
        IndexName="by-buyer",
        ExpressionAttributeValues=placeholders(b="ann"),
        **condition,
    )
    assert sorted(item["pk"]["S"] for item in found["Items"]) == sorted(keys)
    ddb.put_item(TableName=orders, Item=wire(pk="old", expires=int(time.time())))
    expected = sorted([*(("INSERT", key) for key in [*keys, "old"]), ("REMOVE", "old")])
    arn = ddb.describe_table(TableName=orders)["Table"]["LatestStreamArn"]
    poll(lambda: read_stream(streams, arn) == expected)


async def test_a_global_table_keeps_its_features_without_its_home(tmp_path: Path) -> None:
    cluster = ClusterProcess(tmp_path / "data", 1, "--regions", "eu,us,ap")
    cluster.port = free_port(3)
    async with cluster:
        gateway = GatewayProcess(cluster.seeds, "--eventual-as-strong", "--regions", "eu,us")
        try:
            endpoint = await gateway.endpoint()
            with (
                closing(create_client(endpoint)) as ddb,
                closing(create_client(endpoint, "dynamodbstreams")) as streams,
            ):
                use_gateway(cluster, endpoint, ddb, streams)
        finally:
            cluster.thaw("eu1")
            os.kill(gateway.pid, signal.SIGTERM)
            assert await gateway.ended() == 0
