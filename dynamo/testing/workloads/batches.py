"""Combine single requests into batches, and split the responses again.

Each callback sees a single-request response, so the ordinary checkers cover batches.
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


class PendingRequest(NamedTuple):
    node: NodeId
    message: Any
    then: Then
    timeout_ms: float


def combine_requests(
    requests: list[PendingRequest], next_id: Callable[[], int]
) -> list[PendingRequest]:
    """Merge compatible requests into batches and leave the others unchanged."""
    groups: dict[Any, list[PendingRequest]] = {}
    for request in requests:
        groups.setdefault(_batch_key(request), []).append(request)
    return [
        _build_batch(group, next_id()) if len(group) > 1 else group[0] for group in groups.values()
    ]


def split_batch_put(raw: tuple[Any, ...]) -> list[Put]:
    """Split a raw BatchPut into single puts."""
    _, id, deadline_ms, epoch, table, writes, w, strict = raw
    head = (PUT, id, deadline_ms, epoch, table)
    return [Put._make((*head, *write[:5], w, strict, *write[5:])) for write in writes]


def _batch_key(request: PendingRequest) -> Any:
    """Return the fields that all requests of a batch must share."""
    node, message = request.node, request.message
    if isinstance(message, Put):
        return node, BATCH_PUT, message[2:5], message.w, message.strict
    if isinstance(message, Get):
        return node, BATCH_GET, message[2:5], message[7:]
    return (node, REPLICA_GETS) if isinstance(message, ReplicaGet) else id(request)


def _build_batch(group: list[PendingRequest], id: int) -> PendingRequest:
    first = group[0].message
    message: Message
    if isinstance(first, Put):
        writes = tuple(
            (*each.message[5:10], each.message.retried, each.message.ttl_ms) for each in group
        )
        message = BatchPut(BATCH_PUT, id, *first[2:5], writes, first.w, first.strict)
    elif isinstance(first, Get):
        items = tuple(each.message[5:7] for each in group)
        message = BatchGet(
            BATCH_GET,
            id,
            *first[2:5],
            items,
            first.r,
            first.strict,
            first.blocking_repair,
            first.pr,
        )
    else:
        group.sort(key=lambda each: each.message.known != DIGEST_ONLY)
        digest_count = sum(each.message.known == DIGEST_ONLY for each in group)
        message = ReplicaGets(
            REPLICA_GETS, id, digest_count, tuple(each.message.key for each in group)
        )

    def on_response(response: Any) -> None:
        for index, each in enumerate(group):
            each.then(_extract_response(response, index, group))

    return PendingRequest(
        group[0].node, message, on_response, max(each.timeout_ms for each in group)
    )


def _extract_response(response: Any, index: int, group: list[PendingRequest]) -> Any:
    """Return one request's response. A failure of the batch applies to every request."""
    if response in (LOST, UNREACHABLE) or response.kind not in (BATCH_RESPONSE, REPLICA_RECORDS):
        return response
    if response.kind == BATCH_RESPONSE:
        return parse(response.answers[index])
    if index >= len(response.found):
        return LOST
    if index in response.refused:
        return ReplicaRefused(REPLICA_REFUSED, 0, "refused")
    if group[index].message.known == DIGEST_ONLY:
        return ReplicaDigest(REPLICA_DIGEST, 0, response.found[index])
    return ReplicaRecord(REPLICA_RECORD, 0, response.found[index])
