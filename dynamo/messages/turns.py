"""Messages of the advisory queue of a contended item (dynamo.strong.turns).

TurnRequest ─▶ TurnResponse when the turn begins, or Failed
TurnUpdate ──▶ no response
"""

from typing import Final, NamedTuple

from dynamo.messages.permissions import ANY_USER, QUEUE_FOR_ITEM
from dynamo.messages.registry import declare
from dynamo.model.types import TableId

QUEUED, GRANTED_AT_ONCE, GRANTED_AFTER_WAIT = 0, 1, 2
"""The states in a `TurnResponse`."""
HEARTBEAT_MS: Final = 1000.0
"""The longest interval at which a waiting client repeats its request."""


class TurnRequest(NamedTuple):
    """Join an item's queue, for a turn of at most `hold_ms`.

    A repetition with the same id keeps its place, and is answered with QUEUED.
    """

    kind: int
    id: int
    table: TableId
    key: bytes
    sort_key: bytes
    hold_ms: int


TURN_REQUEST = declare(
    TurnRequest, 595, check=lambda raw: raw[5] > 0, from_clients=True, permission=QUEUE_FOR_ITEM
)


class TurnResponse(NamedTuple):
    kind: int
    id: int
    state: int


TURN_RESPONSE = declare(TurnResponse, 596)


class TurnUpdate(NamedTuple):
    """Let a turn of this connection end `hold_ms` from now. With 0, leave the queue."""

    kind: int
    request_id: int
    hold_ms: int


TURN_UPDATE = declare(
    TurnUpdate, 597, check=lambda raw: raw[2] >= 0, from_clients=True, permission=ANY_USER
)
