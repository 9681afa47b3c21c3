"""Single-decree Paxos."""

from dynamo.membership.reconfiguration.paxos import (
    NO_BALLOT,
    Accept,
    Accepted,
    Acceptor,
    Ballot,
    BallotRejected,
    Decided,
    Prepare,
    Promise,
    Proposer,
    Voter,
)
from dynamo.model.types import NodeId

VOTERS = tuple(Voter(NodeId(f"n{number}"), "a") for number in (1, 2, 3))
LOW, HIGH = Ballot(1, NodeId("n1"), "a"), Ballot(1, NodeId("n2"), "a")


def promise(voter: int, ballot: Ballot = LOW, accepted: Ballot = NO_BALLOT) -> Promise:
    value = b"" if accepted == NO_BALLOT else str(accepted.counter).encode()
    return Promise(2, ballot, accepted, value, (VOTERS[voter],))


def test_acceptor_rejects_lower_ballots() -> None:
    promised, answer = Acceptor().prepare(Prepare(2, HIGH), VOTERS[:1])
    assert answer == Promise(2, HIGH, NO_BALLOT, b"", VOTERS[:1])
    assert promised.prepare(Prepare(2, LOW), VOTERS[:1]) == (promised, BallotRejected(2, LOW, HIGH))
    assert promised.accept(Accept(2, LOW, b"x"), VOTERS[:1]) == (
        promised,
        BallotRejected(2, LOW, HIGH),
    )


def test_promise_carries_the_accepted_value() -> None:
    accepted, answer = Acceptor().accept(Accept(2, LOW, b"x"), VOTERS[:1])
    assert answer == Accepted(2, LOW, VOTERS[:1])
    _, promised = accepted.prepare(Prepare(2, HIGH), VOTERS[:1])
    assert promised == Promise(2, HIGH, LOW, b"x", VOTERS[:1])


def test_prepare_is_idempotent() -> None:
    once, answer = Acceptor().prepare(Prepare(2, HIGH), VOTERS[:1])
    assert once.prepare(Prepare(2, HIGH), VOTERS[:1]) == (once, answer)


def test_accept_is_sent_once_at_a_majority() -> None:
    proposer = Proposer(2, LOW, b"mine", VOTERS)
    assert proposer.promised(promise(0)) is None
    assert proposer.promised(promise(0)) is None, "one voter counts once"
    assert proposer.promised(promise(1)) == Accept(2, LOW, b"mine")
    assert proposer.promised(promise(2)) is None


def test_proposer_adopts_the_highest_accepted_value() -> None:
    proposer = Proposer(2, Ballot(9, NodeId("n1"), "a"), b"mine", VOTERS)
    higher = promise(0, proposer.ballot, Ballot(5, NodeId("n2"), "a"))
    lower = promise(1, proposer.ballot, Ballot(4, NodeId("n3"), "a"))
    assert proposer.promised(higher) is None
    assert proposer.promised(lower) == Accept(2, proposer.ballot, b"5")


def test_a_majority_of_votes_decides_once() -> None:
    proposer = Proposer(2, LOW, b"mine", VOTERS)
    assert proposer.accepted(Accepted(2, LOW, VOTERS[:1])) is None
    assert proposer.accepted(Accepted(2, HIGH, VOTERS[1:2])) is None, "of another attempt"
    assert proposer.accepted(Accepted(2, LOW, VOTERS[2:])) == Decided(2, b"mine")
    assert proposer.accepted(Accepted(2, LOW, VOTERS[1:2])) is None


def test_other_incarnation_does_not_count() -> None:
    proposer = Proposer(2, LOW, b"mine", VOTERS)
    non_voter = Voter(NodeId("n2"), "b")
    assert proposer.promised(promise(0)) is None
    assert proposer.promised(Promise(2, LOW, NO_BALLOT, b"", (non_voter,))) is None
    assert proposer.accepted(Accepted(2, LOW, (non_voter,))) is None


def test_founder_votes_without_an_incarnation() -> None:
    """Its voters are named by cluster.yml, which knows no incarnation."""
    founders = tuple(Voter(NodeId(f"n{number}"), "") for number in (1, 2, 3))
    proposer = Proposer(2, LOW, b"mine", founders)
    for number in (0, 1):
        identities = (VOTERS[number], founders[number])
        accept = proposer.promised(Promise(2, LOW, NO_BALLOT, b"", identities))
    assert accept == Accept(2, LOW, b"mine")


def test_reverted_members_count_only_in_a_unanimous_round() -> None:
    renewed = [(voter._replace(incarnation="b"),) for voter in VOTERS[:2]]
    proposer = Proposer(2, HIGH, b"x", VOTERS, reverted={"n1", "n2"})
    for voters in renewed:
        assert proposer.promised(Promise(2, HIGH, NO_BALLOT, b"", voters)) is None
    assert not proposer.proves_undecided()
    assert proposer.promised(promise(2, HIGH, accepted=LOW)) == Accept(2, HIGH, b"1")
    for voters in VOTERS[2:], renewed[0]:
        assert proposer.accepted(Accepted(2, HIGH, voters)) is None
    assert proposer.accepted(Accepted(2, HIGH, renewed[1])) == Decided(2, b"1")
