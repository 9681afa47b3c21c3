"""The features of DynamoDB that the gateway refuses, each with its alternative.

Errors and the manual's list are both made from these. A shape marks a parameter with `Refused`.

See design/transactions.md#refused-features.
"""

from typing import NamedTuple


class Feature(NamedTuple):
    name: str
    alternative: str
    """An imperative clause, to follow the refusal in an error message."""
    operations: tuple[str, ...] = ()
    """Those that are refused whatever their parameters."""


PARTIAL_EXPORTS = Feature(
    "Incremental and filtered exports",
    "export the whole table, and read later changes from its stream",
)
RESOURCE_POLICIES = Feature(
    "Resource policies", "grant access with `dynamo role grant`", ("PutResourcePolicy",)
)
KMS_KEYS = Feature(
    "KMS keys", "omit the key, and manage the cluster's own keys with `dynamo-node keys`"
)
KINESIS = Feature(
    "Kinesis destinations",
    "enable the table's stream and read it with the Streams API",
    ("EnableKinesisStreamingDestination", "UpdateKinesisStreamingDestination"),
)
CONTRIBUTOR_INSIGHTS = Feature(
    "Contributor insights", "see a table's hottest keys with `dynamo load`"
)
LEGACY_GLOBAL_TABLES = Feature(
    "Global tables of version 2017",
    "call UpdateTable with `ReplicaUpdates`",
    ("CreateGlobalTable", "UpdateGlobalTable", "UpdateGlobalTableSettings"),
)
INDEPENDENT_REPLICAS = Feature(
    "Replicas in other accounts, or that become tables of their own",
    "create and delete replicas with `ReplicaUpdates`, and copy a table with a backup",
)
VECTOR_SEARCH = Feature(
    "Vector search", "feed a vector database from the table's stream", ("SearchVectors",)
)
BULK_OPERATIONS = Feature(
    "Bulk operations",
    "load items with `dynamo-ddb import` or BatchWriteItem",
    ("StartBulkPutItems", "DescribeBulkOperation", "CancelBulkOperation"),
)

FEATURES = tuple(each for each in tuple(globals().values()) if isinstance(each, Feature))
REFUSED_OPERATIONS = {name: feature for feature in FEATURES for name in feature.operations}
