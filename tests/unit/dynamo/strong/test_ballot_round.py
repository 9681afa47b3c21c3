"""Who is enough, and when a ballot has lost."""

from dynamo.model.types import NodeId
from dynamo.strong.acceptor import NO_BALLOT, UNTOUCHED, Acceptor, Ballot
from dynamo.strong.ballot_round import ReadRound, Round, VoterSet

N1, N2, N3, N4 = (NodeId(f"n{number}") for number in range(1, 5))
LOW, HIGH = Ballot(1, 1, "n1"), Ballot(1, 2, "n2")


def test_an_acceptor_takes_nothing_below_its_promise() -> None:
    promised = UNTOUCHED.promise(HIGH)
    assert promised == Acceptor(HIGH)
    assert promised.promise(LOW) is None
    assert promised.accept(LOW, b"x", 5) is None


def test_who_accepts_promises_the_next_ballot_of_the_same_proposer() -> None:
    accepted = UNTOUCHED.accept(LOW, b"x", 5)
    assert accepted == Acceptor(Ballot(1, 5, "n1"), LOW, b"x")
    assert accepted.accept(HIGH, b"y", 6) is None
    assert accepted.accept(Ballot(1, 5, "n1"), b"y", 6) is not None


def test_what_was_promised_in_an_epoch_binds_nobody_in_the_next() -> None:
    assert Acceptor(Ballot(1, 99, "n3")).promise(Ballot(2, 1, "n1")) is not None


def test_a_copy_brings_the_newer_value_and_takes_no_promise_back() -> None:
    mine, other = Acceptor(HIGH, NO_BALLOT), Acceptor(LOW, LOW, b"x")
    assert mine.copied(other) == Acceptor(HIGH, LOW, b"x", is_vote=False)
    newer = Acceptor(HIGH, HIGH, b"y")
    assert newer.copied(other) == newer
    assert Acceptor.decoded(newer.encoded()) == newer


def test_while_a_partition_moves_both_sides_decide() -> None:
    both = VoterSet([(N1, N2, N3), (N1, N2, N4)])
    assert both.nodes == (N1, N2, N3, N4)
    assert not both.is_enough({N1, N3})
    assert both.is_enough({N1, N2})
    assert both.is_enough({N1, N3, N4})


def test_a_round_is_decided_once_and_lost_once() -> None:
    votes = Round(VoterSet([(N1, N2, N3)]), HIGH)
    assert [votes.promised(N1, LOW, b"old"), votes.promised(N1, LOW, b"old")] == [False, False]
    assert votes.promised(N2, NO_BALLOT, b"")
    assert votes.value == b"old"
    votes.propose(3)
    assert not votes.accepted(N1)
    assert not votes.refused(N2, "outbid", 7)
    assert votes.refused(N3, "outbid", 5)
    assert votes.outbid == 7


def test_a_read_is_sure_of_what_a_majority_accepted_last() -> None:
    look = ReadRound(VoterSet([(N1, N2, N3)]))
    look.knows(LOW, b"old")
    assert look.shown(N1, LOW, None) is None
    assert look.shown(N2, HIGH, b"new") is None
    assert look.is_open()
    assert look.shown(N3, HIGH, b"new") == b"new"


def test_a_read_of_what_differs_everywhere_stays_open_to_nobody() -> None:
    look = ReadRound(VoterSet([(N1, N2, N3)]))
    look.shown(N1, LOW, b"old")
    look.shown(N2, HIGH, b"new")
    look.refused(N3)
    assert not look.is_open()


def test_a_read_waits_for_silent_ones_as_long_as_a_round_would_have_to() -> None:
    look = ReadRound(VoterSet([(N1, N2, N3)]))
    look.shown(N1, LOW, b"old")
    look.refused(N2)
    assert not look.could_write()
    assert look.is_open()


def test_who_has_only_copied_shows_nothing_and_would_vote_for_a_new_value() -> None:
    look = ReadRound(VoterSet([(N1, N2, N3)]))
    look.shown(N1, LOW, b"old")
    look.refused(N2, votes=True)
    assert look.could_write()
    assert look.is_open()
    assert not look.is_open(absent={N3})


def test_who_leaves_out_a_value_that_the_reader_does_not_know_has_shown_nothing() -> None:
    look = ReadRound(VoterSet([(N1,)]))
    assert look.shown(N1, HIGH, None) is None
    assert not look.is_open()
