"""What DynamoDB knows about a table. It is stored as the metadata of the table's catalog entry."""

from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from dynamo.transactions.dynamodb.values import KeyAttribute, KeySchema
from dynamo.transactions.schema import COMPOSITE_FIELDS_MAX, Field, Index, TableSpec, join_fields

Keys = tuple[tuple[str, str], ...]
"""The name and type of each attribute of the partition key, and then of the sort key."""
Throughput = tuple[int, int]
"""Read and write capacity units. They are recorded, not enforced."""
Capacity = dict[str, dict[str, int]]
"""`OnDemandThroughput` and `WarmThroughput`, in DynamoDB's form."""

_SETTINGS_TAG = "aws:dynamo-kv:settings"
_TAGGED_FIELDS = "capacity", "is_encrypted", "recovery", "transition"
"""Stored as JSON in that tag. A gateway of release 0.2.0 drops unknown fields whenever it rewrites
a definition, as it does after counting the items, but it keeps the tags."""


class Statistics(msgspec.Struct, frozen=True):
    items: int = 0
    bytes: int = 0


class IndexDefinition(msgspec.Struct, frozen=True):
    name: str
    keys: Keys
    is_global: bool
    projection_type: str
    non_key_attributes: tuple[str, ...] = ()
    throughput: Throughput | None = None
    capacity: Capacity | msgspec.UnsetType = msgspec.UNSET
    partition_count: int = 1
    """How many of `keys` form the partition key."""

    def build_schema(self) -> KeySchema:
        """Return the schema that checks and encodes its keys."""
        return build_schema(self.keys, self.partition_count)


class Replication(msgspec.Struct, frozen=True):
    """What the cluster's schema does not say about a global table's regions."""

    witness: str | None = None
    """It counts only while the table is in that region, or leaving it."""
    overrides: dict[str, dict[str, Any]] = {}
    """By region, members of its `ReplicaDescription`."""
    protection: dict[str, bool] = {}
    """The deletion protection of each replica that UpdateTable added."""


class Transition(msgspec.Struct, frozen=True):
    """A job is filling the table, or backing it up to delete it. It serves no requests."""

    status: Literal["CREATING", "DELETING"]
    job: str
    table_id: str = ""
    """If set, it does not apply to a copy of the table."""
    awaits_backup: bool = False
    """The table must not be dropped yet. Gateways of release 0.3.0 never set it."""


class Origin(msgspec.Struct, frozen=True):
    """What a table was restored from."""

    table_arn: str
    backup_arn: str | None
    time_ms: int


class Recovery(msgspec.Struct, frozen=True):
    """Point-in-time recovery is on."""

    since_ms: int
    days: dict[str, int]
    """The period, for each region that has it on. The empty name is the table's first region."""


class TableDefinition(msgspec.Struct, frozen=True, tag_field="api", tag="dynamodb"):
    """Field names are a storage format."""

    keys: Keys
    indexes: tuple[IndexDefinition, ...] = ()
    throughput: Throughput | None = None
    """None if the table is billed per request."""
    stream_view: str | None = None
    ttl_attribute: str | None = None
    tags: dict[str, str] = {}
    is_protected: bool = False
    table_class: str | None = None
    counted_ms: int = 0
    statistics: dict[str, Statistics] = {}
    """By index name; the empty name is the table."""
    switched_ms: int = 0
    """When UpdateTable last set billing per request, or 0."""
    replication: Replication | msgspec.UnsetType = msgspec.UNSET
    capacity: Capacity | msgspec.UnsetType = msgspec.UNSET
    auto_scaling: dict[str, dict[str, Any]] | msgspec.UnsetType = msgspec.UNSET
    """By `REGION/INDEX`. The region is empty for writes, and the index for the table."""
    is_encrypted: bool | msgspec.UnsetType = msgspec.UNSET
    """Whether `SSESpecification` asked for encryption. The nodes encrypt all tables or none."""
    transition: Transition | msgspec.UnsetType = msgspec.UNSET
    origin: Origin | msgspec.UnsetType = msgspec.UNSET
    recovery: Recovery | msgspec.UnsetType = msgspec.UNSET
    attribute_order: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """The order of `AttributeDefinitions`, unless it is that of `attribute_types`."""

    def find_transition(self, table_id: str) -> Transition | None:
        """Return the transition that applies to the table with this definition and id."""
        transition = self.transition or None
        return transition if transition and transition.table_id in ("", table_id) else None

    @property
    def attribute_types(self) -> dict[str, str]:
        """The types of all key attributes, of the indexes too."""
        return dict([*self.keys, *(key for index in self.indexes for key in index.keys)])

    def list_attributes(self) -> list[str]:
        """Return the names of all key attributes, in the order in which they were defined."""
        types = self.attribute_types
        names = dict.fromkeys([*(self.attribute_order or ()), *types])
        return [name for name in names if name in types]

    def order_attributes(self, names: Iterable[str]) -> TableDefinition:
        """Return this definition with its key attributes in that order."""
        used = msgspec.structs.replace(self, attribute_order=tuple(names)).list_attributes()
        order = msgspec.UNSET if used == [*self.attribute_types] else tuple(used)
        return msgspec.structs.replace(self, attribute_order=order)

    def to_spec(self) -> TableSpec:
        """Return the catalog entry that implements this definition."""
        ttl, metadata = self.ttl_attribute, msgspec.to_builtins(self)
        if settings := {name: metadata.pop(name) for name in _TAGGED_FIELDS if name in metadata}:
            metadata["tags"] = self.tags | {_SETTINGS_TAG: msgspec.json.encode(settings).decode()}
        return TableSpec(
            indexes=tuple(map(_build_index, self.indexes)),
            change_log=self.stream_view is not None,
            expiry=None if ttl is None else Field((ttl, "N"), "number"),
            metadata=metadata,
        )


def is_definition(metadata: Any) -> bool:
    """Return whether a catalog entry is a DynamoDB table, rather than a native one."""
    if not (isinstance(metadata, dict) and metadata.get("api") == "dynamodb"):
        return False
    try:  # A native table's administrator can store any metadata.
        definition = load_definition(metadata)
    except msgspec.DecodeError, RecursionError:
        return False
    return _is_valid_key(definition.keys, 1, 1) and all(
        _is_valid_key(index.keys, index.partition_count, COMPOSITE_FIELDS_MAX)
        for index in definition.indexes
    )


def _is_valid_key(keys: Keys, partition_count: int, count_max: int) -> bool:
    fits = 0 < partition_count <= count_max and 0 <= len(keys) - partition_count <= count_max
    return fits and all(type in ("S", "N", "B") for _, type in keys)


def load_definition(metadata: Any) -> TableDefinition:
    """Invert `to_spec`."""
    definition = msgspec.convert(metadata, TableDefinition)
    if _SETTINGS_TAG not in definition.tags:
        return definition
    tags = dict(definition.tags)
    settings = msgspec.json.decode(tags.pop(_SETTINGS_TAG), type=dict[str, Any])
    return msgspec.convert(metadata | settings | {"tags": tags}, TableDefinition)


def build_schema(keys: Keys, partition_count: int = 1) -> KeySchema:
    """Return the schema that checks and encodes these keys."""
    return KeySchema(tuple(KeyAttribute(*key) for key in keys), partition_count)


def _build_index(index: IndexDefinition) -> Index:
    partition = [build_field(*key, 2048) for key in index.keys[: index.partition_count]]
    sort = [build_field(*key, 1024) for key in index.keys[index.partition_count :]]
    return Index(index.name, join_fields(partition), join_fields(sort))


def build_field(name: str, type: str, bytes_max: int | None = None) -> Field:
    """Return the part of a stored item that holds a key attribute."""
    if type == "N":
        return Field((name, type), "number")
    return Field((name, type), "string" if type == "S" else "base64", bytes_max)
