"""Tables, indexes added online, tags, TTL and streams through boto3."""

import time
from contextlib import closing
from typing import Any

import pytest
from drivers.ddb_clients import (
    Client,
    build_index,
    build_key_schema,
    build_types,
    create_client,
    create_table,
    refused,
    wire,
)
from timing.polling import poll

from dynamo.model import schema
from dynamo_client import connect
from dynamo_ddb.tables import catalog, statistics
from dynamo_ddb.threaded import ThreadedGateway

pytestmark = pytest.mark.slow

STREAM = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
UNITS = {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}


def describe(ddb: Client, table: str) -> dict[str, Any]:
    return ddb.describe_table(TableName=table)["Table"]


def read_stream(streams: Client, arn: str) -> list[dict[str, Any]]:
    records = []
    for shard in streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]:
        position = {"StreamArn": arn, "ShardId": shard["ShardId"]}
        iterator = streams.get_shard_iterator(**position, ShardIteratorType="TRIM_HORIZON")
        page = streams.get_records(ShardIterator=iterator["ShardIterator"])
        records += [record | {"position": position} for record in page["Records"]]
    return records


def test_a_table_is_active_at_once_and_protected_until_released(ddb: Client) -> None:
    tags = [{"Key": "team", "Value": "a"}, {"Key": "old", "Value": ""}]
    table = create_table(ddb, TableName="_." + "x" * 253, DeletionProtectionEnabled=True, Tags=tags)
    description = describe(ddb, table)
    arn = description["TableArn"]
    assert description["TableStatus"] == description["WarmThroughput"]["Status"] == "ACTIVE"
    with refused("ResourceInUseException"):
        create_table(ddb, TableName=table)
    ddb.tag_resource(ResourceArn=arn, Tags=[{"Key": "team", "Value": "b"}])
    ddb.untag_resource(ResourceArn=arn, TagKeys=["old"])
    assert ddb.list_tags_of_resource(ResourceArn=arn)["Tags"] == [{"Key": "team", "Value": "b"}]
    ddb.put_item(TableName=arn, Item=wire(pk="a"))
    with refused("ValidationException", "protected"):
        ddb.delete_table(TableName=table)
    ddb.update_table(TableName=table, DeletionProtectionEnabled=False)
    ddb.delete_table(TableName=table)
    assert table not in ddb.list_tables()["TableNames"]
    with refused("ResourceNotFoundException"):
        ddb.get_item(TableName=table, Key=wire(pk="a"))


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"ResourcePolicy": "{}"}, "ResourcePolicy is not supported"),
        ({"SSESpecification": {"Enabled": True}}, "SSESpecification"),
        ({"ProvisionedThroughput": UNITS}, "PAY_PER_REQUEST"),
        ({"BillingMode": "FREE", "TableClass": "GOLD"}, "2 validation errors"),
        ({"KeySchema": build_key_schema("other")}, "not defined"),
        ({"AttributeDefinitions": build_types(pk="S", unused="S")}, "does not exactly match"),
        ({"GlobalSecondaryIndexes": [build_index("same", "pk")] * 2}, "Duplicate index name"),
        ({"GlobalSecondaryIndexes": [build_index(f"i{n:02}", "pk") for n in range(21)]}, "of 20"),
        ({"LocalSecondaryIndexes": [build_index("local", "pk")]}, "range key"),
        ({"Tags": [{"Key": str(n), "Value": ""} for n in range(51)]}, "limit of 50"),
    ],
)
def test_an_invalid_table_is_not_created(ddb: Client, options: dict[str, Any], text: str) -> None:
    with refused("ValidationException", text):
        create_table(ddb, TableName="invalid", **options)
    with refused("ResourceNotFoundException"):
        describe(ddb, "invalid")


def test_a_full_cluster_refuses_another_table(ddb: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    create_table(ddb)
    monkeypatch.setattr(schema, "TABLES_MAX", 1)
    with refused("LimitExceededException"):
        create_table(ddb, TableName="too_many")
    assert "too_many" not in ddb.list_tables()["TableNames"]


async def test_listing_pages_and_hides_native_tables(
    ddb: Client, seeds: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(catalog, "CACHED_TABLES_MAX", 1)
    async with connect(seeds, timeout_ms=10_000) as db:
        await db.transactions.create_table("zz2")
        for name, keys in (("zz2a", 7), ("zz2b", []), ("zz2c", [["id", "X"]])):
            await db.transactions.create_table(name, metadata={"api": "dynamodb", "keys": keys})
    names = [create_table(ddb, TableName=name) for name in ("zz1", "zz3")]
    first = ddb.list_tables(ExclusiveStartTableName="zz0", Limit=1)
    rest = ddb.list_tables(ExclusiveStartTableName=first["LastEvaluatedTableName"], Limit=1)
    assert first["TableNames"] + rest["TableNames"] == names
    assert "LastEvaluatedTableName" not in rest
    with refused("ResourceNotFoundException"):
        ddb.delete_table(TableName="zz2")
    with refused("ResourceInUseException", "db.transactions"):
        create_table(ddb, TableName="zz2")


def test_a_gateway_follows_a_table_that_another_recreated(ddb: Client, seeds: str) -> None:
    table = create_table(ddb)
    with ThreadedGateway(seeds) as gateway, closing(create_client(gateway.endpoint)) as other:
        for key in (wire(pk="a"), wire(pk="b"), wire(pk=1)):
            ddb.delete_table(TableName=table)
            create_table(ddb, {"pk": next(iter(key["pk"]))}, TableName=table)
            other.put_item(TableName=table, Item=key)
            assert ddb.scan(TableName=table)["Items"] == [key]


def test_a_new_index_is_backfilled_and_counted(
    ddb: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = create_table(ddb)
    for item in (wire(pk="a", size=1), wire(pk="b", size="wrong type"), wire(pk="c")):
        ddb.put_item(TableName=table, Item=item)
    ddb.update_table(
        TableName=table,
        AttributeDefinitions=build_types(size="N"),
        GlobalSecondaryIndexUpdates=[{"Create": build_index("by_size", "size")}],
    )
    ddb.put_item(TableName=table, Item=wire(pk="d", size=1))
    ddb.update_item(TableName=table, Key=wire(pk="b"), UpdateExpression="SET note = pk")
    poll(lambda: describe(ddb, table)["GlobalSecondaryIndexes"][0]["IndexStatus"] == "ACTIVE")
    items = ddb.scan(TableName=table, IndexName="by_size")["Items"]
    assert sorted(item["pk"]["S"] for item in items) == ["a", "d"]

    assert describe(ddb, table)["ItemCount"] == 4, "a local gateway counts at once"
    assert describe(ddb, table)["GlobalSecondaryIndexes"][0]["ItemCount"] == 2
    monkeypatch.setattr(statistics, "LOCAL_COUNT_TIMEOUT_S", 0)
    monkeypatch.setattr(statistics, "COUNT_INTERVAL_MS", 0)
    assert poll(lambda: describe(ddb, table)["ItemCount"]) == 4
    assert describe(ddb, table)["GlobalSecondaryIndexes"][0]["ItemCount"] == 2
    deletion = [{"Delete": {"IndexName": "by_size"}}]
    ddb.update_table(TableName=table, GlobalSecondaryIndexUpdates=deletion)
    assert describe(ddb, table)["AttributeDefinitions"] == build_types(pk="S")


async def test_a_stream_has_every_change_and_outlives_its_table(
    ddb: Client, endpoint: str, seeds: str
) -> None:
    table = create_table(ddb, StreamSpecification=STREAM)
    arn = describe(ddb, table)["LatestStreamArn"]
    ttl = {"Enabled": True, "AttributeName": "until"}
    ddb.update_time_to_live(TableName=table, TimeToLiveSpecification=ttl)
    first, second = wire(pk="a", n=1), wire(pk="a", until=int(time.time()) - 1)
    for item in (first, dict(reversed(first.items())), second):
        ddb.put_item(TableName=table, Item=item)
    async with connect(seeds, timeout_ms=10_000) as db:
        await db.transactions.sweep(table)
    with closing(create_client(endpoint, "dynamodbstreams")) as streams:
        poll(lambda: len(read_stream(streams, arn)) >= 3)
        ddb.delete_table(TableName=table)
        assert [each["StreamArn"] for each in streams.list_streams(TableName=table)["Streams"]] == [
            arn
        ]
        records = read_stream(streams, arn)
        changes = [
            (each["eventName"], each["dynamodb"].get("OldImage"), each["dynamodb"].get("NewImage"))
            for each in records
        ]
        assert changes == [
            ("INSERT", None, first),
            ("MODIFY", first, second),
            ("REMOVE", second, None),
        ]
        assert ["userIdentity" in each for each in records] == [False, False, True]
        for kind, names in (("AT", ["MODIFY", "REMOVE"]), ("AFTER", ["REMOVE"])):
            iterator = streams.get_shard_iterator(
                **records[1]["position"],
                ShardIteratorType=f"{kind}_SEQUENCE_NUMBER",
                SequenceNumber=records[1]["dynamodb"]["SequenceNumber"],
            )
            page = streams.get_records(ShardIterator=iterator["ShardIterator"])
            assert [each["eventName"] for each in page["Records"]] == names
        with refused("ValidationException"):
            streams.get_records(ShardIterator="nonsense")


def test_a_stream_records_only_while_it_is_enabled(ddb: Client, endpoint: str) -> None:
    table = create_table(ddb)

    def switch(**specification: Any) -> None:
        ddb.update_table(TableName=table, StreamSpecification=specification)
        poll(lambda: describe(ddb, table)["TableStatus"] == "ACTIVE")

    ddb.put_item(TableName=table, Item=wire(pk="a", n=1))
    switch(StreamEnabled=True, StreamViewType="OLD_IMAGE")
    ddb.put_item(TableName=table, Item=wire(pk="a", n=2))
    switch(StreamEnabled=False)
    ddb.put_item(TableName=table, Item=wire(pk="a", n=3))
    arn = describe(ddb, table)["LatestStreamArn"]
    with closing(create_client(endpoint, "dynamodbstreams")) as streams:
        (record,) = read_stream(streams, arn)
        assert record["dynamodb"]["OldImage"] == wire(pk="a", n=1)
        assert "NewImage" not in record["dynamodb"]
        stream = streams.describe_stream(StreamArn=arn)["StreamDescription"]
        assert stream["StreamStatus"] == "DISABLED"
        latest = streams.get_shard_iterator(**record["position"], ShardIteratorType="LATEST")
        assert "NextShardIterator" not in streams.get_records(ShardIterator=latest["ShardIterator"])


def test_unsupported_features_are_off_or_refused_by_name(ddb: Client, endpoint: str) -> None:
    table = create_table(ddb)
    backups = ddb.describe_continuous_backups(TableName=table)["ContinuousBackupsDescription"]
    assert backups["PointInTimeRecoveryDescription"] == {"PointInTimeRecoveryStatus": "DISABLED"}
    assert endpoint.endswith(ddb.describe_endpoints()["Endpoints"][0]["Address"])
    with refused("PolicyNotFoundException"):
        ddb.get_resource_policy(ResourceArn=describe(ddb, table)["TableArn"])
    with refused("UnknownOperationException", "dynamo role grant"):
        ddb.put_resource_policy(ResourceArn=describe(ddb, table)["TableArn"], Policy="{}")
    with refused("ValidationException", "ReplicaUpdates"):
        ddb.update_table(TableName=table, ReplicaUpdates=[{"Create": {"RegionName": "other"}}])


def test_billing_has_a_time_and_a_deleted_table_no_schema(ddb: Client) -> None:
    units = {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}
    table = create_table(ddb, BillingMode="PROVISIONED", ProvisionedThroughput=units)
    switched = ddb.update_table(TableName=table, BillingMode="PAY_PER_REQUEST")["TableDescription"]
    billing = switched["BillingModeSummary"]
    assert billing["LastUpdateToPayPerRequestDateTime"] > switched["CreationDateTime"]
    deleted = ddb.delete_table(TableName=table)["TableDescription"]
    assert (deleted["BillingModeSummary"], "KeySchema" in deleted) == (billing, False)


def test_incomplete_index_updates_and_odd_tags_are_refused(ddb: Client) -> None:
    table = create_table(ddb, Tags=[{"Key": "größe/x", "Value": "a@b.c +-=_:"}])
    for updates in ([], [{"Create": build_index("undeclared", "pk")}]):
        with refused("ValidationException"):
            ddb.update_table(TableName=table, GlobalSecondaryIndexUpdates=updates)
    with refused("ValidationException", "may contain only"):
        create_table(ddb, Tags=[{"Key": "a", "Value": "100%"}])


def test_attribute_definitions_keep_their_order(ddb: Client) -> None:
    ddb.create_table(
        TableName="ordered",
        AttributeDefinitions=build_types(year="N", title="S"),
        KeySchema=build_key_schema("title", "year"),
        BillingMode="PAY_PER_REQUEST",
    )
    ddb.update_table(
        TableName="ordered",
        AttributeDefinitions=build_types(author="S"),
        GlobalSecondaryIndexUpdates=[{"Create": build_index("by_author", "author")}],
    )
    definitions = describe(ddb, "ordered")["AttributeDefinitions"]
    assert [each["AttributeName"] for each in definitions] == ["year", "title", "author"]
