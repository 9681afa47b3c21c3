"""What a proposer keeps."""

from typing import Any

from brain_cluster import N1
from kernel_world import KernelWorld
from test_votes import written

from dynamo.model.types import ItemKey, NodeId
from dynamo.strong import proposers
from dynamo.strong.acceptor import Ballot
from dynamo.strong.ballot_round import Round, VoterSet
from dynamo.strong.requests import Request


def test_only_so_many_items_are_remembered(monkeypatch: Any) -> None:
    monkeypatch.setattr(proposers, "LED_MAX", 3)
    world = KernelWorld()
    strong = world.kernel.components.strong
    leading = strong._proposers  # type: ignore[attr-defined]
    electorate = VoterSet([(NodeId("n1"),)])
    for number in range(5):
        item = proposers._Item(ItemKey(b"%d" % number), electorate)
        item.round = Round(electorate, Ballot(1, number, "n1"))
        leading._remember(item)
    assert list(leading._led) == [b"2", b"3", b"4"]


def test_what_was_written_is_not_kept_until_the_deadline_of_its_request() -> None:
    strong = written().cores[N1].kernel.components.strong
    waiting = [then.args[0] for due in strong._timers._buckets.values() for then in due]  # type: ignore[attr-defined]
    answered = [request for request in waiting if isinstance(request, Request)]
    assert answered
    assert not any(request.is_open or request.change for request in answered)
