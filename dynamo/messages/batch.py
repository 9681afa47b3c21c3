"""Messages for batches (dynamo.coordination.batch).

BatchPut, BatchGet ─▶ BatchResponse       client to coordinator
ReplicaGets ────────▶ ReplicaRecords      client or coordinator to replica
ReplicaPuts ────────▶ ReplicaPutsStored   coordinator to replica
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.messages.permissions import READ_BATCH, READ_STORED_KEYS, WRITE_BATCH
from dynamo.messages.registry import Recovery, declare
from dynamo.messages.validation import (
    are_all,
    are_batch_writes,
    are_keyed_rows,
    are_keys,
    are_optional_bytes,
    are_rows,
)
from dynamo.model.pr import NO_PR
from dynamo.model.types import ItemKey, NodeId, OperationId, TableId

BATCH_ITEMS_MAX: Final = 1000
"""Items per batch call. Raising it: a longer wait for the first result."""
BATCH_BYTES_MAX = 16 << 20
"""Total value bytes per batch call. Raising it: more memory in the client and the nodes."""

ITEMS_AT_ONCE_MAX: Final = 128
"""Items per message. Raising it: fewer messages; lowering it: shorter event loop pauses on the node
(about 50 µs per item)."""
BYTES_AT_ONCE_TARGET = 1 << 20
"""Value bytes at which a message is full; one item may exceed it."""
ANSWERS_BYTES_MAX = 15 << 20
"""Value bytes per BatchGet response; further items fail and can be read singly. Raising it: a
response may not fit in a frame; lowering it: more batches of large values fail."""

BatchWriteFields: TypeAlias = tuple[
    bytes, bytes, bytes | None, bytes | None, OperationId, bool, int
]
"""Key, sort key, context, payload, operation, retried, ttl_ms; see `Put`."""


def _check_put(raw: tuple[Any, ...]) -> bool:
    return len(raw[5]) <= ITEMS_AT_ONCE_MAX and are_batch_writes(raw[5])


def _check_get(raw: tuple[Any, ...]) -> bool:
    return len(raw[5]) <= ITEMS_AT_ONCE_MAX and are_rows(raw[5], (bytes, bytes))


def _check_response(raw: tuple[Any, ...]) -> bool:
    return are_all(raw[2], tuple)


def _check_replica_gets(raw: tuple[Any, ...]) -> bool:
    return 0 <= raw[2] <= len(raw[3]) <= ITEMS_AT_ONCE_MAX and are_keys(raw[3])


def _check_replica_records(raw: tuple[Any, ...]) -> bool:
    return are_optional_bytes(raw[2]) and are_all(raw[3], int)


def _check_replica_puts(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) <= ITEMS_AT_ONCE_MAX and are_keyed_rows(raw[2], (bytes, bytes, bytes))


def _check_stored(raw: tuple[Any, ...]) -> bool:
    return all(type(index) is int and index >= 0 for index in (*raw[3], *raw[4]))


class BatchPut(NamedTuple):
    """Puts into one table, each of which succeeds or fails independently."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    writes: tuple[BatchWriteFields, ...]
    w: int
    strict: bool = False


BATCH_PUT = declare(
    BatchPut,
    80,
    check=_check_put,
    from_clients=True,
    permission=WRITE_BATCH,
    recovery=Recovery.SLOPPY_ONLY,
)


class BatchGet(NamedTuple):
    """Many gets from one table."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    items: tuple[tuple[bytes, bytes], ...]
    """Key and sort key."""
    r: int
    strict: bool = False
    blocking_repair: bool = False
    pr: int = NO_PR


BATCH_GET = declare(
    BatchGet,
    81,
    check=_check_get,
    from_clients=True,
    permission=READ_BATCH,
    recovery=Recovery.SLOPPY_ONLY,
    absent=(NO_PR,),
)


class BatchResponse(NamedTuple):
    """One PutResponse, GetResponse or Failed per item, in request order."""

    kind: int
    id: int
    answers: tuple[tuple[Any, ...], ...]


BATCH_RESPONSE = declare(BatchResponse, 82, check=_check_response)


class ContentionNotice(NamedTuple):
    """Asks a client to pace its bulk work, because others use the node. `id` is 0."""

    kind: int
    id: int


CONTENTION_NOTICE = declare(ContentionNotice, 487)


class ReplicaGets(NamedTuple):
    """Request digests for the first `brief` keys and records for the rest."""

    kind: int
    id: int
    brief: int
    keys: tuple[ItemKey, ...]


REPLICA_GETS = declare(
    ReplicaGets,
    83,
    check=_check_replica_gets,
    from_clients=True,
    permission=READ_STORED_KEYS,
    epoch_check=True,
    recovery=Recovery.REFUSE,
    takes_timeout=True,
)


class CopyGets(NamedTuple):
    """Like `ReplicaGets`, for the merge of any member's record and hints.

    A member in another epoch refuses every item. `absent` and `since_ms` are always empty and 0,
    and remain because the last release expects them.
    """

    kind: int
    id: int
    brief: int
    keys: tuple[ItemKey, ...]
    epoch: int
    absent: tuple[NodeId, ...]
    since_ms: int


COPY_GETS = declare(
    CopyGets, 520, check=lambda raw: _check_replica_gets(raw) and are_all(raw[5], str)
)


class ReplicaRecords(NamedTuple):
    """Results in request order, as many as fit in a message; None for an absent item.

    `refused` indexes the items for which this replica does not count.
    """

    kind: int
    id: int
    found: tuple[bytes | None, ...]
    refused: tuple[int, ...]


REPLICA_RECORDS = declare(ReplicaRecords, 84, check=_check_replica_records)


def split_into_messages(sizes: Sequence[int]) -> list[tuple[int, int]]:
    """Split items of these sizes into (start, end) index ranges that each fit in a message."""
    runs: list[tuple[int, int]] = []
    first = size = 0
    for index, item_size in enumerate(sizes):
        if index > first and (
            size + item_size > BYTES_AT_ONCE_TARGET or index - first >= ITEMS_AT_ONCE_MAX
        ):
            runs.append((first, index))
            first, size = index, 0
        size += item_size
    if first < len(sizes):
        runs.append((first, len(sizes)))
    return runs


class ReplicaPuts(NamedTuple):
    """Several `ReplicaPut`s, as (key, record, base)."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes, bytes], ...]


REPLICA_PUTS = declare(ReplicaPuts, 85, check=_check_replica_puts, epoch_check=True)


class ReplicaPutsStored(NamedTuple):
    """All items are durable except those indexed by `refused`.

    `merged` indexes those merged with other versions. `whole`: see `ReplicaStored`.
    """

    kind: int
    id: int
    whole: bool
    merged: tuple[int, ...]
    refused: tuple[int, ...]


REPLICA_PUTS_STORED = declare(ReplicaPutsStored, 86, check=_check_stored)
