"""Wire format of epoch Paxos messages: (type number, fields). Decoding checks every type."""

from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.paxos import (
    Accept,
    Accepted,
    Ballot,
    BallotRejected,
    Decided,
    Holds,
    PaxosMessage,
    Prepare,
    Promise,
    Voter,
)
from dynamo.model.types import NodeId


def decode_message(step: int, fields: Any) -> PaxosMessage:
    """Decode a message. Raises InvalidRequest if it is malformed."""
    if not 0 <= step < len(_DECODERS):
        raise InvalidRequest(f"unknown epoch message type {step}")
    try:
        return _DECODERS[step](fields)
    except (TypeError, ValueError) as error:
        raise InvalidRequest(f"malformed epoch message: {error}") from error


def encode_message(message: PaxosMessage) -> tuple[int, tuple[Any, ...]]:
    return _NUMBERS[type(message)], _to_plain_tuples(message)


def _to_plain_tuples(fields: tuple[Any, ...]) -> tuple[Any, ...]:
    return tuple(_to_plain_tuples(field) if isinstance(field, tuple) else field for field in fields)


def _ballot(fields: Any) -> Ballot:
    counter, node, incarnation = fields
    if type(counter) is not int or type(node) is not str or type(incarnation) is not str:
        raise TypeError("a ballot must be (counter, node, incarnation)")
    return Ballot(counter, NodeId(node), incarnation)


def _voters(fields: Any) -> tuple[Voter, ...]:
    return tuple(Voter(NodeId(str(node)), str(incarnation)) for node, incarnation in fields)


def _check_types(fields: Any, *types: type) -> tuple[Any, ...]:
    if tuple(map(type, fields)) != types:
        raise TypeError("wrong field types")
    return tuple(fields)


def _prepare(fields: Any) -> PaxosMessage:
    epoch, ballot = _check_types(fields, int, tuple)
    return Prepare(epoch, _ballot(ballot))


def _promise(fields: Any) -> PaxosMessage:
    epoch, ballot, accepted, value, voters = _check_types(fields, int, tuple, tuple, bytes, tuple)
    return Promise(epoch, _ballot(ballot), _ballot(accepted), value, _voters(voters))


def _accept(fields: Any) -> PaxosMessage:
    epoch, ballot, value = _check_types(fields, int, tuple, bytes)
    return Accept(epoch, _ballot(ballot), value)


def _accepted(fields: Any) -> PaxosMessage:
    epoch, ballot, voters = _check_types(fields, int, tuple, tuple)
    return Accepted(epoch, _ballot(ballot), _voters(voters))


def _rejected(fields: Any) -> PaxosMessage:
    epoch, ballot, promised = _check_types(fields, int, tuple, tuple)
    return BallotRejected(epoch, _ballot(ballot), _ballot(promised))


def _decided(fields: Any) -> PaxosMessage:
    epoch, value = _check_types(fields, int, bytes)
    return Decided(epoch, value)


def _holds(fields: Any) -> PaxosMessage:
    (epoch,) = _check_types(fields, int)
    return Holds(epoch)


_DECODERS = (_prepare, _promise, _accept, _accepted, _rejected, _decided, _holds)
_NUMBERS: dict[type, int] = {
    kind: number
    for number, kind in enumerate(
        (Prepare, Promise, Accept, Accepted, BallotRejected, Decided, Holds)
    )
}
