"""Refuse a client's large reads while its send buffer is nearly full.

Invariant: large responses fill at most three quarters of a client's send buffer, unless one is
larger than that by itself. The rest is for small responses and refusals, so the link of a client
that reads is not closed.

See design/storage.md#full-send-buffers.
"""

from typing import Any, Final

from dynamo.coordination.admission import overloaded
from dynamo.messages.batch import (
    BATCH_GET,
    BATCH_RESPONSE,
    REPLICA_GETS,
    REPLICA_RECORDS,
)
from dynamo.messages.kv import (
    GET,
    GET_RESPONSE,
    PARTIAL_GET_RESPONSE,
    REPLICA_GET,
    REPLICA_RECORD,
    REPLICA_REFUSED,
    ReplicaRefused,
    failed,
)
from dynamo.messages.query import PARTIAL_QUERY_RESPONSE, QUERY_RESPONSE
from dynamo.messages.register_reads import REGISTER_GETS, REGISTER_VOTES
from dynamo.messages.stream import CHANGES_RESPONSE, WATCH_RESPONSE
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    ACCEPTOR_STATE_RESPONSE,
    STRONG_GET,
    STRONG_RESPONSE,
)
from dynamo.messages.transactions import TRANSACTION_RESPONSE
from dynamo.messages.versions import VERSIONS_RESPONSE
from dynamo.wire import Link, Message

LARGE_RESPONSE_BYTES: Final = 4096
"""Smaller responses are always sent; the limits on operations in flight bound them."""

BUFFER_FULL: Final = overloaded("this connection has too many unread responses")
_REPLICA_CAUSE: Final = "too many unread responses"

_REPLICA_REQUESTS: Final = (REPLICA_GET, REPLICA_GETS, REGISTER_GETS, ACCEPTOR_STATE_REQUEST)
_READ_REQUESTS: Final = (GET, BATCH_GET, STRONG_GET, *_REPLICA_REQUESTS)
_REPLICA_KINDS: Final = (
    *_REPLICA_REQUESTS,
    REPLICA_RECORD,
    REPLICA_RECORDS,
    REGISTER_VOTES,
    ACCEPTOR_STATE_RESPONSE,
)
_WRITE_RESPONSES: Final = (STRONG_RESPONSE, BATCH_RESPONSE, TRANSACTION_RESPONSE)
"""These may answer a write, so their refusal must not claim that nothing was applied."""
_RESPONSES: Final = (
    GET_RESPONSE,
    PARTIAL_GET_RESPONSE,
    QUERY_RESPONSE,
    PARTIAL_QUERY_RESPONSE,
    VERSIONS_RESPONSE,
    CHANGES_RESPONSE,
    WATCH_RESPONSE,
    REPLICA_RECORD,
    REPLICA_RECORDS,
    REGISTER_VOTES,
    ACCEPTOR_STATE_RESPONSE,
    *_WRITE_RESPONSES,
)


def is_backlogged(link: Link) -> bool:
    """Return whether half of the link's send buffer is in use."""
    return link.queued_bytes > link.outgoing_bytes_max // 2


def has_room(link: Link, size: int) -> bool:
    """Return whether a response of `size` bytes may be queued for a client."""
    if size < LARGE_RESPONSE_BYTES or (queued := link.queued_bytes) < LARGE_RESPONSE_BYTES:
        return True
    return queued + size <= link.outgoing_bytes_max * 3 // 4


def refuse_response(link: Link, response: Message, size: int) -> Message | None:
    """Return the refusal to send instead of a response, or None if the response is to be sent."""
    if has_room(link, size) or response[0] not in _RESPONSES:
        return None
    return _build_refusal(response)


def refuse_reads(requests: list[Any]) -> tuple[list[Any], list[Message]]:
    """Return the unparsed requests that are not reads, and refusals of the reads."""
    others, refusals = [], []
    for request in requests:
        if len(request) > 1 and request[0] in _READ_REQUESTS and type(request[1]) is int:
            refusals.append(_build_refusal(request))
        else:
            others.append(request)
    return others, refusals


def _build_refusal(message: Any) -> Message:
    kind, id = message[0], message[1]
    if kind in _REPLICA_KINDS:
        return ReplicaRefused(REPLICA_REFUSED, id, _REPLICA_CAUSE)
    return failed(id, BUFFER_FULL._replace(unknown=kind in _WRITE_RESPONSES))
