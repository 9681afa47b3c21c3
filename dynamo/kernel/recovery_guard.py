"""What may be asked of a node that has lost its disk, until it knows what went with it.

Its former life may have held a later epoch than anybody whom it reaches now, and a change may have
ended because of that: so that no quorum of the owners before was left (`dynamo.membership.reconfiguration.change`).
Until half of the voters have said that nothing later is decided (`Epochs.is_sure`), it stands in no
quorum of who wants to be sure:

    a client's strict put or get, a get with
    blocking repair, a touch, a query, any
    question, and batches of these              ─▶ declined, so that another owner coordinates
    ReplicaGet, ReplicaGets, ReplicaQuery       ─▶ refused
    ReplicaPut, ReplicaPuts, HintPut            ─▶ kept, and acknowledged as UNSURE: a sloppy write
                                                   counts that (promise P2), a strict one not (P5)
"""

from collections.abc import Iterator
from typing import Any

from dynamo.coordination.decisions import DURABLE_GETS, EXPIRY, OUTCOMES, PUTS, TAG_MASK
from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.batch import BatchGet, BatchPut, ReplicaGets, ReplicaPutsStored
from dynamo.messages.events import Effect, Send
from dynamo.messages.kv import (
    REPLICA_REFUSED,
    Failed,
    Get,
    OutcomeRequest,
    Put,
    ReplicaGet,
    ReplicaMerged,
    ReplicaRefused,
    ReplicaStored,
    failed,
)
from dynamo.messages.query import Query, ReplicaQuery
from dynamo.messages.registry import parse
from dynamo.messages.ttl import Touch
from dynamo.model.types import TableId
from dynamo.ports import UNSURE

_COUNTED = (PUTS, OUTCOMES, DURABLE_GETS, EXPIRY)
"""Who waits for so many durable copies."""


def declined(raw: tuple[Any, ...], sloppy: frozenset[TableId]) -> Failed | ReplicaRefused | None:
    """The answer to a message that is not taken in now; None for one that is. `sloppy`: the tables
    whose writes need no owner."""
    try:
        message = parse(raw)
    except ProtocolViolation:
        return None  # the kernel says what is wrong with it
    if isinstance(message, ReplicaGet | ReplicaGets | ReplicaQuery):
        return ReplicaRefused(REPLICA_REFUSED, message.id, UNSURE)
    if isinstance(message, Put | Get | BatchPut | BatchGet):
        if message.table in sloppy and not _wants_owners(message):
            return None
    elif not isinstance(message, OutcomeRequest | Query | Touch):
        return None
    return failed(message.id, Failure(Code.NOT_SERVING, f"after a lost disk this node is {UNSURE}"))


def _wants_owners(message: Put | Get | BatchPut | BatchGet) -> bool:
    """Whether only owners count, also where the table is sloppy."""
    return message.strict or (isinstance(message, Get | BatchGet) and message.blocking_repair)


def unsure(effects: list[Effect]) -> list[Effect]:
    """The same effects, with copies acknowledged as what they are."""
    return [made for effect in effects for made in _qualified(effect)]


def _qualified(effect: Effect) -> Iterator[Effect]:
    message = effect.message if isinstance(effect, Send) else None
    if isinstance(effect, Send) and isinstance(message, ReplicaPutsStored):
        yield Send(effect.to, ReplicaRefused(REPLICA_REFUSED, message.id, UNSURE))
        return
    if not isinstance(effect, Send) or not isinstance(message, ReplicaStored | ReplicaMerged):
        yield effect
        return
    ids = message.ids if isinstance(message, ReplicaStored) else (message.id,)
    counted = [id for id in ids if id & TAG_MASK in _COUNTED]
    for id in counted:
        yield Send(effect.to, ReplicaRefused(REPLICA_REFUSED, id, UNSURE))
    if not counted:
        yield effect
    elif isinstance(message, ReplicaStored) and len(counted) < len(ids):
        others = tuple(id for id in ids if id not in counted)
        yield Send(effect.to, message._replace(ids=others))
