"""A table's entry in the catalog.

Each new index and each switch of the change log starts a *generation*. `filled` is the newest
generation that a backfill has brought every item up to.
"""

from typing import Final, Literal, cast

from msgspec import UNSET, Struct, UnsetType, json

from dynamo.codecs.values import MSGPACK, decode_value
from dynamo.model.transactional_regions import Regions
from dynamo.transactions.field_types import EXTENDED_TYPES
from dynamo.transactions.schema import (
    Composite,
    Field,
    FieldType,
    Index,
    LogInfo,
    LogState,
    TableInfo,
    TableSpec,
    list_declared_fields,
    list_fields,
)

RETENTION_MS = 86_400_000
"""How long a change log keeps its records."""

StoredField = tuple[tuple[str, ...], FieldType, int | None]
_COMPOSITE: Final = 0
"""As `bytes_max`, it marks a key whose path has its fields in JSON."""
_UNREADABLE: Final = b"\xc1"
"""Starts the stored metadata of a table with such a key, and appears twice if a field has an
extended type. It is invalid MessagePack, so a release that lacks the feature cannot open it."""
_EXTENDED: Final = -1
"""As `bytes_max`, it marks a field whose path starts with its extended type."""


class IndexDefinition(Struct, frozen=True):
    id: int
    """Never reused within a table."""
    generation: int
    name: str
    partition: StoredField | None
    sort: StoredField | None

    @classmethod
    def build(cls, id: int, generation: int, index: Index) -> IndexDefinition:
        """Convert a normalized index."""
        return cls(id, generation, index.name, _store_key(index.partition), _store_key(index.sort))

    def describe(self) -> Index:
        return Index(self.name, _load_key(self.partition), _load_key(self.sort))


class LogDefinition(Struct, frozen=True):
    id: str
    table_id: str
    created_ms: int
    generation: int
    shards: int
    metadata: bytes
    closed_generation: int = 0
    closed_ms: int = 0
    readers: bytes = b""
    first: int | UnsetType = UNSET
    """After a torn rewind, the sequence number below which records are void."""


class Definition(Struct, frozen=True):
    id: str
    state: Literal["creating", "active", "deleting", "deleted"]
    """The entry of a deleted table stays for as long as it has logs."""
    created_ms: int
    generation: int = 1
    filled: int = 1
    indexes: tuple[IndexDefinition, ...] = ()
    last_index_id: int = 0
    logs: tuple[LogDefinition, ...] = ()
    """Oldest first, including those of earlier tables of this name."""
    expiry: StoredField | None = None
    metadata: bytes = b"\xc0"
    regions: Regions | UnsetType = UNSET
    """While the table is being created, where it is to be kept. Later, only the schema knows."""

    @property
    def log(self) -> LogDefinition | None:
        """The log that records new changes."""
        return self.logs[-1] if self.logs and not self.logs[-1].closed_ms else None

    def describe(self, name: str) -> TableInfo:
        indexes = tuple(index.describe() for index in self.indexes)
        metadata = decode_value(MSGPACK, self.metadata.lstrip(_UNREADABLE))
        return TableInfo(
            name,
            self.id,
            "deleting" if self.state == "deleted" else self.state,
            self.created_ms,
            self.generation,
            TableSpec(indexes, self.log is not None, load_field(self.expiry), metadata),
            frozenset(index.name for index in self.indexes if index.generation > self.filled),
            tuple(self.describe_log(name, log) for log in self.logs if log.table_id == self.id),
        )

    def describe_log(self, name: str, log: LogDefinition) -> LogInfo:
        state: LogState
        if log.table_id != self.id or self.state == "deleted":
            state = "disabled"
        elif log.closed_ms:
            state = "disabling" if log.closed_generation > self.filled else "disabled"
        else:
            state = "enabling" if log.generation > self.filled else "enabled"
        metadata = decode_value(MSGPACK, log.metadata)
        return LogInfo(
            name, log.table_id, log.id, log.created_ms, state, log.shards, metadata, log.readers
        )

    def list_retained_logs(self, wall_ms: int) -> tuple[LogDefinition, ...]:
        return tuple(
            log for log in self.logs if not log.closed_ms or wall_ms < log.closed_ms + RETENTION_MS
        )


def load_field(field: StoredField | None) -> Field | None:
    if field is not None and field[2] == _EXTENDED and field[0]:
        return Field(field[0][1:], cast(FieldType, field[0][0]))
    return None if field is None else Field(*field)


def store_field(field: Field | str | None) -> StoredField | None:
    """Convert a normalized field."""
    if not isinstance(field, Field):
        return None
    if field.type in EXTENDED_TYPES:
        return (field.type, *field.path), "bytes", _EXTENDED
    return tuple(field.path), field.type, field.bytes_max


def store_metadata(encoded: bytes, spec: TableSpec) -> bytes:
    """Return `Definition.metadata` for a normalized spec and its encoded metadata."""
    if has_extended_type(spec):
        return 2 * _UNREADABLE + encoded
    return _UNREADABLE + encoded if has_composite_key(spec) else encoded


def has_composite_key(spec: TableSpec) -> bool:
    return any(isinstance(key, Composite) for index in spec.indexes for key in index[1:])


def has_extended_type(spec: TableSpec) -> bool:
    return any(field.type in EXTENDED_TYPES for field in list_declared_fields(spec))


def _store_key(key: Field | Composite | str | None) -> StoredField | None:
    if isinstance(key, Composite):
        path = tuple(json.encode(store_field(field)).decode() for field in list_fields(key))
        return path, "bytes", _COMPOSITE
    return store_field(key)


def _load_key(key: StoredField | None) -> Field | Composite | None:
    if key is not None and key[2] == _COMPOSITE:
        fields = (load_field(json.decode(each, type=StoredField)) for each in key[0])
        return Composite(tuple(filter(None, fields)))
    return load_field(key)
