"""Throughput settings, features that are off, set order, AT_TIMESTAMP, STS and CORS."""

from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from types import SimpleNamespace
from typing import Any

import pytest
from drivers.ddb_clients import (
    Client,
    build_index,
    build_types,
    create_client,
    create_table,
    refused,
    wire,
)
from timing.polling import poll

from dynamo_client import InvalidRequest
from dynamo_ddb.gateway import Listener
from dynamo_ddb.http.cors import CorsPolicy
from dynamo_ddb.operations import throttling
from dynamo_ddb.threaded import ThreadedGateway

pytestmark = pytest.mark.slow

UNITS = {"ReadCapacityUnits": 5, "WriteCapacityUnits": 5}
KEY = wire(pk="a")


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """The time by which buckets refill; it stands still until the test moves it."""
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(throttling, "time", clock)
    return clock


def describe(ddb: Client, table: str) -> dict[str, Any]:
    return ddb.describe_table(TableName=table)["Table"]


def test_on_demand_and_warm_throughput_are_recorded(ddb: Client) -> None:
    maximum, warm = {"MaxReadRequestUnits": 7}, {"WriteUnitsPerSecond": 5000}
    index = build_index("by_g", "g") | {"OnDemandThroughput": maximum, "WarmThroughput": warm}
    table = create_table(
        ddb, {"g": "S"}, GlobalSecondaryIndexes=[index], OnDemandThroughput=maximum
    )
    change = {"OnDemandThroughput": {"MaxWriteRequestUnits": 9}}
    updates = [{"Update": {"IndexName": "by_g", **change}}]
    ddb.update_table(
        TableName=table, GlobalSecondaryIndexUpdates=updates, WarmThroughput=warm, **change
    )
    found = describe(ddb, table)
    for owner in (found, *found["GlobalSecondaryIndexes"]):
        assert owner["OnDemandThroughput"] == {**maximum, "MaxWriteRequestUnits": 9}
        assert owner["WarmThroughput"] == {"ReadUnitsPerSecond": 12_000, "Status": "ACTIVE", **warm}

    provisioned = {"BillingMode": "PROVISIONED", "ProvisionedThroughput": UNITS}
    for request, problem in (
        ({"OnDemandThroughput": {}}, "must have a figure"),
        ({"OnDemandThroughput": {"MaxReadRequestUnits": 0}}, "at least 1"),
        ({"GlobalSecondaryIndexUpdates": [{"Update": {"IndexName": "by_g"}}]}, "no throughput"),
        (provisioned | change, "PROVISIONED"),
    ):
        with refused("ValidationException", problem):
            ddb.update_table(TableName=table, **request)
    updates = [{"Update": {"IndexName": "by_g", "ProvisionedThroughput": UNITS}}]
    ddb.update_table(TableName=table, GlobalSecondaryIndexUpdates=updates, **provisioned)
    assert "OnDemandThroughput" not in str(describe(ddb, table))


def test_every_kind_of_write_counts_towards_the_maximum(
    ddb: Client, clock: SimpleNamespace
) -> None:
    table = create_table(ddb, OnDemandThroughput={"MaxWriteRequestUnits": 3})
    puts = [{"PutRequest": {"Item": wire(pk=str(number))}} for number in range(5)]
    assert len(ddb.batch_write_item(RequestItems={table: puts})["UnprocessedItems"][table]) == 2
    insert = f"""INSERT INTO "{table}" VALUE {{'pk': 'b'}}"""
    for write in (
        lambda: ddb.put_item(TableName=table, Item=KEY),
        lambda: ddb.update_item(TableName=table, Key=KEY),
        lambda: ddb.delete_item(TableName=table, Key=KEY),
        lambda: ddb.batch_write_item(RequestItems={table: puts}),
        lambda: ddb.transact_write_items(
            TransactItems=[{"Put": {"TableName": table, "Item": KEY}}]
        ),
        lambda: ddb.execute_statement(Statement=insert),
    ):
        with refused("ThrottlingException", "MaxWriteRequestUnits 3"):
            write()
    assert ddb.scan(TableName=table)["Count"] == 3

    clock.now_s += 1
    ddb.put_item(TableName=table, Item=wire(pk="large", text="x" * 8500))  # 9 units
    clock.now_s += 2
    ddb.tag_resource(ResourceArn=describe(ddb, table)["TableArn"], Tags=[{"Key": "k", "Value": ""}])
    with refused("ThrottlingException"):
        ddb.put_item(TableName=table, Item=KEY)
    clock.now_s += 0.5
    ddb.put_item(TableName=table, Item=KEY)
    ddb.update_table(TableName=table, OnDemandThroughput={"MaxWriteRequestUnits": -1})
    assert ddb.batch_write_item(RequestItems={table: puts})["UnprocessedItems"] == {}


def test_reads_and_indexes_have_maximums_of_their_own(ddb: Client, clock: SimpleNamespace) -> None:
    maximums = {"MaxReadRequestUnits": 1, "MaxWriteRequestUnits": 1}
    table = create_table(
        ddb,
        {"g": "S"},
        GlobalSecondaryIndexes=[build_index("by_g", "g") | {"OnDemandThroughput": maximums}],
        OnDemandThroughput={"MaxReadRequestUnits": 2},
    )
    ddb.put_item(TableName=table, Item=wire(pk="a", g="g", text="x" * 5000))
    with refused("ThrottlingException", "index by_g"):
        ddb.put_item(TableName=table, Item=wire(pk="b", g="g"))
    ddb.get_item(TableName=table, Key=KEY, ConsistentRead=True)
    for read in (
        lambda: ddb.get_item(TableName=table, Key=KEY),
        lambda: ddb.scan(TableName=table),
        lambda: ddb.batch_get_item(RequestItems={table: {"Keys": [KEY]}}),
        lambda: ddb.transact_get_items(TransactItems=[{"Get": {"TableName": table, "Key": KEY}}]),
        lambda: ddb.execute_statement(Statement=f"""SELECT * FROM "{table}" WHERE pk = 'a'"""),
    ):
        with refused("ThrottlingException", "MaxReadRequestUnits 2"):
            read()
    assert ddb.scan(TableName=table, IndexName="by_g")["Count"] == 1
    with refused("ThrottlingException", "index by_g"):
        ddb.scan(TableName=table, IndexName="by_g")


def test_auto_scaling_is_recorded(ddb: Client) -> None:
    index = build_index("by_g", "g") | {"ProvisionedThroughput": UNITS}
    options = {"BillingMode": "PROVISIONED", "ProvisionedThroughput": UNITS}
    table = create_table(ddb, {"g": "S"}, GlobalSecondaryIndexes=[index], **options)
    policy = {"TargetTrackingScalingPolicyConfiguration": {"TargetValue": 70}}
    bounds, off = {"MinimumUnits": 1, "MaximumUnits": 9}, {"AutoScalingDisabled": True}
    reads = [{"IndexName": "by_g", "ProvisionedReadCapacityAutoScalingUpdate": bounds}]
    ddb.update_table_replica_auto_scaling(
        TableName=table,
        ProvisionedWriteCapacityAutoScalingUpdate={**bounds, "ScalingPolicyUpdate": policy},
        ReplicaUpdates=[{"RegionName": "us-east-1", "ReplicaGlobalSecondaryIndexUpdates": reads}],
    )
    found = ddb.describe_table_replica_auto_scaling(TableName=table)["TableAutoScalingDescription"]
    (replica,) = found["Replicas"]
    assert replica["ReplicaProvisionedReadCapacityAutoScalingSettings"] == off
    writes = replica["ReplicaProvisionedWriteCapacityAutoScalingSettings"]
    assert writes == {**bounds, "ScalingPolicies": [policy]}
    assert (
        replica["GlobalSecondaryIndexes"][0]["ProvisionedReadCapacityAutoScalingSettings"] == bounds
    )
    with refused("ResourceNotFoundException", "mars"):
        updates = [{"RegionName": "mars", "ReplicaGlobalSecondaryIndexUpdates": reads}]
        ddb.update_table_replica_auto_scaling(TableName=table, ReplicaUpdates=updates)
    with refused("ValidationException", "greater than"):
        ddb.update_table_replica_auto_scaling(
            TableName=table, ProvisionedWriteCapacityAutoScalingUpdate={"MinimumUnits": 10}
        )


def test_what_is_off_can_be_turned_off_and_listed(ddb: Client) -> None:
    table = create_table(ddb, SSESpecification={"Enabled": False})
    arn = describe(ddb, table)["TableArn"]
    ddb.update_table(TableName=table, SSESpecification={"Enabled": False})
    ddb.delete_resource_policy(ResourceArn=arn)
    stopped = ddb.disable_kinesis_streaming_destination(TableName=table, StreamArn="a" * 40)
    assert stopped["DestinationStatus"] == "DISABLED"
    insights = ddb.update_contributor_insights(TableName=table, ContributorInsightsAction="DISABLE")
    assert insights["ContributorInsightsStatus"] == "DISABLED"
    assert ddb.list_contributor_insights(TableName=table)["ContributorInsightsSummaries"] == []
    assert ddb.list_global_tables()["GlobalTables"] == []
    with refused("GlobalTableNotFoundException"):
        ddb.describe_global_table_settings(GlobalTableName=table)
    with refused("ValidationException", "ContributorInsightsAction with the value ENABLE"):
        ddb.update_contributor_insights(TableName=table, ContributorInsightsAction="ENABLE")
    with refused("ValidationException", "dynamo-node keys"):
        create_table(ddb, SSESpecification={"Enabled": True, "KMSMasterKeyId": "alias/mine"})


def test_set_members_are_returned_sorted(ddb: Client) -> None:
    table = create_table(ddb)
    sets = {"SS": ["B", "a", "é"], "NS": ["-10", "-2", "9", "10"], "BS": [b"\0", b"a", b"\xff"]}

    def build_item(step: int) -> dict[str, Any]:
        values = {kind: {kind: members[::step]} for kind, members in sets.items()}
        return {**KEY, **values, "nested": {"L": [{"M": values}]}}

    ddb.put_item(TableName=table, Item=build_item(-1))
    assert ddb.get_item(TableName=table, Key=KEY)["Item"] == build_item(1)
    with refused("ConditionalCheckFailedException") as response:
        ddb.delete_item(
            TableName=table,
            Key=KEY,
            ConditionExpression="attribute_not_exists(pk)",
            ReturnValuesOnConditionCheckFailure="ALL_OLD",
        )
    assert response["Item"] == build_item(1)


def test_an_iterator_starts_at_a_timestamp(ddb: Client, endpoint: str) -> None:
    stream = {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}
    table = create_table(ddb, AttributeDefinitions=build_types(pk="S"), StreamSpecification=stream)
    ddb.put_item(TableName=table, Item=KEY)
    arn = describe(ddb, table)["LatestStreamArn"]
    with closing(create_client(endpoint, "dynamodbstreams")) as streams:
        shards = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]

        def read(**start: float) -> list[dict[str, Any]]:
            position = {"StreamArn": arn, "ShardIteratorType": "AT_TIMESTAMP", **start}
            found = [
                streams.get_shard_iterator(ShardId=each["ShardId"], **position) for each in shards
            ]
            pages = [streams.get_records(ShardIterator=each["ShardIterator"]) for each in found]
            return [record["dynamodb"] for page in pages for record in page["Records"]]

        (record,) = poll(lambda: read(Timestamp=1))
        created_s = record["ApproximateCreationDateTime"].timestamp()
        assert read(Timestamp=created_s) == [record]
        assert read(Timestamp=created_s + 1) == []
        with refused("ValidationException", "future"):
            read(Timestamp=2**36)
        with refused("ValidationException", "Timestamp must be specified"):
            read()


def test_sts_names_the_account_of_the_arns(ddb: Client, endpoint: str) -> None:
    account = describe(ddb, create_table(ddb))["TableArn"].split(":")[4]
    with closing(create_client(endpoint, "sts")) as sts:
        assert sts.get_caller_identity()["Arn"] == f"arn:aws:iam::{account}:root"
        with refused("InvalidAction", "GetSessionToken"):
            sts.get_session_token()


def test_only_listed_web_pages_get_cors_headers(seeds: str) -> None:
    listed = "http://localhost:3000"
    with ThreadedGateway(seeds, Listener(cors_origins=(listed,)), timeout_ms=20_000) as gateway:

        def send(method: str, origin: str) -> HTTPResponse:
            headers = {"Origin": origin, "X-Amz-Target": "DynamoDB_20120810.DescribeLimits"}
            headers["Access-Control-Request-Headers"] = "authorization,x-amz-target"
            with closing(HTTPConnection(gateway.endpoint.removeprefix("http://"))) as connection:
                connection.request(method, "/", b"{}", headers)
                (response := connection.getresponse()).read()
                return response

        allowed = send("OPTIONS", listed).getheader("Access-Control-Allow-Headers")
        assert allowed == "authorization,x-amz-target"
        for method in ("OPTIONS", "POST"):
            answer, other = send(method, listed), send(method, "http://localhost:3001")
            assert (answer.status, answer.getheader("Access-Control-Allow-Origin")) == (200, listed)
            assert other.status >= 400
            assert other.getheader("Access-Control-Allow-Origin") is None
    for origin in ("*", "localhost:3000", f"{listed}/", "null"):
        with pytest.raises(InvalidRequest):
            CorsPolicy([origin])
