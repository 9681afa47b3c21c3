"""The requests about tables, tags and streams."""

from dynamo_ddb.shapes.common import ATTRIBUTE_NAME, NAME, TABLE_REFERENCE
from dynamo_ddb.shapes.model import BOOLEAN, STRING, Choice, Integer, ListOf, Shape, Structure, Text

_KEY_SCHEMA = ListOf(
    Structure(
        "AttributeName", "KeyType", AttributeName=ATTRIBUTE_NAME, KeyType=Choice("HASH", "RANGE")
    ),
    1,
    2,
)
_THROUGHPUT = Structure(
    "ReadCapacityUnits",
    "WriteCapacityUnits",
    ReadCapacityUnits=Integer(1),
    WriteCapacityUnits=Integer(1),
)
_INDEX_REQUIRED = "IndexName", "KeySchema", "Projection"
_INDEX: dict[str, Shape] = {
    "IndexName": NAME,
    "KeySchema": _KEY_SCHEMA,
    "Projection": Structure(
        ProjectionType=Choice("ALL", "INCLUDE", "KEYS_ONLY"),
        NonKeyAttributes=ListOf(ATTRIBUTE_NAME, 1, 20),
    ),
}
_GLOBAL_INDEX = Structure(*_INDEX_REQUIRED, ProvisionedThroughput=_THROUGHPUT, **_INDEX)
_TAG_KEY = Text(1, 128)
_TAGS = ListOf(Structure("Key", "Value", Key=_TAG_KEY, Value=Text(0, 256)))
_ARN = Text(1, 1283)
_STREAM_ARN = Text(37, 1024)
_SHARD_ID = Text(28, 65)
_TABLE_CLASS = Choice("STANDARD", "STANDARD_INFREQUENT_ACCESS")
_REGION = Structure("RegionName", RegionName=Text(1, 64))
_READS = Structure(ReadCapacityUnits=Integer(1))
_REPLICA = Structure(
    "RegionName",
    RegionName=Text(1, 64),
    ProvisionedThroughputOverride=_READS,
    GlobalSecondaryIndexes=ListOf(
        Structure("IndexName", IndexName=NAME, ProvisionedThroughputOverride=_READS), 1, 20
    ),
    TableClassOverride=_TABLE_CLASS,
)
_SETTINGS: dict[str, Shape] = {
    "TableName": TABLE_REFERENCE,
    "AttributeDefinitions": ListOf(
        Structure(
            "AttributeName",
            "AttributeType",
            AttributeName=ATTRIBUTE_NAME,
            AttributeType=Choice("B", "N", "S"),
        )
    ),
    "BillingMode": Choice("PROVISIONED", "PAY_PER_REQUEST"),
    "ProvisionedThroughput": _THROUGHPUT,
    "StreamSpecification": Structure(
        "StreamEnabled",
        StreamEnabled=BOOLEAN,
        StreamViewType=Choice("NEW_IMAGE", "OLD_IMAGE", "NEW_AND_OLD_IMAGES", "KEYS_ONLY"),
    ),
    "SSESpecification": Structure(Enabled=BOOLEAN),
    "TableClass": _TABLE_CLASS,
    "DeletionProtectionEnabled": BOOLEAN,
}

EMPTY = Structure()
TABLE_ONLY = Structure("TableName", TableName=TABLE_REFERENCE)
TABLE_OR_INDEX = Structure("TableName", TableName=TABLE_REFERENCE, IndexName=NAME)
RESOURCE_ONLY = Structure("ResourceArn", ResourceArn=_ARN)
CREATE_TABLE = Structure(
    "AttributeDefinitions",
    "KeySchema",
    KeySchema=_KEY_SCHEMA,
    LocalSecondaryIndexes=ListOf(Structure(*_INDEX_REQUIRED, **_INDEX)),
    GlobalSecondaryIndexes=ListOf(_GLOBAL_INDEX),
    Tags=_TAGS,
    **_SETTINGS,
)
UPDATE_TABLE = Structure(
    "TableName",
    GlobalSecondaryIndexUpdates=ListOf(
        Structure(
            Create=_GLOBAL_INDEX,
            Update=Structure(
                "IndexName",
                "ProvisionedThroughput",
                IndexName=NAME,
                ProvisionedThroughput=_THROUGHPUT,
            ),
            Delete=Structure("IndexName", IndexName=NAME),
        )
    ),
    ReplicaUpdates=ListOf(Structure(Create=_REPLICA, Update=_REPLICA, Delete=_REGION), 1, 50),
    GlobalTableWitnessUpdates=ListOf(Structure(Create=_REGION, Delete=_REGION), 1, 1),
    MultiRegionConsistency=Choice("EVENTUAL", "STRONG"),
    **_SETTINGS,
)
LIST_TABLES = Structure(ExclusiveStartTableName=NAME, Limit=Integer(1, 100))
UPDATE_TIME_TO_LIVE = Structure(
    "TableName",
    "TimeToLiveSpecification",
    TableName=TABLE_REFERENCE,
    TimeToLiveSpecification=Structure(
        "Enabled", "AttributeName", Enabled=BOOLEAN, AttributeName=ATTRIBUTE_NAME
    ),
)
TAG_RESOURCE = Structure("ResourceArn", "Tags", ResourceArn=_ARN, Tags=_TAGS)
UNTAG_RESOURCE = Structure("ResourceArn", "TagKeys", ResourceArn=_ARN, TagKeys=ListOf(_TAG_KEY))
LIST_TAGS = Structure("ResourceArn", ResourceArn=_ARN, NextToken=STRING)

LIST_STREAMS = Structure(
    TableName=TABLE_REFERENCE, Limit=Integer(1, 100), ExclusiveStartStreamArn=_STREAM_ARN
)
DESCRIBE_STREAM = Structure(
    "StreamArn",
    StreamArn=_STREAM_ARN,
    Limit=Integer(1, 100),
    ExclusiveStartShardId=_SHARD_ID,
    ShardFilter=Structure("Type", "ShardId", Type=Choice("CHILD_SHARDS"), ShardId=_SHARD_ID),
)
GET_SHARD_ITERATOR = Structure(
    "StreamArn",
    "ShardId",
    "ShardIteratorType",
    StreamArn=_STREAM_ARN,
    ShardId=_SHARD_ID,
    ShardIteratorType=Choice(
        "TRIM_HORIZON", "LATEST", "AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER"
    ),
    SequenceNumber=Text(21, 40, "[0-9]+"),
)
GET_RECORDS = Structure("ShardIterator", ShardIterator=Text(1, 2048), Limit=Integer(1, 1000))
