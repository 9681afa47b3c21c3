"""What is said about items of strong tables (dynamo.strong).

client -> node   StrongPut, StrongGet, StrongTouch ─▶ StrongResponse, Failed
node -> node     PrepareRequest ─▶ Holding      promise me this ballot; what did you accept last?
                 AcceptRequest ──▶ Accepted     take this value, and promise me the next ballot
                 AcceptorStateRequest ─▶ Holding      what did you accept last?
                 any of them ▶ Outbid, ReplicaRefused

A ballot travels as (epoch of the ring, counter, proposer).
"""

from typing import Any, NamedTuple, TypeAlias

from dynamo.messages.registry import declare
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import ItemKey, OperationId, TableId

BallotFields: TypeAlias = tuple[int, int, str]
COUNTER_LIMIT = 1 << 62
"""No ballot counts so far: what came above it was no proposer's."""


def is_ballot(fields: Any) -> bool:
    """Whether a tuple is one."""
    if type(fields) is not tuple or len(fields) != 3:
        return False
    epoch, counter, proposer = fields
    if type(epoch) is not int or type(counter) is not int or type(proposer) is not str:
        return False
    return 0 <= epoch < COUNTER_LIMIT and 0 <= counter < COUNTER_LIMIT


def _asks(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) >= ITEM_KEY_BYTES_MIN and is_ballot(raw[3])


def _asks_to_accept(raw: tuple[Any, ...]) -> bool:
    return _asks(raw) and raw[3][1] < raw[5] < COUNTER_LIMIT


def _asks_what_is_held(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) >= ITEM_KEY_BYTES_MIN and is_ballot(raw[4])


def _holds(raw: tuple[Any, ...]) -> bool:
    return is_ballot(raw[2])


class StrongPut(NamedTuple):
    """Put, or delete with `payload` None, if the item has the `expected` version: -1 any, 0 none,
    -2 no version has it (what became of the operation?)."""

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
    """How long the value lives, as of a Put."""


STRONG_PUT = declare(StrongPut, 90, from_clients=True)


class StrongGet(NamedTuple):
    """The newest value."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes


STRONG_GET = declare(StrongGet, 91, from_clients=True)


class StrongTouch(NamedTuple):
    """Let the value live for `ttl_ms` from now on at least (0: the table's), if the item has the
    `expected` version: -1 any."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    expected: int
    ttl_ms: int


STRONG_TOUCH = declare(StrongTouch, 99, from_clients=True)


class StrongResponse(NamedTuple):
    """What became of it (`dynamo.strong.register.Verdict`); of a get and in a conflict, what is
    there."""

    kind: int
    id: int
    verdict: int
    version: int
    payload: bytes | None
    final: bool
    """Whether no other attempt of the operation can come to another verdict."""


STRONG_RESPONSE = declare(StrongResponse, 92)


class PrepareRequest(NamedTuple):
    """Accept nothing below this ballot any more."""

    kind: int
    id: int
    key: ItemKey
    ballot: BallotFields


PREPARE_REQUEST = declare(PrepareRequest, 93, check=_asks)


class AcceptRequest(NamedTuple):
    """Keep this value unless you promised a higher ballot, and promise me the one of
    `next_counter`."""

    kind: int
    id: int
    key: ItemKey
    ballot: BallotFields
    value: bytes
    next_counter: int


ACCEPT_REQUEST = declare(AcceptRequest, 94, check=_asks_to_accept)


class AcceptorStateRequest(NamedTuple):
    """What did you accept last? I have what was accepted under `known`."""

    kind: int
    id: int
    key: ItemKey
    epoch: int
    known: BallotFields


ACCEPTOR_STATE_REQUEST = declare(
    AcceptorStateRequest, 95, check=_asks_what_is_held, from_clients=True
)


class AcceptorStateResponse(NamedTuple):
    """The ballot under which I accepted last, and its value unless you know it. If I have not
    `voted` for it, I have copied it."""

    kind: int
    id: int
    ballot: BallotFields
    value: bytes | None
    voted: bool = True


ACCEPTOR_STATE_RESPONSE = declare(AcceptorStateResponse, 96, check=_holds)


class Accepted(NamedTuple):
    """The value is durable here."""

    kind: int
    id: int


ACCEPTED = declare(Accepted, 97)


class BallotRejected(NamedTuple):
    """I promised a higher ballot, of this counter."""

    kind: int
    id: int
    counter: int


BALLOT_REJECTED = declare(BallotRejected, 98, check=lambda raw: 0 <= raw[2] < COUNTER_LIMIT)


def version_context(version: int) -> bytes:
    """A version where items of other tables have their context (`QueryResponse`), big-endian."""
    return version.to_bytes(8, "big")
