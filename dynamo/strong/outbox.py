"""Combines the Paxos messages of one event into one message per node and phase.

Invariant: a batch means exactly what its messages would mean one by one. Each keeps its own id and
ballot, and a refusal is always a message of its own. To the protocol, a message that waits here
until the end of the event is one that spent longer in the network.

See design/strong-tables.md#batches.
"""

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from itertools import repeat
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
from dynamo.util.tuples import new_tuple

BATCHED_BYTES_MAX: Final = 16 << 10
"""A message with a larger key and value travels alone, so a batch has at most 2 MiB. Raising it:
small writes wait behind more bytes; lowering it: more messages."""

_new_send: Final[Callable[[tuple[Source, Any]], Send]] = partial(new_tuple, Send)
_BATCHED_KINDS: Final = ACCEPT_REQUEST, PREPARE_REQUEST
_BATCHES: Final[dict[type[Any], tuple[Any, int]]] = {
    AcceptRequest: (AcceptBatch, ACCEPT_BATCH),
    PrepareRequest: (PrepareBatch, PREPARE_BATCH),
    AcceptorStateResponse: (PromiseBatch, PROMISE_BATCH),
}


class PaxosOutbox:
    """The proposer's requests. The kernel sends them at the end of each event."""

    def __init__(self) -> None:
        self._waiting: list[tuple[NodeId, Any]] = []
        self._alone: list[Effect] = []
        self.is_empty = True

    def add(
        self, nodes: tuple[NodeId, ...], request: PrepareRequest | AcceptRequest, size: int
    ) -> None:
        """`size` is that of the request's key and value. A reserve round is never batched."""
        self.is_empty = False
        if size > BATCHED_BYTES_MAX or request[0] not in _BATCHED_KINDS:
            self._alone.append(Broadcast(nodes, request))
        else:
            self._waiting += zip(nodes, repeat(request))

    def flush(self) -> list[Effect]:
        """Return the waiting requests, and forget them."""
        effects, waiting = self._alone, self._waiting
        self._alone, self._waiting, self.is_empty = [], [], True
        has_several_for_a_node = len(dict(waiting)) < len(waiting)
        if has_several_for_a_node:
            waiting = _combine_by_node(waiting)
        effects += map(_new_send, waiting)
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
    for message in _combine(small) if len(small) > 1 else small:
        effects.append(new_tuple(Send, (to, message)))
    return effects


def send_acceptances(to: Source, ids: list[int]) -> list[Effect]:
    """Like `send_promises`, for the ids of accept requests."""
    if len(ids) == 1:
        return [new_tuple(Send, (to, new_tuple(Accepted, (ACCEPTED, ids[0]))))]
    return [Send(to, AcceptedBatch(ACCEPTED_BATCH, tuple(ids)))] if ids else []


def _combine_by_node(waiting: list[tuple[NodeId, Any]]) -> list[tuple[NodeId, Any]]:
    """Return each node's accepts in batches, and then its prepares."""
    accepts: defaultdict[NodeId, list[Any]] = defaultdict(list)
    prepares: defaultdict[NodeId, list[Any]] = defaultdict(list)
    for node, request in waiting:
        (accepts if type(request) is AcceptRequest else prepares)[node].append(request)
    groups = *accepts.items(), *prepares.items()
    return [(node, batch) for node, requests in groups for batch in _combine(requests)]


def _combine(messages: list[Any]) -> list[Any]:
    """Return batches of messages of one type. A batch of one is that message itself."""
    batch_type, kind = _BATCHES[type(messages[0])]
    combined: list[Any] = []
    for first in range(0, len(messages), ITEMS_AT_ONCE_MAX):
        part = messages[first : first + ITEMS_AT_ONCE_MAX]
        is_batch = len(part) > 1
        combined.append(batch_type(kind, tuple(map(tuple, part))) if is_batch else part[0])
    return combined
