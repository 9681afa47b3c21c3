"""Combines the Paxos messages of one event into one message per node and phase (decision 030).

Invariant: a batch means exactly what its messages would mean one by one. Each keeps its own id and
ballot, and a refusal is always a message of its own. To the protocol, a message that waits here
until the end of the event is one that spent longer in the network.
"""

from collections.abc import Callable
from typing import Any, Final

from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.messages.events import Broadcast, Effect, Send, Source
from dynamo.messages.strong import (
    ACCEPT_BATCH,
    ACCEPT_REQUEST,
    ACCEPTED,
    ACCEPTED_BATCH,
    PREPARE_BATCH,
    PREPARE_REQUEST,
    PROMISE_BATCH,
    AcceptBatch,
    Accepted,
    AcceptedBatch,
    AcceptorStateResponse,
    AcceptRequest,
    PrepareBatch,
    PrepareRequest,
    PromiseBatch,
)
from dynamo.model.types import NodeId
from dynamo.protocol import PROTOCOL_12
from dynamo.util.tuples import new_tuple

BATCHED_BYTES_MAX: Final = 16 << 10
"""A message with a larger key and value travels alone, so a batch has at most 2 MiB. Raising it:
small writes wait behind more bytes; lowering it: more messages."""


class PaxosOutbox:
    """The proposer's requests. The kernel sends them at the end of each event."""

    def __init__(self, get_protocol: Callable[[], int]) -> None:
        """`get_protocol` returns the cluster's active version."""
        self._get_protocol = get_protocol
        self._prepares: dict[NodeId, list[Any]] = {}
        self._accepts: dict[NodeId, list[Any]] = {}
        self._alone: list[Effect] = []
        self.is_empty = True

    def add(
        self, nodes: tuple[NodeId, ...], request: PrepareRequest | AcceptRequest, size: int
    ) -> None:
        """`size` is that of the request's key and value. A reserve round is never batched."""
        self.is_empty, kind = False, request[0]
        if size > BATCHED_BYTES_MAX or kind not in (ACCEPT_REQUEST, PREPARE_REQUEST):
            self._alone.append(Broadcast(nodes, request))
            return
        by_node = self._accepts if kind == ACCEPT_REQUEST else self._prepares
        for node in nodes:
            if node in by_node:
                by_node[node].append(request)
            else:
                by_node[node] = [request]

    def flush(self) -> list[Effect]:
        """Return the waiting requests, and forget them."""
        effects, self._alone, self.is_empty = self._alone, [], True
        count = ITEMS_AT_ONCE_MAX if self._get_protocol() >= PROTOCOL_12 else 1
        for node, requests in self._accepts.items():
            _send_in_batches(node, requests, AcceptBatch, ACCEPT_BATCH, count, effects)
        for node, requests in self._prepares.items():
            _send_in_batches(node, requests, PrepareBatch, PREPARE_BATCH, count, effects)
        self._accepts.clear()
        self._prepares.clear()
        return effects


def send_promises(to: Source, promises: list[AcceptorStateResponse]) -> list[Effect]:
    """Respond to one request or batch. Only a node that has sent a batch can get one."""
    effects: list[Effect] = []
    small: list[Any] = []
    for promise in promises:
        if len(promise.value or b"") > BATCHED_BYTES_MAX:
            effects.append(Send(to, promise))
        else:
            small.append(promise)
    _send_in_batches(to, small, PromiseBatch, PROMISE_BATCH, ITEMS_AT_ONCE_MAX, effects)
    return effects


def send_acceptances(to: Source, ids: list[int]) -> list[Effect]:
    """Like `send_promises`, for the ids of accept requests."""
    if len(ids) == 1:
        return [new_tuple(Send, (to, new_tuple(Accepted, (ACCEPTED, ids[0]))))]
    return [Send(to, AcceptedBatch(ACCEPTED_BATCH, tuple(ids)))] if ids else []


def _send_in_batches(
    to: Source, messages: list[Any], batch_type: Any, kind: int, count: int, effects: list[Effect]
) -> None:
    for first in range(0, len(messages), count):
        part = messages[first : first + count]
        message = part[0]
        if len(part) > 1:
            message = new_tuple(batch_type, (kind, tuple([each[:] for each in part])))
        effects.append(new_tuple(Send, (to, message)))
