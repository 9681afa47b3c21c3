"""Messages for range queries (dynamo.coordination.reads.query).

Query, QueryKeys ────────────▶ QueryResponse
ReplicaQuery, RegisterQuery ─▶ ReplicaRange, ReplicaSame or ReplicaRefused
HintQuery ───────────────────▶ ReplicaRange or ReplicaRefused
EmptyCheck ──────────────────▶ EmptyCount or ReplicaRefused
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

import mmh3

from dynamo.messages.permissions import READ_RANGE
from dynamo.messages.registry import Recovery, declare
from dynamo.messages.strong import version_context
from dynamo.messages.ttl import NOT_REPORTED
from dynamo.messages.validation import are_all, are_records, check_query_response
from dynamo.model.keys import partition_of_key, table_bounds, table_of_key
from dynamo.model.pr import NO_PR
from dynamo.model.types import ItemKey, PartitionId, Stamp, TableId
from dynamo.records.codec import DIGEST_BYTES

NO_VOTE: Final = b""
"""In a ReplicaRange of a strong table: the replica has the key but cannot vouch for its value."""

EMPTY_CHECK_PARTITIONS_MAX: Final = 256
"""Partitions in an EmptyCheck. Each costs its owner a seek on the event loop."""

PageItem: TypeAlias = tuple[ItemKey, tuple[bytes, ...], bytes]
"""Key, values and context. In a strong table the context is the version."""
Expiries: TypeAlias = dict[ItemKey, int]
"""`GetResponse.expires_ms` by key. An item that never expires may be left out."""


def _is_key_range(after: bytes, until: bytes) -> bool:
    """Return whether both bounds lie within one table and partition."""
    if len(after) < 6 or after[:6] == b"\xff" * 6:
        return False
    prefix = partition_of_key(ItemKey(after)), table_of_key(ItemKey(after))
    return until <= table_bounds(*prefix)[1]


def _check_query(raw: tuple[Any, ...]) -> bool:
    return raw[7] > 0 and raw[8] >= 0 and _is_key_range(raw[4], raw[5])


def _check_query_keys(raw: tuple[Any, ...]) -> bool:
    return raw[7] > 0 and _is_key_range(raw[4], raw[5])


def _check_replica_query(raw: tuple[Any, ...]) -> bool:
    return raw[5] > 0 and _is_key_range(raw[2], raw[3])


def _check_records(raw: tuple[Any, ...]) -> bool:
    return (bool(raw[2]) or not raw[3]) and are_records(raw[2])


def _check_partitions(raw: tuple[Any, ...]) -> bool:
    return len(raw[4]) <= EMPTY_CHECK_PARTITIONS_MAX and are_all(raw[4], int)


class Query(NamedTuple):
    """Request up to `limit` live items of a key range. `r` 0 selects the table's R."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    after: ItemKey
    until: ItemKey
    reverse: bool
    limit: int
    r: int
    pr: int = NO_PR
    """See `dynamo.model.pr`; a scan ignores it."""


QUERY = declare(
    Query,
    70,
    check=_check_query,
    from_clients=True,
    permission=READ_RANGE,
    recovery=Recovery.REFUSE,
    absent=(NO_PR,),
)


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


QUERY_KEYS = declare(
    QueryKeys, 74, check=_check_query_keys, from_clients=True, permission=READ_RANGE
)


class QueryResponse(NamedTuple):
    """Key, siblings and context of each item.

    The page, which may have no items, ends at `upto`; that is empty at the end of the range. In a
    scan it may instead lie in a later partition: the table is empty up to that partition's end.
    """

    kind: int
    id: int
    items: tuple[tuple[ItemKey, tuple[bytes, ...], bytes], ...]
    upto: ItemKey
    stamp: Stamp
    expiries: Expiries | None = None
    """None if the page reports none."""


QUERY_RESPONSE = declare(QueryResponse, 71, check=check_query_response, absent=(None,))
PARTIAL_QUERY_RESPONSE = declare(QueryResponse, 641, check=check_query_response)
"""From fewer owners than the page's quorum. It answers only a request that has a `pr`."""


def collect_expiries(page: QueryResponse) -> Expiries:
    """Return a page's expiries, which are NOT_REPORTED if it has none."""
    if page.expiries is None:
        return {key: NOT_REPORTED for key, _, _ in page.items}
    return page.expiries


class ReplicaQuery(NamedTuple):
    """Request a replica's records in a range, up to `limit` live ones.

    `known` is empty or a page digest; if that matches, the response is ReplicaSame.
    """

    kind: int
    id: int
    after: ItemKey
    until: ItemKey
    reverse: bool
    limit: int
    known: bytes


REPLICA_QUERY = declare(
    ReplicaQuery, 72, check=_check_replica_query, epoch_check=True, recovery=Recovery.REFUSE
)


class RegisterQuery(NamedTuple):
    """A ReplicaQuery for a strong table, answered with votes in place of records."""

    kind: int
    id: int
    after: ItemKey
    until: ItemKey
    reverse: bool
    limit: int
    known: bytes
    epoch: int


REGISTER_QUERY = declare(RegisterQuery, 160, check=_check_replica_query)


class HintQuery(NamedTuple):
    """Request a fallback node's first hints in a range."""

    kind: int
    id: int
    after: ItemKey
    until: ItemKey
    reverse: bool


HINT_QUERY = declare(
    HintQuery,
    642,
    check=lambda raw: _is_key_range(raw[2], raw[3]),
    epoch_check=True,
    recovery=Recovery.REFUSE,
)


class EmptyCheck(NamedTuple):
    """Ask how many of these partitions, from the first, have no row of a table."""

    kind: int
    id: int
    epoch: int
    table: TableId
    partitions: tuple[PartitionId, ...]


EMPTY_CHECK = declare(
    EmptyCheck, 188, check=_check_partitions, recovery=Recovery.REFUSE, epoch_check=True
)


class EmptyCount(NamedTuple):
    """The number of consecutive empty partitions, up to one that the replica cannot serve."""

    kind: int
    id: int
    empty: int


EMPTY_COUNT = declare(EmptyCount, 189, check=lambda raw: raw[2] >= 0)


class VoteCodec(Protocol):
    """The format of those votes (dynamo.strong.page_votes)."""

    def encode(self, register_key: ItemKey, record: bytes) -> bytes:
        """Return this node's vote for a stored register, or NO_VOTE."""

    def decode(self, vote: bytes) -> tuple[int, bytes | None, int] | None:
        """Return the version, value and expiry, or None if the item needs a read of its own."""


def strong_item(key: ItemKey, version: int, payload: bytes | None) -> PageItem:
    """Return one version of a strong item in the form that pages use."""
    return key, () if payload is None else (payload,), version_context(version)


class ReplicaRange(NamedTuple):
    """Keys and records in query order. `more`: the response is truncated."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes], ...]
    more: bool


REPLICA_RANGE = declare(ReplicaRange, 73, check=_check_records)


def digest_of(items: Sequence[tuple[ItemKey, bytes]], more: bool) -> bytes:
    """Return a digest that is equal for identical replica responses."""
    parts = [key + record[:DIGEST_BYTES] for key, record in items]
    digest: bytes = mmh3.mmh3_x64_128_digest(b"".join((*parts, bytes([more]))))
    return digest
