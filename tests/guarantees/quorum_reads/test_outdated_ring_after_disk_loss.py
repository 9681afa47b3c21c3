"""P5: a node that lost its disk must not form a strict quorum on an outdated ring.

n4 joins while n1 is partitioned away. Then n3 loses its disk and its knowledge of the join. A
strict put on n1 and n3 (old ring) would be invisible to a get on n2 and n4 (new ring).
"""

from typing import Any

import pytest
from clusters.membership_cluster import CART, CLIENT, KEYS, N1, N2, N3, N4, MembershipCluster

from dynamo.errors import Code
from dynamo.messages.batch import BATCH_PUT, BatchPut
from dynamo.messages.events import Received
from dynamo.messages.kv import FAILED, GET_RESPONSE, PUT_RESPONSE
from dynamo.ports import UNSURE


def split_across_epochs(sloppy: bool = False) -> MembershipCluster:
    """Return a cluster in which n2 and n4 are at epoch 4, and n1 and the wiped n3 at epoch 1."""
    cluster = MembershipCluster(sloppy=sloppy)
    for key in KEYS:
        cluster.put_ok(N1, key, b"old")
    cluster.add(N4)
    cluster.partition_network(N1)
    answer = cluster.join(N2, N4)
    assert answer is not None
    assert answer.verdict == "won"
    cluster.pass_ms(2000)
    assert cluster.epochs() == {N1: 1, N2: 4, N3: 4, N4: 4}
    cluster.lose_disk(N3)
    cluster.partition_network(N1, N3)
    assert cluster.epochs() == {N1: 1, N2: 4, N3: 1, N4: 4}
    return cluster


def is_unsure(answer: Any) -> bool:
    """Return whether a write failed because a replica has not confirmed the current ring."""
    return answer.kind == FAILED and any(cause == UNSURE for _, cause in answer.causes)


@pytest.mark.slow
def test_strict_write_does_not_count_the_wiped_node() -> None:
    cluster = split_across_epochs()
    for key in KEYS:
        put = cluster.put_message(key, b"new")
        assert is_unsure(cluster.ask(N1, put))
        again = put._replace(id=cluster.next_id())
        assert is_unsure(cluster.ask(N1, again)), "a retry must not count it either"
        assert cluster.put(N3, key, b"new").code == Code.NOT_SERVING
    reads = [cluster.get(N2, key) for key in KEYS]
    assert {read.payloads for read in reads if read.kind == GET_RESPONSE} == {(b"old",)}


@pytest.mark.slow
def test_strict_batch_does_not_count_the_wiped_node() -> None:
    cluster = split_across_epochs()
    puts = [cluster.put_message(key, b"new") for key in KEYS]
    writes = tuple((*put[5:10], False, 0) for put in puts)
    response = cluster.ask(N1, BatchPut(BATCH_PUT, cluster.next_id(), 0, 0, CART, writes, 0))
    assert len(response.answers) == len(KEYS)
    assert all(is_unsure(answer) for answer in response.answers)


@pytest.mark.slow
def test_sloppy_write_counts_the_wiped_node() -> None:
    cluster = split_across_epochs(sloppy=True)
    for key in KEYS:
        cluster.put_ok(N1, key, b"by n1")
        cluster.put_ok(N3, key, b"by n3")


@pytest.mark.slow
def test_write_received_before_learning_the_ring_does_not_count_later() -> None:
    cluster = split_across_epochs()
    put = cluster.put_message(KEYS[0], b"new")
    cluster.feed(N1, Received(CLIENT, (tuple(put),)))
    cluster.deliver()
    announcement = cluster.cores[N2].reconfiguration.current_epoch_message()
    cluster.feed(N3, Received(N2, (tuple(announcement),)))
    cluster.settle()
    assert cluster.epochs()[N3] > 1
    assert cluster.answers[put.id].kind == FAILED


@pytest.mark.slow
def test_half_of_the_voters_confirm_the_ring() -> None:
    cluster = split_across_epochs()
    assert not cluster.cores[N3].reconfiguration.is_epoch_confirmed
    cluster.partition_network()
    cluster.pass_ms(3000)
    assert len(set(cluster.epochs().values())) == 1
    assert all(core.reconfiguration.is_epoch_confirmed for core in cluster.cores.values())
    for key in KEYS:
        assert cluster.put(N3, key, b"new").kind == PUT_RESPONSE
        assert b"new" in cluster.read(N2, key)


def test_ring_is_confirmed_without_regaining_a_vote() -> None:
    """With one of two voters wiped, no epoch can be decided, but writes continue."""
    cluster = MembershipCluster(founding=2, sloppy=False)
    cluster.lose_disk(N2)
    cluster.pass_ms(1000)
    assert cluster.epochs() == {N1: 1, N2: 1}
    assert cluster.cores[N2].reconfiguration.is_epoch_confirmed
    assert cluster.put(N1, KEYS[0], b"new").kind == PUT_RESPONSE


@pytest.mark.parametrize("founding", [1, 3])
def test_founders_need_no_confirmation(founding: int) -> None:
    cluster = MembershipCluster(founding)
    cluster.partition_network(*cluster.cores)
    assert all(core.reconfiguration.is_epoch_confirmed for core in cluster.cores.values())


def test_single_node_needs_no_confirmation() -> None:
    cluster = MembershipCluster(founding=1, sloppy=False)
    cluster.lose_disk(N1)
    assert cluster.put(N1, KEYS[0], b"new").kind == PUT_RESPONSE
