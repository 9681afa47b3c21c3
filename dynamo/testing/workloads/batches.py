"""What simulated clients ask in batches: single requests, gathered by node and sent together.

    together(begin) ─▶ every request that `begin` makes waits ─▶ BatchPut, BatchGet or ReplicaGets
    each answer in it ─▶ `then` of its own request, as if that had been sent alone

So a batch is checked by whatever checks single operations.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from dynamo.messages.batch import (
    BATCH_GET,
    BATCH_PUT,
    BATCH_RESPONSE,
    REPLICA_GETS,
    REPLICA_RECORDS,
    BatchGet,
    BatchPut,
    ReplicaGets,
)
from dynamo.messages.kv import (
    DIGEST_ONLY,
    PUT,
    REPLICA_DIGEST,
    REPLICA_RECORD,
    REPLICA_REFUSED,
    Get,
    Put,
    ReplicaDigest,
    ReplicaGet,
    ReplicaRecord,
    ReplicaRefused,
)
from dynamo.messages.registry import Message, parse
from dynamo.model.types import NodeId

LOST: Final = "lost"
UNREACHABLE: Final = "unreachable"

Then = Callable[[Any], None]
"""Takes a message, LOST or UNREACHABLE."""


class Asked(NamedTuple):
    """One request."""

    node: NodeId
    message: Any
    then: Then
    patience_ms: float


def gathered(requests: list[Asked], next_id: Callable[[], int]) -> list[Asked]:
    """The same requests in as few messages as there can be; what has no batch stays alone."""
    groups: dict[Any, list[Asked]] = {}
    for request in requests:
        groups.setdefault(_like(request), []).append(request)
    return [
        _together(group, next_id()) if len(group) > 1 else group[0] for group in groups.values()
    ]


def puts_of(raw: tuple[Any, ...]) -> list[Put]:
    """The single puts that a BatchPut stands for."""
    _, id, deadline_ms, epoch, table, writes, w, strict = raw
    head = (PUT, id, deadline_ms, epoch, table)
    return [Put._make((*head, *write[:5], w, strict, *write[5:])) for write in writes]


def _like(request: Asked) -> Any:
    """What requests of one batch have in common."""
    node, message = request.node, request.message
    if isinstance(message, Put):
        return node, BATCH_PUT, message[2:5], message.w, message.strict
    if isinstance(message, Get):
        return node, BATCH_GET, message[2:5], message[7:]
    return (node, REPLICA_GETS) if isinstance(message, ReplicaGet) else id(request)


def _together(group: list[Asked], id: int) -> Asked:
    first = group[0].message
    message: Message
    if isinstance(first, Put):
        writes = tuple(
            (*each.message[5:10], each.message.retried, each.message.ttl_ms) for each in group
        )
        message = BatchPut(BATCH_PUT, id, *first[2:5], writes, first.w, first.strict)
    elif isinstance(first, Get):
        items = tuple(each.message[5:7] for each in group)
        message = BatchGet(BATCH_GET, id, *first[2:5], items, *first[7:])
    else:
        group.sort(key=lambda each: each.message.known != DIGEST_ONLY)
        brief = sum(each.message.known == DIGEST_ONLY for each in group)
        message = ReplicaGets(REPLICA_GETS, id, brief, tuple(each.message.key for each in group))

    def answered(answer: Any) -> None:
        for place, each in enumerate(group):
            each.then(_part(answer, place, group))

    return Asked(group[0].node, message, answered, max(each.patience_ms for each in group))


def _part(answer: Any, place: int, group: list[Asked]) -> Any:
    """What one request of a group is told; a failure of the whole is one of each."""
    if answer in (LOST, UNREACHABLE) or answer.kind not in (BATCH_RESPONSE, REPLICA_RECORDS):
        return answer
    if answer.kind == BATCH_RESPONSE:
        return parse(answer.answers[place])
    if place >= len(answer.found):
        return LOST
    if place in answer.refused:
        return ReplicaRefused(REPLICA_REFUSED, 0, "refused")
    if group[place].message.known == DIGEST_ONLY:
        return ReplicaDigest(REPLICA_DIGEST, 0, answer.found[place])
    return ReplicaRecord(REPLICA_RECORD, 0, answer.found[place])
