"""The wire format of epoch Paxos messages."""

import pytest

from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.codec import decode_message, encode_message
from dynamo.membership.reconfiguration.paxos import (
    NO_BALLOT,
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

BALLOT = Ballot(3, NodeId("n1"), "k2")
VOTERS = (Voter(NodeId("n1"), "k2"), Voter(NodeId("n1"), ""))
MESSAGES: list[PaxosMessage] = [
    Prepare(2, BALLOT),
    Promise(2, BALLOT, NO_BALLOT, b"", VOTERS),
    Accept(2, BALLOT, b"value"),
    Accepted(2, BALLOT, VOTERS),
    BallotRejected(2, BALLOT, BALLOT),
    Decided(2, b"value"),
    Holds(2),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_round_trip(message: PaxosMessage) -> None:
    assert decode_message(*encode_message(message)) == message


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_malformed_fields_are_refused(message: PaxosMessage) -> None:
    number, fields = encode_message(message)
    for index in range(len(fields)):
        broken = (*fields[:index], 1.5, *fields[index + 1 :])
        with pytest.raises(InvalidRequest):
            decode_message(number, broken)
    with pytest.raises(InvalidRequest):
        decode_message(number, (*fields, 1))
    with pytest.raises(InvalidRequest):
        decode_message(number, fields[:-1])


def test_unknown_type_is_refused() -> None:
    for number in (-1, len(MESSAGES)):
        with pytest.raises(InvalidRequest):
            decode_message(number, (2,))
