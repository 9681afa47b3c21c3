"""The proposer's memory use."""

from typing import Any

from clusters.membership_cluster import N1
from clusters.single_node import SingleNode
from clusters.strong_registers import written

from dynamo.model.types import ItemKey, NodeId
from dynamo.strong import proposers
from dynamo.strong.acceptor import Ballot
from dynamo.strong.ballot_round import VoterSet, WriteRound


def test_ballot_cache_is_bounded(monkeypatch: Any) -> None:
    monkeypatch.setattr(proposers, "PREPARED_MAX", 3)
    world = SingleNode()
    strong = world.kernel.components.strong
    proposer = strong._proposer  # type: ignore[attr-defined]
    voter_set = VoterSet([(NodeId("n1"),)])
    for number in range(5):
        item = proposers._ItemQueue(ItemKey(b"%d" % number), voter_set)
        item.round = WriteRound(voter_set, Ballot(1, number, "n1"))
        proposer._remember_promise(item)
    assert list(proposer._prepared) == [b"2", b"3", b"4"]


def test_answered_requests_leave_no_timer() -> None:
    """A timer would hold the request's payload, and wake the node."""
    assert written().cores[N1].kernel.components.strong.deadline() is None
