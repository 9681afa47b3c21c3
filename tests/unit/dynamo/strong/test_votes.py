"""Voting on strong items after a disk loss."""

from dataclasses import replace

import pytest
from clusters.membership_cluster import N1, N2, N3
from clusters.single_node import SingleNode, sent
from clusters.strong_registers import KEYS, LEDGER, accepted, vote, written

from dynamo.config import builtin
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    STRONG_GET,
    AcceptorStateRequest,
    StrongGet,
)
from dynamo.model.keys import item_key
from dynamo.model.types import PartitionId
from dynamo.strong.acceptor_store import ONLY_COPIED


@pytest.mark.compiled
@pytest.mark.slow
def test_new_incarnation_votes_only_after_its_epoch_and_rebuild() -> None:
    cluster = written()
    cluster.hold(N1)
    cluster.hold(N2)
    cluster.lose_disk(N3)
    cluster.settle()
    assert vote(cluster, N3, KEYS[0]) == (REPLICA_REFUSED, "has no vote in this epoch yet")
    cluster.release(N1)
    cluster.release(N2)
    while cluster.cores[N3].topology.epoch == 1:
        cluster.pass_ms(1, step_ms=1)
    kernel = cluster.cores[N3].kernel
    assert kernel.missing_partitions() == cluster.partitions, "nothing copied before counts"
    assert vote(cluster, N3, KEYS[0]) == (REPLICA_REFUSED, "rebuilding or not an owner")
    cluster.pass_ms(3000)
    for key in KEYS:
        assert accepted(cluster, N3, key) == accepted(cluster, N1, key)
        assert vote(cluster, N3, key) == (REPLICA_REFUSED, ONLY_COPIED)


@pytest.mark.compiled
@pytest.mark.slow
def test_values_survive_sequential_loss_of_all_disks() -> None:
    cluster = written()
    for name in (N1, N2, N3):
        cluster.lose_disk(name)
        cluster.pass_ms(3000)
    for node in (N1, N2, N3):
        for key in KEYS:
            get = StrongGet(STRONG_GET, cluster.next_id(), 0, 0, LEDGER, key, b"")
            answer = cluster.ask(node, get)
            assert (answer.version, answer.payload) == (1, b"v")


def test_interval_durability_has_no_vote() -> None:
    usual = builtin()
    nodes = tuple(replace(node, durability="interval") for node in usual.nodes)
    world = SingleNode(config=replace(usual, nodes=nodes))
    place = item_key(PartitionId(0), LEDGER, b"k", b"")
    request = AcceptorStateRequest(ACCEPTOR_STATE_REQUEST, 1, place, 1, (0, 0, ""))
    (answer,) = sent(world.feed_message(N2, request), ReplicaRefused)
    assert answer.cause == "does not sync what it promises"
