"""The DynamoDB table in a release fixture, written and read with boto3."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from typing import Any

import pytest
from botocore.auth import SIGV4_TIMESTAMP, SigV4Auth
from deployment import Deployment, wait_until
from drivers.ddb_clients import (
    Client,
    build_index,
    build_key_schema,
    build_types,
    create_client,
    placeholders,
    wire,
)

TABLE = "invoices"
EVERY_TYPE = {
    "text": {"S": "Grüße"},
    "digits": {"N": "12345678901234567890123456789.012345678"},
    "binary": {"B": b"\x00\xff"},
    "flag": {"BOOL": True},
    "nothing": {"NULL": True},
    "list": {"L": [{"N": "-1"}, {"M": {"empty": {"S": ""}}}]},
    "texts": {"SS": ["a"]},
    "numbers": {"NS": ["0.5"]},
    "binaries": {"BS": [b"\x01"]},
}
ITEMS = [
    wire(customer="ann", number=2, country="FR", total=30) | EVERY_TYPE,
    wire(customer="ann", number=10, country="FR", total=7),
    wire(customer="ben", number=1, country="FR", total=12, expires=4_000_000_000),
]
EVENTS = [*[("INSERT", number) for number in (1, 2, 3, 10)], ("MODIFY", 10), ("REMOVE", 3)]
"""The stream's records as (event, invoice number), sorted."""
TAGS = [{"Key": "team", "Value": "billing"}]
BY_CUSTOMER = {
    "TableName": TABLE,
    "KeyConditionExpression": "customer = :c",
    "ExpressionAttributeValues": placeholders(c="ann"),
}


@contextmanager
def open_clients(
    deployment: Deployment, key: str = "dummy:dummy"
) -> Iterator[tuple[Client, Client]]:
    """Yield a client for the tables and one for the streams. They sign with the shifted clock."""
    url = f"http://{deployment.address('dynamodb')}"
    prepare = SigV4Auth._modify_request_before_signing

    def prepare_at_shifted_time(auth: SigV4Auth, request: Any) -> None:
        now = datetime.fromtimestamp(deployment.now_s(), UTC)
        request.context["timestamp"] = now.strftime(SIGV4_TIMESTAMP)
        prepare(auth, request)

    with (
        pytest.MonkeyPatch.context() as patch,
        closing(create_client(url, key=key)) as tables,
        closing(create_client(url, "dynamodbstreams", key)) as streams,
    ):
        patch.setattr(SigV4Auth, "_modify_request_before_signing", prepare_at_shifted_time)
        yield tables, streams


def write_dynamodb(client: Client, streams: Client) -> dict[str, Any]:
    """Create and fill the table; return what an application may have stored."""
    table = client.create_table(
        TableName=TABLE,
        AttributeDefinitions=build_types(customer="S", number="N", country="S", total="N"),
        KeySchema=build_key_schema("customer", "number"),
        LocalSecondaryIndexes=[build_index("by-total", "customer", "total")],
        GlobalSecondaryIndexes=[
            build_index("by-country", "country", "total", projection="KEYS_ONLY")
        ],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
        BillingMode="PAY_PER_REQUEST",
        DeletionProtectionEnabled=True,
        Tags=TAGS,
    )["TableDescription"]
    expiry = {"Enabled": True, "AttributeName": "expires"}
    client.update_time_to_live(TableName=TABLE, TimeToLiveSpecification=expiry)
    for item in (ITEMS[0], ITEMS[1] | wire(total=6), ITEMS[2], wire(customer="ann", number=3)):
        client.put_item(TableName=TABLE, Item=item)
    arn = table["LatestStreamArn"]
    wait_until(lambda: len(read_stream(streams, arn)[0]) == 4, "the inserts are published")
    checkpoints = read_stream(streams, arn)[1]
    amend_invoices(client)
    wait_until(lambda: read_stream(streams, arn)[0] == EVENTS, "all changes are published")
    return {
        "stream": arn,
        "stream checkpoints": checkpoints,
        "last key": client.query(**BY_CUSTOMER, IndexName="by-total", Limit=1)["LastEvaluatedKey"],
    }


def amend_invoices(client: Client) -> None:
    """Add 1 to one invoice and delete another, always with the same token."""
    update = {
        "TableName": TABLE,
        "Key": wire(customer="ann", number=10),
        "UpdateExpression": "ADD #total :one",
        "ExpressionAttributeNames": {"#total": "total"},
        "ExpressionAttributeValues": placeholders(one=1),
    }
    delete = {"TableName": TABLE, "Key": wire(customer="ann", number=3)}
    client.transact_write_items(
        TransactItems=[{"Update": update}, {"Delete": delete}], ClientRequestToken="amend"
    )


def check_dynamodb(client: Client) -> None:
    """Check the items, the indexes and the settings."""
    assert client.query(**BY_CUSTOMER)["Items"] == ITEMS[:2]
    assert client.query(**BY_CUSTOMER, IndexName="by-total")["Items"] == [ITEMS[1], ITEMS[0]]
    assert client.get_item(TableName=TABLE, Key=wire(customer="ben", number=1))["Item"] == ITEMS[2]
    french = client.query(
        TableName=TABLE,
        IndexName="by-country",
        KeyConditionExpression="country = :c",
        ExpressionAttributeValues=placeholders(c="FR"),
    )
    assert [item["total"]["N"] for item in french["Items"]] == ["7", "12", "30"]
    table = client.describe_table(TableName=TABLE)["Table"]
    assert (table["TableStatus"], table["DeletionProtectionEnabled"]) == ("ACTIVE", True)
    assert client.list_tags_of_resource(ResourceArn=table["TableArn"])["Tags"] == TAGS
    expiry = client.describe_time_to_live(TableName=TABLE)["TimeToLiveDescription"]
    assert expiry == {"TimeToLiveStatus": "ENABLED", "AttributeName": "expires"}


def read_stream(
    streams: Client, arn: str, checkpoints: dict[str, str] | None = None
) -> tuple[list[tuple[str, int]], dict[str, str]]:
    """Return the sorted events after the checkpoints, and each shard's last sequence number."""
    events, checkpoints = [], dict(checkpoints or {})
    for shard in streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]:
        start = {"ShardIteratorType": "TRIM_HORIZON"}
        if after := checkpoints.get(shard["ShardId"]):
            start = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": after}
        iterator = streams.get_shard_iterator(StreamArn=arn, ShardId=shard["ShardId"], **start)
        for record in streams.get_records(ShardIterator=iterator["ShardIterator"])["Records"]:
            events.append((record["eventName"], int(record["dynamodb"]["Keys"]["number"]["N"])))
            checkpoints[shard["ShardId"]] = record["dynamodb"]["SequenceNumber"]
    return sorted(events), checkpoints
