"""Restrictions on a node that lost its disk, until it has confirmed the current epoch.

Its previous incarnation may have held a later epoch than any peer it can reach now, and a ring
change may have completed on the assumption that no quorum of the old owners remains.

Invariant: until half of the voters confirm that no later epoch is decided, the node counts towards
no strict quorum. It refuses requests according to their declared `Recovery` policy. It stores
replica writes but acknowledges them as UNSURE, which only a sloppy write counts.
"""

from collections.abc import Callable
from typing import Any

from dynamo.coordination.request_ids import DURABLE_GETS, EXPIRY, OUTCOMES, PUTS, SHARED, TAG_MASK
from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.batch import BatchResponse, ReplicaPutsStored
from dynamo.messages.events import Effect, Send
from dynamo.messages.kv import (
    REPLICA_REFUSED,
    Failed,
    ReplicaMerged,
    ReplicaRefused,
    ReplicaStored,
    failed,
    failure_of,
)
from dynamo.messages.registry import SPECS, Recovery, parse
from dynamo.model.types import TableId
from dynamo.ports import NOT_READY, UNSURE

_QUORUM_TAGS = (PUTS, OUTCOMES, DURABLE_GETS, EXPIRY, SHARED)
"""Tags of the writes whose acknowledgements may count towards a quorum."""
_REBUILD_CAUSES = frozenset([UNSURE, NOT_READY, "rebuilding"])
_RECOVERING = Failure(
    Code.NOT_SERVING, f"this node lost its disk and is {UNSURE}; use another node"
)


def check_request(
    raw: tuple[Any, ...], sloppy_tables: frozenset[TableId]
) -> Failed | ReplicaRefused | None:
    """Return the refusal of a message that cannot be served during recovery, or None."""
    try:
        message: Any = parse(raw)
    except ProtocolViolation:
        return None  # The kernel reports it.
    spec = SPECS[message.kind]
    if spec.recovery is Recovery.SERVE:
        return None
    if spec.recovery is Recovery.SLOPPY_ONLY:
        needs_owners = message.strict or getattr(message, "blocking_repair", False)
        if message.table in sloppy_tables and not needs_owners:
            return None
    if spec.epoch_check:  # a request to a replica rather than a coordinator
        return ReplicaRefused(REPLICA_REFUSED, message.id, UNSURE)
    return failed(message.id, _RECOVERING)


def downgrade_acks(effects: list[Effect]) -> list[Effect]:
    """Replace acknowledgements that count towards a quorum with UNSURE refusals."""
    downgraded: list[Effect] = []
    for effect in effects:
        downgraded += _downgrade(effect) if isinstance(effect, Send) else [effect]
    return downgraded


def add_remedy(effects: list[Effect], explain: Callable[[], str]) -> list[Effect]:
    """Append an explanation, if there is one, to the clients' errors that a rebuild causes."""

    def extend(text: str) -> str:
        return "; ".join(filter(None, (text, explain())))

    def amend(message: Any) -> Any:
        if isinstance(message, BatchResponse):
            return message._replace(answers=tuple(map(amend, message.answers)))
        if isinstance(message, ReplicaRefused) and message.cause in _REBUILD_CAUSES:
            return message._replace(cause=extend(message.cause))
        if isinstance(message, Failed) and (
            UNSURE in message.message or any(why in _REBUILD_CAUSES for _, why in message.causes)
        ):
            problem = Failure(failure_of(message).code, message.message).sentence()
            return message._replace(message=extend(problem))
        return message

    return [
        Send(each.to, amend(each.message))
        if isinstance(each, Send) and isinstance(each.to, int)
        else each
        for each in effects
    ]


def _downgrade(effect: Send) -> list[Effect]:
    to, message = effect
    if isinstance(message, ReplicaPutsStored):
        return [Send(to, ReplicaRefused(REPLICA_REFUSED, message.id, UNSURE))]
    if not isinstance(message, ReplicaStored | ReplicaMerged):
        return [effect]
    ids = message.ids if isinstance(message, ReplicaStored) else (message.id,)
    counted = [id for id in ids if id & TAG_MASK in _QUORUM_TAGS]
    if not counted:
        return [effect]
    effects: list[Effect] = [
        Send(to, ReplicaRefused(REPLICA_REFUSED, id, UNSURE)) for id in counted
    ]
    if isinstance(message, ReplicaStored) and len(counted) < len(ids):
        others = tuple(id for id in ids if id not in counted)
        effects.append(Send(to, message._replace(ids=others)))
    return effects
