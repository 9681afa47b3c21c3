"""What is said when items are read in the order of their keys (dynamo.coordination.reads.query).

client ── Query ────────▶ coordinator ── ReplicaQuery ──▶ R replicas
       ◀─ QueryResponse ──── one page ◀───── ReplicaRange, or ReplicaSame, or ReplicaRefused
client ── QueryKeys ────▶ the same for a strong table, with RegisterQuery to the replicas
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

import mmh3

from dynamo.messages.registry import Recovery, declare
from dynamo.messages.strong import version_context
from dynamo.model.keys import ITEM_KEY_BYTES_MIN, partition_of_key, table_bounds, table_of_key
from dynamo.model.types import ItemKey, Stamp
from dynamo.records.codec import DIGEST_BYTES

NO_VOTE: Final = b""
"""In a ReplicaRange of a strong table: the replica has the key but cannot vouch for its value."""

PageItem: TypeAlias = tuple[ItemKey, tuple[bytes, ...], bytes]
"""Key, values and context. In a strong table the context is the version."""


def _is_span(after: bytes, until: bytes) -> bool:
    """Whether both bounds are of one table in one partition."""
    if len(after) < 6 or after[:6] == b"\xff" * 6:
        return False
    of = partition_of_key(ItemKey(after)), table_of_key(ItemKey(after))
    return until <= table_bounds(*of)[1]


def _asks(raw: tuple[Any, ...]) -> bool:
    return raw[7] > 0 and raw[8] >= 0 and _is_span(raw[4], raw[5])


def _asks_keys(raw: tuple[Any, ...]) -> bool:
    return raw[7] > 0 and _is_span(raw[4], raw[5])


def _asks_replica(raw: tuple[Any, ...]) -> bool:
    return raw[5] > 0 and _is_span(raw[2], raw[3])


def _holds_records(raw: tuple[Any, ...]) -> bool:
    return (bool(raw[2]) or not raw[3]) and all(
        type(item) is tuple
        and tuple(map(type, item)) == (bytes, bytes)
        and len(item[0]) >= ITEM_KEY_BYTES_MIN
        for item in raw[2]
    )


def _holds_values(raw: tuple[Any, ...]) -> bool:
    return all(
        type(item) is tuple
        and tuple(map(type, item)) == (bytes, tuple, bytes)
        and len(item[0]) >= ITEM_KEY_BYTES_MIN
        and all(type(payload) is bytes for payload in item[1])
        for item in raw[2]
    )


class Query(NamedTuple):
    """The live items of a span (dynamo.model.ranges), one page; `limit`: so many at most. `r` 0 means the
    table's."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    after: ItemKey
    until: ItemKey
    reverse: bool
    limit: int
    r: int


QUERY = declare(Query, 70, check=_asks, from_clients=True, recovery=Recovery.REFUSE)


class QueryKeys(NamedTuple):
    """One page of a strong table. An item returned without a value is unresolved: the caller
    reads it with a StrongGet (dynamo.operations.strong_pages)."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    after: ItemKey
    until: ItemKey
    reverse: bool
    limit: int


QUERY_KEYS = declare(QueryKeys, 74, check=_asks_keys, from_clients=True)


class QueryResponse(NamedTuple):
    """Key, siblings and context of each item. The page ends at `upto`, with items or without;
    empty: with the span."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, tuple[bytes, ...], bytes], ...]
    upto: ItemKey
    stamp: Stamp


QUERY_RESPONSE = declare(QueryResponse, 71, check=_holds_values)


class ReplicaQuery(NamedTuple):
    """Your records of a span, until `limit` of them have a value. `known` is the digest of an
    answer that the asker has (empty: of none): then say only Same if yours is equal."""

    kind: int
    id: int
    after: ItemKey
    until: ItemKey
    reverse: bool
    limit: int
    known: bytes


REPLICA_QUERY = declare(
    ReplicaQuery, 72, check=_asks_replica, epoch_check=True, recovery=Recovery.REFUSE
)


class RegisterQuery(NamedTuple):
    """A ReplicaQuery for a strong table, answered with votes in place of records. Protocol 10."""

    kind: int
    id: int
    after: ItemKey
    until: ItemKey
    reverse: bool
    limit: int
    known: bytes
    epoch: int


REGISTER_QUERY = declare(RegisterQuery, 160, check=_asks_replica)


class VoteCodec(Protocol):
    """The format of those votes (dynamo.strong.page_votes)."""

    def encode(self, register_key: ItemKey, record: bytes) -> bytes:
        """Return this node's vote for a stored register, or NO_VOTE."""

    def decode(self, vote: bytes) -> tuple[int, bytes | None] | None:
        """Return the version and value, or None if the item needs a read of its own."""


def strong_item(key: ItemKey, version: int, payload: bytes | None) -> PageItem:
    """Return one version of a strong item in the form that pages use."""
    return key, () if payload is None else (payload,), version_context(version)


class ReplicaRange(NamedTuple):
    """Keys and records in the span's order; `more`: there may be others behind the last one."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes], ...]
    more: bool


REPLICA_RANGE = declare(ReplicaRange, 73, check=_holds_records)


def digest_of(items: Sequence[tuple[ItemKey, bytes]], more: bool) -> bytes:
    """Equal for two answers of replicas that hold the same bytes."""
    parts = [part for key, record in items for part in (key, record[:DIGEST_BYTES])]
    digest: bytes = mmh3.mmh3_x64_128_digest(b"".join((*parts, bytes([more]))))
    return digest
