"""Voting on strong items after a disk loss."""

from dataclasses import replace

import pytest
from membership_cluster import N1, N2, N3, MembershipCluster
from single_node import SingleNode, sent

from dynamo.config import builtin
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    STRONG_GET,
    STRONG_PUT,
    AcceptorStateRequest,
    StrongGet,
    StrongPut,
)
from dynamo.model.keys import item_key, register_key
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.records.record import operation_id
from dynamo.ring.hashing import partition_of, token_of
from dynamo.strong.acceptor import Acceptor, Ballot
from dynamo.strong.acceptor_store import ONLY_COPIED
from dynamo.strong.register import ANY_VERSION

LEDGER = TableId(8)
KEYS = [b"key-%d" % number for number in range(20)]


def written() -> MembershipCluster:
    """Three nodes that have decided something about each key."""
    cluster = MembershipCluster()
    for number, key in enumerate(KEYS, 1):
        change = (ANY_VERSION, b"v", operation_id(1 << 40 | number, 1, number), False)
        put = StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, LEDGER, key, b"", *change)
        assert cluster.ask(N1, put).version == 1
    return cluster


def item(cluster: MembershipCluster, key: bytes) -> ItemKey:
    return item_key(partition_of(token_of(LEDGER, key), cluster.partitions), LEDGER, key, b"")


def accepted(cluster: MembershipCluster, node: NodeId, key: bytes) -> Ballot:
    """The ballot of what a node holds."""
    held = cluster.stores[node].get(register_key(item(cluster, key)))
    assert held is not None
    return Acceptor.decoded(held).accepted


def vote(cluster: MembershipCluster, node: str, key: bytes) -> tuple[int, object]:
    """What a node answers to a proposer of its epoch: (kind, why or ballot)."""
    core = cluster.cores[node]  # type: ignore[index]
    epoch = core.topology.epoch
    request = AcceptorStateRequest(ACCEPTOR_STATE_REQUEST, 1, item(cluster, key), epoch, (0, 0, ""))
    (answer,) = core.kernel._handlers[AcceptorStateRequest](N1, request, Instant(cluster.now_ms, 0))
    return answer.message.kind, answer.message[2]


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
