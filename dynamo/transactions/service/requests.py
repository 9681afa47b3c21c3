"""The requests and replies of the service. Class and field names are a wire format.

Values are bytes in the default codec, also in the `metadata` of definitions. None means missing.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Literal, TypeAlias

from msgspec import Struct

from dynamo.codecs.values import MSGPACK, decode_value, encode_value
from dynamo.model.transactional_regions import Regions
from dynamo.transactions.schema import Field, LogInfo, TableInfo, TableSpec
from dynamo.transactions.storage.envelope import pack

MISSING_ETAG = b"missing"
"""The etag of a missing item."""
SWEEP_TIMEOUT_MS = 7 * 86_400_000
"""A sweep reads a whole table. Each of its steps has a short deadline, so a stalled one ends."""


class _Request(Struct, frozen=True, tag=True, omit_defaults=True):
    pass


class Item(Struct, frozen=True, omit_defaults=True):
    """Names an item. `table_id` excludes a later table of that name."""

    table: str
    key: bytes
    sort_key: bytes = b""
    table_id: str | None = None


class Comparison(Struct, frozen=True):
    """Compares the part of an item's value at `path`, which is None if it is missing."""

    path: tuple[str, ...]
    operator: Literal["eq", "ne", "lt", "le", "gt", "ge"]
    value: bytes


class Change(Struct, frozen=True, omit_defaults=True):
    """One action of a transaction, which applies only if all its conditions hold."""

    item: Item
    action: Literal["put", "delete", "check"]
    value: bytes | None = None
    etag: bytes | None = None
    exists: bool | None = None
    comparisons: tuple[Comparison, ...] = ()
    returns_old: bool = False


class Get(_Request, frozen=True):
    """Replies with the value."""

    item: Item


class Read(_Request, frozen=True):
    """Replies with an Outcome that has the values at one moment."""

    items: tuple[Item, ...]


class Write(_Request, frozen=True):
    """Replies with an Outcome that has the old values. Token and fingerprint are digests."""

    changes: tuple[Change, ...]
    token: bytes = b""
    fingerprint: bytes = b""


class Reason(Struct, frozen=True):
    """Why an action failed: an error's kind and message, and after a condition the item's etag."""

    kind: str
    message: str
    etag: bytes = b""


class Outcome(Struct, frozen=True):
    """With `reasons`, one per item, the transaction was cancelled."""

    values: tuple[bytes | None, ...] = ()
    reasons: tuple[Reason | None, ...] = ()
    is_replay: bool = False


class Row(Struct, frozen=True, array_like=True):
    key: bytes
    sort_key: bytes
    value: bytes | None
    order: int = 0
    """In `after`: the only order in which it continues a scan, or 0 for any."""


class Select(_Request, frozen=True):
    """A query or, without `key`, a scan. Replies with Rows."""

    table: str
    limit: int
    table_id: str | None = None
    index: str | None = None
    key: bytes | None = None
    """An encoded value, as are the bounds."""
    bounds: dict[str, bytes] = {}
    reverse: bool = False
    segment: int = 0
    segments: int = 1
    after: Row | None = None


class Rows(Struct, frozen=True):
    """`after` continues the selection, unless it has ended. `rows` may be empty before that."""

    rows: list[Row]
    after: Row | None
    order: int = 0
    fields: tuple[Field, ...] = ()
    """See `RecordPage` for both."""


class ListLogs(_Request, frozen=True):
    """Replies with a list of LogInfo."""

    table: str | None


class ReadLog(_Request, frozen=True):
    """Replies with a LogPage or, with `from_end`, an empty one at the shard's newest record."""

    table: str
    log_id: str
    shard: int
    after: int | None = None
    limit: int = 1
    from_end: bool = False


class ListTables(_Request, frozen=True):
    """Replies with the names of the tables on which the caller has a grant."""


class Describe(_Request, frozen=True):
    """Replies with a TableInfo, as do the table changes."""

    table: str
    cached: bool = False


class MeasureBackfill(_Request, frozen=True):
    """Replies with a BackfillProgress or None."""

    table: str


class DescribeRegions(_Request, frozen=True):
    """Replies with a TableRegions."""

    table: str


class Create(_Request, frozen=True):
    table: str
    spec: TableSpec
    regions: Regions = ()


class Move(_Request, frozen=True):
    table: str
    regions: Regions


class Alter(_Request, frozen=True):
    table: str
    spec: TableSpec
    etag: bytes | None = None


class Drop(_Request, frozen=True):
    table: str
    etag: bytes | None = None
    readers: bytes = b""


class Sweep(_Request, frozen=True):
    """Does a table's upkeep at once."""

    table: str


class Flush(_Request, frozen=True):
    """Waits, at most until the deadline, for the node to publish the changes that it made."""


TableChange: TypeAlias = Create | Alter | Move | Drop
Mutation: TypeAlias = Write | TableChange
"""The requests whose outcome is unknown if their reply is lost."""
Request: TypeAlias = (
    Get
    | Read
    | Select
    | ListLogs
    | ReadLog
    | ListTables
    | Describe
    | DescribeRegions
    | MeasureBackfill
    | Sweep
    | Flush
    | Mutation
)


def is_only_checks(changes: tuple[Change, ...]) -> bool:
    return all(each.action == "check" for each in changes)


def encode(value: Any) -> bytes | None:
    """Raises CannotEncode."""
    return None if value is None else encode_value(MSGPACK, value)


def decode(payload: object) -> Any:
    """Raises CannotDecode."""
    return None if payload is None else decode_value(MSGPACK, payload)  # type: ignore[arg-type]


def compute_etag(payload: bytes | None) -> bytes:
    """Return what identifies an encoded value in a condition."""
    return MISSING_ETAG if payload is None else blake2b(payload, digest_size=16).digest()


def compute_spec_etag(spec: TableSpec, table_id: str) -> bytes:
    """Return what identifies a definition, whose metadata is encoded."""
    return compute_etag(pack((table_id, spec)))


def convert_log(log: LogInfo, convert: Callable[[Any], Any]) -> LogInfo:
    """Apply `encode` or `decode` to a log's metadata."""
    return log._replace(metadata=convert(log.metadata))


def convert_spec(spec: TableSpec, convert: Callable[[Any], Any]) -> TableSpec:
    """Apply `encode` or `decode` to a spec's metadata."""
    return spec._replace(metadata=convert(spec.metadata))


def convert_info(info: TableInfo, convert: Callable[[Any], Any]) -> TableInfo:
    """Apply `encode` or `decode` to all metadata of a table."""
    logs = tuple(convert_log(log, convert) for log in info.logs)
    return info._replace(spec=convert_spec(info.spec, convert), logs=logs)
