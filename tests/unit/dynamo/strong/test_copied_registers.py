"""What a new owner has copied is no vote of its own: others had promised to refuse it."""

import pytest
from brain_cluster import BrainCluster
from test_votes import KEYS, LEDGER, item

from dynamo.messages.kv import REPLICA_SCAN, ReplicaScan
from dynamo.messages.strong import STRONG_GET, StrongGet
from dynamo.model.keys import partition_of_key, register_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.strong.acceptor import FIRST_BALLOT, UNTOUCHED, Acceptor, Ballot, as_first
from dynamo.strong.register import Register, encode_register

ONE, TWO = Ballot(1, 1, "p1"), Ballot(1, 2, "p2")
"""Both were promised by a majority; then each reached one owner, and nothing was decided."""


def read(cluster: BrainCluster, node: NodeId, key: bytes) -> bytes | None:
    answer = cluster.ask(node, StrongGet(STRONG_GET, cluster.next_id(), 0, 0, LEDGER, key, b""))
    payload: bytes | None = answer.payload
    return payload


def test_a_value_that_one_owner_accepted_and_another_copied_is_not_decided_by_that() -> None:
    cluster, key = BrainCluster(4), KEYS[0]
    place = item(cluster, key)
    ring = cluster.cores[NodeId("n1")].topology.ring
    leaving, second, third, newcomer = ring.owners[partition_of_key(place)]
    left = {
        leaving: Acceptor(TWO),
        second: Acceptor(Ballot(1, 3, "p1"), ONE, encode_register(Register(1, b"one"))),
        third: Acceptor(Ballot(1, 4, "p2"), TWO, encode_register(Register(1, b"two"))),
    }
    for node, state in left.items():
        cluster.stores[node].put(register_key(place), state.encoded(), None)
    assert cluster.order(newcomer, "leave", leaving) is not None
    cluster.pass_ms(3000)
    assert not cluster.cores[newcomer].topology.is_joint
    copy = Acceptor.decoded(cluster.stores[newcomer].get(register_key(place)) or b"")
    assert (copy.accepted, copy.is_vote) == (ONE, False), "it asked those two owners"
    cluster.stop(leaving)
    first = read(cluster, newcomer, key)
    cluster.stop(second)
    assert read(cluster, newcomer, key) == first, "what was read once stays"


def test_what_a_new_cluster_begins_with_needs_no_vote() -> None:
    value = encode_register(Register(2, b"two", base=ONE[:], steps=(b"one",)))
    restored = UNTOUCHED.copied(Acceptor.decoded(as_first([Acceptor(TWO, ONE, value).encoded()])))
    alone = encode_register(Register(2, b"two"))
    assert restored == Acceptor(FIRST_BALLOT, FIRST_BALLOT, alone), "no ballot means anything there"


def test_who_has_no_vote_yet_does_not_stand_for_what_its_former_life_has_accepted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The vote of a lost disk was on its way when that was replaced, and decides a value that one
    other owner alone has."""
    cluster, key = BrainCluster(5, 32), KEYS[0]
    place = item(cluster, key)
    ring = cluster.cores[NodeId("n1")].topology.ring
    leaving, second, third, newcomer, _ = ring.owners[partition_of_key(place)]
    cluster.lose_disk(third)
    epochs = cluster.cores[third].reconfiguration._epochs
    monkeypatch.setattr(epochs, "_unasked", lambda now_ms: [])  # nobody hears that it wants a vote
    cluster.pass_ms(5000)
    assert not cluster.cores[third].kernel.missing_partitions()
    scan = ReplicaScan(REPLICA_SCAN, 1, partition_of_key(place), ItemKey(b""))
    pages = [cluster.cores[third].kernel._replica.scan(to, scan) for to in (second, newcomer)]
    counts = [page.message.whole for page in pages]  # type: ignore[union-attr]
    assert counts == [True, False], "an owner copies from both others, a newcomer from any two"
    decided = Acceptor(TWO, ONE, encode_register(Register(1, b"decided")))
    cluster.stores[leaving].put(register_key(place), decided.encoded(), None)
    cluster.stop(leaving)
    assert cluster.order(second, "leave", leaving) is not None
    cluster.pass_ms(5000)
    cluster.start(leaving)
    cluster.pass_ms(5000)
    assert not cluster.cores[second].topology.is_joint
    assert read(cluster, second, key) == b"decided"
