"""Replica preference, suspicion and the hedge budget."""

from functools import partial

from dynamo.coordination.peers import HEDGE_BURST, SUSPECT_AFTER_MS, Peers
from dynamo.model.types import NodeId

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
ALL = [N1, N2, N3]


def linked(share: float = 0.05) -> Peers:
    peers = Peers(2.0, 200.0, share)
    for node in ALL:
        peers.linked(node)
    return peers


def test_only_linked_peers_are_asked_the_faster_first() -> None:
    peers = linked()
    for _ in range(20):
        peers.answered(N1, 30.0)
        peers.answered(N2, 10.0)
        peers.answered(N3, 20.0)
    assert peers.by_preference(ALL, 0.0) == [N2, N3, N1]
    peers.lost(N2)
    assert peers.by_preference(ALL, 0.0) == [N3, N1]


def test_equal_peers_keep_the_order_of_the_preference_list() -> None:
    assert linked().by_preference([N3, N1, N2], 0.0) == [N3, N1, N2]


def test_an_overdue_peer_is_suspect_and_ranked_last() -> None:
    peers = linked()
    peers.record_request(N1, 100.0)
    peers.record_request(N1, 240.0)
    assert not peers.is_suspect(N1, 100.0 + SUSPECT_AFTER_MS)
    late = 101.0 + SUSPECT_AFTER_MS
    assert peers.is_suspect(N1, late), "measured from the oldest request"
    assert peers.by_preference(ALL, late) == [N2, N3, N1]


def test_a_message_or_reconnect_clears_suspicion() -> None:
    peers = linked()
    for redeem in (partial(peers.record_message, now_ms=1000.0), peers.lost, peers.linked):
        peers.record_request(N1, 0.0)
        assert peers.is_suspect(N1, 1000.0)
        redeem(N1)
        assert not peers.is_suspect(N1, 1000.0)


def test_a_silent_peer_is_ranked_last_until_it_responds() -> None:
    peers = linked()
    peers.silent.add(N1)
    peers.held.add(N2)
    assert peers.by_preference(ALL, 0.0) == [N3, N1, N2]
    peers.record_message(N1, 0.0)
    peers.record_message(N2, 0.0)
    assert peers.by_preference(ALL, 0.0) == [N1, N3, N2], "a flapping peer stays suspect"
    assert peers.is_suspect(N2, 0.0)
    assert not peers.is_overdue(N2, 0.0), "but it answers"
    assert peers.recent_senders.keys() >= {N1, N2}


def test_the_hedge_delay_tracks_p95_within_its_bounds() -> None:
    peers = linked()
    for number in range(4000):
        peers.answered(N1, 50.0 if number % 20 == 0 else 10.0)
    assert 9.0 < peers.hedge_delay_ms() < 55.0
    for _ in range(4000):
        peers.answered(N1, 0.01)
    assert peers.hedge_delay_ms() == 2.0
    for _ in range(4000):
        peers.answered(N1, 5000.0)
    assert peers.hedge_delay_ms() == 200.0


def test_the_hedge_budget_is_a_burst_plus_a_share_of_reads() -> None:
    peers = linked(share=0.05)
    burst = 0
    while peers.may_hedge():
        burst += 1
    assert burst == HEDGE_BURST
    hedges = 0
    for _ in range(1000):
        peers.earn_hedge()
        hedges += peers.may_hedge()
    assert 49 <= hedges <= 50


def test_the_hedge_budget_is_bounded() -> None:
    peers = linked(share=0.05)
    for _ in range(10_000):
        peers.earn_hedge()
    burst = 0
    while peers.may_hedge():
        burst += 1
    assert burst <= HEDGE_BURST + 1


def test_without_a_share_there_are_no_hedges() -> None:
    peers = linked(share=0.0)
    peers.earn_hedge()
    assert not peers.may_hedge()
