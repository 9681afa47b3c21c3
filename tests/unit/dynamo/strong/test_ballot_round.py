"""Acceptor rules and vote counting."""

import pytest

from dynamo.model.types import NodeId
from dynamo.strong.acceptor import INITIAL_ACCEPTOR, NO_BALLOT, Acceptor, Ballot
from dynamo.strong.ballot_round import ReadRound, VoterSet, WriteRound
from dynamo.strong.gc.floors import Floor
from dynamo.strong.register import Register, encode_register

N1, N2, N3, N4 = (NodeId(f"n{number}") for number in range(1, 5))
LOW, HIGH = Ballot(1, 1, "n1"), Ballot(1, 2, "n2")


def test_acceptor_rejects_lower_ballots() -> None:
    promised = INITIAL_ACCEPTOR.promise(HIGH)
    assert promised == Acceptor(HIGH)
    assert promised.promise(LOW) is None
    assert promised.accept(LOW, b"x", 5) is None


def test_accept_promises_the_next_ballot() -> None:
    accepted = INITIAL_ACCEPTOR.accept(LOW, b"x", 5)
    assert accepted == Acceptor(Ballot(1, 5, "n1"), LOW, b"x")
    assert accepted.accept(HIGH, b"y", 6) is None
    assert accepted.accept(Ballot(1, 5, "n1"), b"y", 6) is not None


def test_promise_does_not_block_the_next_epoch() -> None:
    assert Acceptor(Ballot(1, 99, "n3")).promise(Ballot(2, 1, "n1")) is not None


def test_copy_takes_the_newer_value_and_keeps_the_promise() -> None:
    mine, other = Acceptor(HIGH, NO_BALLOT), Acceptor(LOW, LOW, b"x")
    assert mine.copied(other) == Acceptor(HIGH, LOW, b"x", is_vote=False)
    newer = Acceptor(HIGH, HIGH, b"y")
    assert newer.copied(other) == newer
    assert Acceptor.decoded(newer.encoded()) == newer


def test_ring_change_needs_both_majorities() -> None:
    both = VoterSet([(N1, N2, N3), (N1, N2, N4)])
    assert both.nodes == (N1, N2, N3, N4)
    assert not both.is_quorum({N1, N3})
    assert both.is_quorum({N1, N2})
    assert both.is_quorum({N1, N3, N4})


def test_round_reports_each_transition_once() -> None:
    votes = WriteRound(VoterSet([(N1, N2, N3)]), HIGH)
    assert [votes.promised(N1, LOW, b"old"), votes.promised(N1, LOW, b"old")] == [False, False]
    assert votes.promised(N2, NO_BALLOT, b"")
    assert votes.value == b"old"
    votes.propose(3)
    assert not votes.accepted(N1)
    assert not votes.refused(N2, "outbid", 7)
    assert votes.refused(N3, "outbid", 5)
    assert votes.rejected_by_counter == 7


def test_read_succeeds_when_a_majority_agrees() -> None:
    read = ReadRound(VoterSet([(N1, N2, N3)]))
    read.add_local_value(LOW, b"old")
    assert read.record_response(N1, LOW, None) is None
    assert read.record_response(N2, HIGH, b"new") is None
    assert read.is_open()
    assert read.record_response(N3, HIGH, b"new") == b"new"


def test_read_ends_when_no_majority_can_agree() -> None:
    read = ReadRound(VoterSet([(N1, N2, N3)]))
    read.record_response(N1, LOW, b"old")
    read.record_response(N2, HIGH, b"new")
    read.refused(N3)
    assert not read.is_open()


def test_read_waits_without_a_write_quorum() -> None:
    read = ReadRound(VoterSet([(N1, N2, N3)]))
    read.record_response(N1, LOW, b"old")
    read.refused(N2)
    assert not read.has_write_quorum()
    assert read.is_open()


def test_copied_register_counts_only_toward_a_write() -> None:
    read = ReadRound(VoterSet([(N1, N2, N3)]))
    read.record_response(N1, LOW, b"old")
    read.refused(N2, votes=True)
    assert read.has_write_quorum()
    assert read.is_open()
    assert not read.is_open(absent={N3})


def test_omitted_unknown_value_does_not_count() -> None:
    read = ReadRound(VoterSet([(N1,)]))
    assert read.record_response(N1, HIGH, None) is None
    assert not read.is_open()


@pytest.mark.parametrize(("lacking", "is_kept"), [((N2,), True), ((N2, N3), False)])
def test_it_takes_two_owners_to_refute_a_value(lacking: tuple[NodeId, ...], is_kept: bool) -> None:
    votes, value = WriteRound(VoterSet([(N1, *lacking)]), HIGH), encode_register(Register(1, b"v"))
    votes.promised(N1, LOW, value)
    ended = [votes.promised(node, NO_BALLOT, Floor(LOW, 2, 1).as_value()) for node in lacking]
    assert (ended[-1], votes.value) == (True, value if is_kept else b"")
