"""What is said of many items at once (dynamo.coordination.batch).

BatchPut, BatchGet ─▶ BatchResponse         to a coordinator: what each single request would be told
ReplicaGets ────────▶ ReplicaRecords    to a replica, from a client that coordinates its own reads
ReplicaPuts ────────▶ ReplicaPutsStored     from a coordinator, items with the same owners
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.messages.registry import Recovery, declare
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import ItemKey, OperationId, TableId
from dynamo.util.tuples import has_types

BATCH_ITEMS_MAX: Final = 1000
"""Items of one batch. Raising it: longer waits for the first answer; callers can send several."""
BATCH_BYTES_MAX = 16 << 20
"""Their values together. Raising it: more memory here and at the nodes."""

ITEMS_AT_ONCE_MAX: Final = 128
"""Items in one message. Raising it: fewer messages, and longer pauses of a node's event loop (some
50 us an item); lowering it: the reverse."""
BYTES_AT_ONCE_TARGET = 1 << 20
"""A message is full when its values have so many bytes; one item may exceed it."""
ANSWERS_BYTES_MAX = 15 << 20
"""What a coordinator's answer to a BatchGet holds; items beyond are refused and can be read alone.
Above it, answers might fit in no frame; lowering it refuses more batches of large values."""

WriteOfBatch: TypeAlias = tuple[bytes, bytes, bytes | None, bytes | None, OperationId, bool, int]
"""Key, sort key, context, payload, operation, whether it was tried before, ttl_ms: as in a Put."""

_WRITE: Final = (bytes, bytes, bytes, bytes, bytes, bool, int)
_WRITE_LESS: Final = (bytes, bytes, type(None), type(None), bytes, bool, int)
"""Without a context, or a payload."""
_RECORD: Final = (bytes, bytes, bytes)


def _holds_writes(raw: tuple[Any, ...]) -> bool:
    return len(raw[5]) <= ITEMS_AT_ONCE_MAX and all(
        type(write) is tuple and has_types(write, _WRITE, _WRITE_LESS) for write in raw[5]
    )


def _holds_items(raw: tuple[Any, ...]) -> bool:
    return len(raw[5]) <= ITEMS_AT_ONCE_MAX and all(
        type(item) is tuple and tuple(map(type, item)) == (bytes, bytes) for item in raw[5]
    )


def _holds_answers(raw: tuple[Any, ...]) -> bool:
    return all(type(answer) is tuple for answer in raw[2])


def _holds_keys(raw: tuple[Any, ...]) -> bool:
    return 0 <= raw[2] <= len(raw[3]) <= ITEMS_AT_ONCE_MAX and all(
        type(key) is bytes and len(key) >= ITEM_KEY_BYTES_MIN for key in raw[3]
    )


def _holds_found(raw: tuple[Any, ...]) -> bool:
    return all(record is None or type(record) is bytes for record in raw[2]) and all(
        type(place) is int for place in raw[3]
    )


def _holds_records(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) <= ITEMS_AT_ONCE_MAX and all(
        type(item) is tuple
        and has_types(item, _RECORD, _RECORD)
        and len(item[0]) >= ITEM_KEY_BYTES_MIN
        for item in raw[2]
    )


def _holds_places(raw: tuple[Any, ...]) -> bool:
    return all(type(place) is int and place >= 0 for place in (*raw[3], *raw[4]))


class BatchPut(NamedTuple):
    """Many puts into one table; each has its own fate."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    writes: tuple[WriteOfBatch, ...]
    w: int
    strict: bool = False


BATCH_PUT = declare(
    BatchPut, 80, check=_holds_writes, from_clients=True, recovery=Recovery.SLOPPY_ONLY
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


BATCH_GET = declare(
    BatchGet, 81, check=_holds_items, from_clients=True, recovery=Recovery.SLOPPY_ONLY
)


class BatchResponse(NamedTuple):
    """For each item, in order, the whole message (PutResponse, GetResponse or Failed) that a single request
    would have been answered with."""

    kind: int
    id: int
    answers: tuple[tuple[Any, ...], ...]


BATCH_RESPONSE = declare(BatchResponse, 82, check=_holds_answers)


class ReplicaGets(NamedTuple):
    """Of the first `brief` items your record's digest, of the others the record."""

    kind: int
    id: int
    brief: int
    keys: tuple[ItemKey, ...]


REPLICA_GETS = declare(
    ReplicaGets,
    83,
    check=_holds_keys,
    from_clients=True,
    epoch_check=True,
    recovery=Recovery.REFUSE,
)


class ReplicaRecords(NamedTuple):
    """In the order of the question, as far as a message goes; None where I hold nothing. `refused`:
    where in that order are items for which I do not count."""

    kind: int
    id: int
    found: tuple[bytes | None, ...]
    refused: tuple[int, ...]


REPLICA_RECORDS = declare(ReplicaRecords, 84, check=_holds_found)


def runs_of(sizes: Sequence[int]) -> list[tuple[int, int]]:
    """(first, end) of runs of neighbours that each go into one message."""
    runs: list[tuple[int, int]] = []
    first = size = 0
    for place, more in enumerate(sizes):
        if place > first and (
            size + more > BYTES_AT_ONCE_TARGET or place - first >= ITEMS_AT_ONCE_MAX
        ):
            runs.append((first, place))
            first, size = place, 0
        size += more
    if first < len(sizes):
        runs.append((first, len(sizes)))
    return runs


class ReplicaPuts(NamedTuple):
    """As many ReplicaPuts: key, record and base of each."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes, bytes], ...]


REPLICA_PUTS = declare(ReplicaPuts, 85, check=_holds_records, epoch_check=True)


class ReplicaPutsStored(NamedTuple):
    """All are durable here, but for those at the places `refused`; of those `merged` I knew more.
    `whole`: as in ReplicaStored."""

    kind: int
    id: int
    whole: bool
    merged: tuple[int, ...]
    refused: tuple[int, ...]


REPLICA_PUTS_STORED = declare(ReplicaPutsStored, 86, check=_holds_places)
