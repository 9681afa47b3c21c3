"""Gossip convergence, message size and update priority."""

from math import log2

import pytest
from msgpack import packb

from dynamo.membership.swim.gossip import UPDATES_BYTES_MAX, Gossip
from dynamo.membership.swim.member_state import ALIVE, DEAD, SUSPECT, MemberState, MemberStates
from dynamo.messages.gossip import GOSSIP_PUSH, GossipPull, GossipPush
from dynamo.model.types import NodeId
from dynamo.testing.gossip import measure_convergence, measure_idle_bytes
from dynamo.util.rng import SeededRng

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


def member(name: NodeId, *others: NodeId, epoch: int = 1) -> tuple[MemberStates, Gossip]:
    states = MemberStates([name, *others])
    return states, Gossip(states, epoch, SeededRng(1), 100.0)


def push(gossip: Gossip, to: NodeId, now_ms: float) -> GossipPush:
    (effect,) = gossip.advance(now_ms, [to])
    assert isinstance(effect.message, GossipPush)
    return effect.message


def pull(gossip: Gossip, source: NodeId, message: GossipPush) -> GossipPull:
    (effect,) = gossip.handle(source, message, 0.0).effects
    assert isinstance(effect.message, GossipPull)
    return effect.message


def test_one_push_per_interval() -> None:
    _, gossip = member(N1, N2, N3)
    assert len(gossip.advance(10.0, [N2, N3])) == 1
    assert gossip.advance(100.0, [N2, N3]) == []
    assert gossip.advance(110.0, []) == [], "nobody is there to talk to"


def test_late_calls_keep_the_rate_of_pushes() -> None:
    _, gossip = member(N1, N2, N3)
    pushes = [push for now_ms in range(0, 10_000, 40) for push in gossip.advance(now_ms, [N2])]
    assert len(pushes) == 100


def test_retransmit_limit_shrinks_with_the_cluster() -> None:
    states, gossip = member(N1, N2, N3, NodeId("n4"), NodeId("n5"))
    states.merge(N2, MemberState(1, ALIVE))
    for number in range(7):
        push(gossip, NodeId("n5"), 100.0 * number)
    assert states.news == {N2: 7}
    states.keep([N1, N2, N3])
    gossip.ring_changed(4)
    gossip.validate()
    assert states.news == {}
    assert (gossip.ring_epoch, gossip.newest_epoch) == (4, 4)


def test_both_sides_learn_from_one_exchange() -> None:
    mine, one = member(N1, N2, N3)
    theirs, other = member(N2, N1, N3)
    mine.merge(N3, MemberState(4, SUSPECT))
    theirs.merge(N1, MemberState(7, ALIVE))
    answer = pull(other, N1, push(one, N2, 0.0))
    result = one.handle(N2, answer, 3.0)
    assert result.changed == [(N1, MemberState(7, ALIVE))]
    assert result.took_ms == 3.0
    assert mine.digest == theirs.digest


def test_stale_state_is_corrected_in_the_response() -> None:
    theirs, other = member(N2, N1, N3)
    theirs.merge(N3, MemberState(5, ALIVE))
    theirs.news.clear()
    stale = GossipPush(GOSSIP_PUSH, 1, 0, ((N3, 4, DEAD),))
    assert pull(other, N1, stale).news == ((N3, 5, ALIVE),)


def test_digest_mismatch_recovers_a_missed_update() -> None:
    mine, one = member(N1, N2, N3)
    theirs, other = member(N2, N1, N3)
    theirs.merge(N3, MemberState(5, DEAD))
    theirs.news.clear()
    one.handle(N2, pull(other, N1, push(one, N2, 0.0)), 0.0)
    assert mine.of(N3) == MemberState(5, DEAD)
    mine.news.clear()
    last = push(one, N2, 200.0)
    one.handle(N2, pull(other, N1, last), 200.0)
    assert push(one, N2, 400.0).news == (), "the digests match"


def test_updates_are_sent_least_transmitted_first() -> None:
    states, gossip = member(N1, N2, N3)
    states.merge(N2, MemberState(1, SUSPECT))
    states.merge(N3, MemberState(1, SUSPECT))
    first = push(gossip, N2, 0.0)
    assert [update[0] for update in first.news] == [N3, N2]
    transmissions = 1
    while push(gossip, N2, transmissions * 100.0).news:
        transmissions += 1
    assert transmissions == gossip.retransmit_limit() == 6
    gossip.validate()


def test_message_size_is_bounded() -> None:
    names = [NodeId(f"a-node-with-quite-a-long-name-{number:04}") for number in range(500)]
    states = MemberStates(names)
    gossip = Gossip(states, 1, SeededRng(1), 100.0)
    for name in names:
        states.merge(name, MemberState((1 << 62) - 2, DEAD))
    seen: set[str] = set()
    for turn in range(600):
        message = push(gossip, names[1], turn * 100.0)
        assert len(packb(message)) <= UPDATES_BYTES_MAX + 32
        seen |= {update[0] for update in message.news}
    assert seen == set(names), "the others went with later ones"


def test_newer_epoch_is_recorded() -> None:
    _, one = member(N1, N2)
    _, other = member(N2, N1, epoch=7)
    assert one.newest_epoch == 1
    one.handle(N2, pull(other, N1, push(one, N2, 0.0)), 0.0)
    assert one.newest_epoch == 7


def test_link_loss_discards_the_pending_rtt_sample() -> None:
    _, one = member(N1, N2)
    _, other = member(N2, N1)
    answer = pull(other, N1, push(one, N2, 0.0))
    one.lost(N2)
    assert one.handle(N2, answer, 900.0).took_ms is None


@pytest.mark.parametrize("members", [2, 10, 100])
def test_update_spreads_in_logarithmic_rounds(members: int) -> None:
    worst = max(measure_convergence(members, 1, seed).rounds for seed in range(3))
    assert worst <= 2 * log2(members) + 2


@pytest.mark.long
def test_thousand_members_converge() -> None:
    one = measure_convergence(1000, 1, 1)
    assert one.rounds <= 2 * log2(1000)
    assert one.bytes_per_member_round < 400
    zone = measure_convergence(1000, 200, 1)
    assert zone.rounds <= 5 * log2(1000)
    assert zone.message_bytes_max <= UPDATES_BYTES_MAX + 32
    assert zone.bytes_per_member_round <= 4 * (UPDATES_BYTES_MAX + 32)


def test_idle_traffic_is_small() -> None:
    assert measure_idle_bytes(100, 1) < 100
