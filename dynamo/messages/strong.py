"""Messages for strong tables (CASPaxos, dynamo.strong).

    StrongPut, StrongGet, StrongTouch ────▶ StrongResponse or Failed
    StrongPuts ───────────────────────────▶ the same for each write, or one Failed
    StrongCount, StrongIncrement ─────────▶ StrongResponse or Failed
    StrongPop, StrongExpire ──────────────▶ StrongResponse or Failed
    StrongPrepare ────────────────────────▶ no response
    PrepareRequest, AcceptorStateRequest ─▶ AcceptorStateResponse
    AcceptRequest ────────────────────────▶ Accepted
    PrepareBatch ─────────────────────────▶ PromiseBatch
    AcceptBatch ──────────────────────────▶ AcceptedBatch
    TombstoneCheck ───────────────────────▶ TombstonesHeld, and then RemoveTombstones

With regions, a node forwards the client's requests to an owner, which first sends StrongReceived.

An acceptor may instead respond with BallotRejected or ReplicaRefused, and may answer any request of
a batch by itself. A ballot is encoded as (ring epoch, counter, proposer).
"""

from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.limits import LARGE_WRITE_BYTES
from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.messages.permissions import READ_ITEM, READ_STORED_KEY, WRITE_BATCH, WRITE_ITEM
from dynamo.messages.registry import declare
from dynamo.messages.ttl import NOT_REPORTED
from dynamo.messages.validation import COUNTER_LIMIT as COUNTER_LIMIT
from dynamo.messages.validation import (
    are_accepts,
    are_all,
    are_keyed_rows,
    are_keys,
    are_prepares,
    are_promises,
    are_strong_writes,
    check_accept,
    check_prepare,
    check_state_request,
    check_state_response,
)
from dynamo.messages.validation import is_ballot as is_ballot
from dynamo.model.types import ItemKey, OperationId, TableId

BallotFields: TypeAlias = tuple[int, int, str]
Tombstone: TypeAlias = tuple[ItemKey, BallotFields]
"""A deleted item and the ballot under which its owners accepted that."""


def _check_tombstones(raw: tuple[Any, ...]) -> bool:
    return are_keyed_rows(raw[-1], (bytes, tuple)) and all(is_ballot(row[1]) for row in raw[-1])


class StrongPut(NamedTuple):
    """Write, or delete if `payload` is None, provided that the item's version is `expected`.

    Special values: -1 matches any version, 0 an absent item, and -2 nothing (an outcome lookup).
    """

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    expected: int
    payload: bytes | None
    operation: OperationId
    retried: bool = False
    """An earlier attempt of this operation may have been applied, or may yet be."""
    ttl_ms: int = 0
    """See `Put`."""


STRONG_PUT = declare(StrongPut, 90, from_clients=True, permission=WRITE_ITEM)


ITEM_ID_SHIFT: Final = 48
BATCHED_VALUE_BYTES_MAX: Final = LARGE_WRITE_BYTES - 1
"""A larger value needs a StrongPut, which the write window paces by its size."""


def _check_puts(raw: tuple[Any, ...]) -> bool:
    is_small = 0 <= raw[1] < 1 << ITEM_ID_SHIFT and 0 < len(raw[5]) <= ITEMS_AT_ONCE_MAX
    return is_small and are_strong_writes(raw[5], BATCHED_VALUE_BYTES_MAX)


class StrongPuts(NamedTuple):
    """The first attempts of several `StrongPut`s.

    Write number n, counted from 1, is answered under `id | n << ITEM_ID_SHIFT` as soon as it ends.
    A Failed under `id` itself means that none was begun.
    """

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    writes: tuple[tuple[bytes, bytes, int, bytes | None, OperationId, int], ...]
    """Key, sort key, expected, payload, operation and ttl_ms."""


STRONG_PUTS = declare(StrongPuts, 424, check=_check_puts, from_clients=True, permission=WRITE_BATCH)


class StrongGet(NamedTuple):
    """A linearizable read."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes


STRONG_GET = declare(StrongGet, 91, from_clients=True, permission=READ_ITEM)


class StrongCount(NamedTuple):
    """A StrongGet that reports the version of a deletion too, until it is collected.

    Two equal responses show that an absent item was not written in between.
    """

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes


STRONG_COUNT = declare(StrongCount, 230, from_clients=True, permission=READ_ITEM)


class StrongTouch(NamedTuple):
    """Extend the expiry to at least `ttl_ms` from now (0: the table's TTL), provided that the
    item's version is `expected` (-1: any)."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    expected: int
    ttl_ms: int
    operation: OperationId = OperationId(b"")
    """Unless it is empty, the touch leaves a receipt."""
    retried: bool = False


STRONG_TOUCH = declare(
    StrongTouch, 99, from_clients=True, permission=WRITE_ITEM, absent=(b"", False)
)


INTEGER_LIMIT: Final = 1 << 63
AS_MSGPACK: Final = 0
AS_DECIMAL: Final = 1
AS_FIELD: Final = 2
"""How a value holds an integer: as msgpack, as ASCII digits, or as eight of its bytes."""


class Increment(NamedTuple):
    """Add `amount` to an item's integer, if the sum is from `minimum` to `maximum`."""

    amount: int
    minimum: int = -INTEGER_LIMIT
    maximum: int = INTEGER_LIMIT - 1
    creates: bool = True
    """Whether a missing item counts as 0. AS_FIELD cannot create one."""
    encoding: int = AS_MSGPACK
    offset: int = 0
    marker: bytes = b""
    """For AS_FIELD, the value has these bytes at `offset`, and then the little-endian integer."""


class StrongIncrement(NamedTuple):
    """Apply an `Increment`.

    The response has the item's number in place of its version and, for AS_FIELD, its current value.
    """

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    amount: int
    minimum: int
    maximum: int
    creates: bool
    encoding: int
    offset: int
    marker: bytes
    ttl_ms: int
    """As in `StrongPut`, but only for a new item."""
    operation: OperationId
    retried: bool = False


INCREMENT_FIELDS: Final = slice(7, 14)
_MARKER_BYTES: Final = 64


def _check_increment(raw: tuple[Any, ...]) -> bool:
    _, _, _, creates, encoding, offset, marker = raw[INCREMENT_FIELDS]
    if encoding == AS_FIELD:
        return not creates and 0 <= offset < 1 << 32 and len(marker) <= _MARKER_BYTES
    return encoding in (AS_MSGPACK, AS_DECIMAL) and not (offset or marker)


STRONG_INCREMENT = declare(
    StrongIncrement, 590, check=_check_increment, from_clients=True, permission=WRITE_ITEM
)


class Pop(NamedTuple):
    """Delete an item, whatever its version, and return its value."""

    read_version: int
    """The caller has this version's value, so it is neither returned nor kept for a retry."""


class Expire(NamedTuple):
    """Give an existing item a new expiry, earlier or later."""

    header: bytes = b""
    """Replaces the first bytes of a value that holds its own expiry."""
    lowest: bytes = b""
    highest: bytes = b""
    """Unless the replaced bytes sort between these two, the verdict is OUT_OF_BOUNDS."""


class Extend(NamedTuple):
    """A touch: an `Expire` that never shortens the expiry, and returns the value."""

    expected: int
    """Unless the item has this version (-1: any), the verdict is OUT_OF_BOUNDS."""


Edit: TypeAlias = Pop | Expire | Extend


class StrongPop(NamedTuple):
    """Apply a `Pop`. The response has the removed version."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    read_version: int
    operation: OperationId
    retried: bool = False


STRONG_POP = declare(StrongPop, 591, from_clients=True, permission=WRITE_ITEM)


class StrongExpire(NamedTuple):
    """Apply an `Expire`."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    header: bytes
    lowest: bytes
    highest: bytes
    ttl_ms: int
    """As in `Put`."""
    operation: OperationId
    retried: bool = False


def _check_expire(raw: tuple[Any, ...]) -> bool:
    return len(raw[7]) == len(raw[8]) == len(raw[9]) <= _MARKER_BYTES


STRONG_EXPIRE = declare(
    StrongExpire, 592, check=_check_expire, from_clients=True, permission=WRITE_ITEM
)


class StrongPrepare(NamedTuple):
    """Run the prepare phase of an item's next write now. A node may ignore it."""

    kind: int
    table: TableId
    key: bytes
    sort_key: bytes


STRONG_PREPARE = declare(StrongPrepare, 315, from_clients=True, permission=WRITE_ITEM)


class StrongResponse(NamedTuple):
    """A `dynamo.strong.register.Verdict`, with the current value for a get or a conflict.

    An applied touch has it too, unless the item has changed since an earlier attempt was applied.
    """

    kind: int
    id: int
    verdict: int
    version: int
    payload: bytes | None
    final: bool
    """Whether every other attempt of the operation must reach the same verdict."""
    expires_ms: int = 0
    """When `payload`, or the value that a put wrote, expires, as in `GetResponse`."""


STRONG_RESPONSE = declare(StrongResponse, 92, absent=(NOT_REPORTED,))


class StrongReceived(NamedTuple):
    """A forwarded request has arrived, and its response will follow."""

    kind: int
    id: int


STRONG_RECEIVED = declare(StrongReceived, 255)


class PrepareRequest(NamedTuple):
    """Paxos phase 1: promise to reject lower ballots."""

    kind: int
    id: int
    key: ItemKey
    ballot: BallotFields


PREPARE_REQUEST = declare(PrepareRequest, 93, check=check_prepare)


class AcceptRequest(NamedTuple):
    """Paxos phase 2, combined with a prepare for the proposer's ballot `next_counter`."""

    kind: int
    id: int
    key: ItemKey
    ballot: BallotFields
    value: bytes
    next_counter: int


ACCEPT_REQUEST = declare(AcceptRequest, 94, check=check_accept)

RESERVE_PREPARE = declare(PrepareRequest, 200, check=check_prepare)
RESERVE_ACCEPT = declare(AcceptRequest, 201, check=check_accept)
"""The phases of a round that adds no data, and may therefore use the disk reserve."""

JOINER_ACCEPT = declare(AcceptRequest, 360, check=check_accept)
"""Repeats an accept that a majority of the old owners has durably accepted. It goes only to a
joining node that has asked for it with the refusal AWAITS_OLD_OWNERS."""
AWAITS_OLD_OWNERS = "is joining, and votes after the old owners"
"""A wire value: do not reword it."""


class AcceptorStateRequest(NamedTuple):
    """Request an acceptor's last accepted value. The sender already has ballot `known`'s value."""

    kind: int
    id: int
    key: ItemKey
    epoch: int
    known: BallotFields


ACCEPTOR_STATE_REQUEST = declare(
    AcceptorStateRequest,
    95,
    check=check_state_request,
    from_clients=True,
    permission=READ_STORED_KEY,
)


class AcceptorStateResponse(NamedTuple):
    """The last accepted ballot, and its value unless the requester has it.

    `voted` is False if the acceptor only copied the value from another owner. A promise for an
    absent register has the null ballot and the table's floor (dynamo.strong.gc.floors).
    """

    kind: int
    id: int
    ballot: BallotFields
    value: bytes | None
    voted: bool = True


ACCEPTOR_STATE_RESPONSE = declare(AcceptorStateResponse, 96, check=check_state_response)


class Accepted(NamedTuple):
    """The accepted value is durable."""

    kind: int
    id: int


ACCEPTED = declare(Accepted, 97)


class BallotRejected(NamedTuple):
    """The acceptor has promised a higher ballot, with this counter."""

    kind: int
    id: int
    counter: int


BALLOT_REJECTED = declare(BallotRejected, 98, check=lambda raw: 0 <= raw[2] < COUNTER_LIMIT)


def _is_batch(raw: tuple[Any, ...]) -> bool:
    return len(raw[1]) <= ITEMS_AT_ONCE_MAX


class PrepareBatch(NamedTuple):
    """Several `PrepareRequest`s of the kind PREPARE_REQUEST."""

    kind: int
    requests: tuple[tuple[Any, ...], ...]


PREPARE_BATCH = declare(
    PrepareBatch, 420, check=lambda raw: _is_batch(raw) and are_prepares(raw[1], PREPARE_REQUEST)
)


class PromiseBatch(NamedTuple):
    """The `AcceptorStateResponse`s to some requests of a `PrepareBatch`."""

    kind: int
    responses: tuple[tuple[Any, ...], ...]


PROMISE_BATCH = declare(
    PromiseBatch,
    421,
    check=lambda raw: _is_batch(raw) and are_promises(raw[1], ACCEPTOR_STATE_RESPONSE),
)


class AcceptBatch(NamedTuple):
    """Several `AcceptRequest`s of the kind ACCEPT_REQUEST."""

    kind: int
    requests: tuple[tuple[Any, ...], ...]


ACCEPT_BATCH = declare(
    AcceptBatch, 422, check=lambda raw: _is_batch(raw) and are_accepts(raw[1], ACCEPT_REQUEST)
)


class AcceptedBatch(NamedTuple):
    """The values of these requests of an `AcceptBatch` are durable."""

    kind: int
    ids: tuple[int, ...]


ACCEPTED_BATCH = declare(
    AcceptedBatch, 423, check=lambda raw: _is_batch(raw) and are_all(raw[1], int)
)


class TombstoneCheck(NamedTuple):
    """Ask an owner which of these it has durably accepted last."""

    kind: int
    id: int
    epoch: int
    tombstones: tuple[Tombstone, ...]


TOMBSTONE_CHECK = declare(TombstoneCheck, 185, check=_check_tombstones)


class TombstonesHeld(NamedTuple):
    """The items for which the owner has that tombstone."""

    kind: int
    id: int
    keys: tuple[ItemKey, ...]


TOMBSTONES_HELD = declare(TombstonesHeld, 186, check=lambda raw: are_keys(raw[2]))


class RemoveTombstones(NamedTuple):
    """Every owner has had these tombstones: remove the registers that have not changed since."""

    kind: int
    epoch: int
    tombstones: tuple[Tombstone, ...]


REMOVE_TOMBSTONES = declare(RemoveTombstones, 187, check=_check_tombstones)


def version_context(version: int) -> bytes:
    """Encode a version for the context field of a `QueryResponse` item."""
    return version.to_bytes(8, "big")
