"""P5: a disk that is lost takes along that its owner had heard of a change of owners.

n1          never heard that n4 joins          n1   n3'  ── strict put, W = 2, by the old ring?
n2 n3 n4    decide it, and n4 copies      ──▶  ─────────
            n3 loses its disk                  n2   n4   ── strict get, R = 2, by the new ring
"""

from typing import Any

import pytest
from brain_cluster import CART, CLIENT, KEYS, N1, N2, N3, N4, BrainCluster

from dynamo.errors import Code
from dynamo.messages.batch import BATCH_PUT, BatchPut
from dynamo.messages.events import Received
from dynamo.messages.kv import FAILED, GET_RESPONSE, PUT_RESPONSE
from dynamo.ports import UNSURE


def with_forgetful_n3(sloppy: bool = False) -> BrainCluster:
    """Four members by the ring of n2 and n4, which n1 and the new life of n3 take for three."""
    cluster = BrainCluster(sloppy=sloppy)
    for key in KEYS:
        cluster.written(N1, key, b"old")
    cluster.add(N4)
    cluster.part(N1)
    answer = cluster.join(N2, N4)
    assert answer is not None
    assert answer.verdict == "won"
    cluster.pass_ms(2000)
    assert cluster.epochs() == {N1: 1, N2: 3, N3: 3, N4: 3}
    cluster.lose_disk(N3)
    cluster.part(N1, N3)
    assert cluster.epochs() == {N1: 1, N2: 3, N3: 1, N4: 3}
    return cluster


def is_unsure(answer: Any) -> bool:
    """Whether a write failed because a replica does not know which ring is in force."""
    return answer.kind == FAILED and any(cause == UNSURE for _, cause in answer.causes)


def test_a_strict_write_does_not_count_it() -> None:
    cluster = with_forgetful_n3()
    for key in KEYS:
        put = cluster.put_message(key, b"new")
        assert is_unsure(cluster.ask(N1, put))
        again = put._replace(id=cluster.next_id())
        assert is_unsure(cluster.ask(N1, again)), "nor when it has the record already"
        assert cluster.put(N3, key, b"new").code == Code.NOT_SERVING
    reads = [cluster.get(N2, key) for key in KEYS]
    assert {read.payloads for read in reads if read.kind == GET_RESPONSE} == {(b"old",)}


def test_nor_does_a_strict_batch() -> None:
    cluster = with_forgetful_n3()
    puts = [cluster.put_message(key, b"new") for key in KEYS]
    writes = tuple((*put[5:10], False, 0) for put in puts)
    told = cluster.ask(N1, BatchPut(BATCH_PUT, cluster.next_id(), 0, 0, CART, writes, 0))
    assert len(told.answers) == len(KEYS)
    assert all(is_unsure(answer) for answer in told.answers)


def test_a_sloppy_write_does() -> None:
    cluster = with_forgetful_n3(sloppy=True)
    for key in KEYS:
        cluster.written(N1, key, b"by n1")
        cluster.written(N3, key, b"by n3")


def test_what_it_took_in_before_it_heard_of_the_newer_ring_does_not_count_after() -> None:
    cluster = with_forgetful_n3()
    put = cluster.put_message(KEYS[0], b"new")
    cluster.feed(N1, Received(CLIENT, (tuple(put),)))
    cluster.deliver()
    word = cluster.cores[N2].reconfiguration.told_of_epoch()
    cluster.feed(N3, Received(N2, (tuple(word),)))
    cluster.settle()
    assert cluster.epochs()[N3] > 1
    assert cluster.answers[put.id].kind == FAILED


def test_it_becomes_sure_by_itself_once_half_of_the_voters_are_reached() -> None:
    cluster = with_forgetful_n3()
    assert not cluster.cores[N3].reconfiguration.is_sure
    cluster.part()
    cluster.pass_ms(3000)
    assert len(set(cluster.epochs().values())) == 1
    assert all(core.reconfiguration.is_sure for core in cluster.cores.values())
    for key in KEYS:
        assert cluster.put(N3, key, b"new").kind == PUT_RESPONSE
        assert b"new" in cluster.read(N2, key)


def test_it_needs_no_vote_to_be_sure() -> None:
    """Of two voters one has lost its disk: no epoch is decided any more, and writes go on."""
    cluster = BrainCluster(founding=2, sloppy=False)
    cluster.lose_disk(N2)
    cluster.pass_ms(1000)
    assert cluster.epochs() == {N1: 1, N2: 1}
    assert cluster.cores[N2].reconfiguration.is_sure
    assert cluster.put(N1, KEYS[0], b"new").kind == PUT_RESPONSE


@pytest.mark.parametrize("founding", [1, 3])
def test_a_first_start_is_sure_at_once(founding: int) -> None:
    cluster = BrainCluster(founding)
    cluster.part(*cluster.cores)
    assert all(core.reconfiguration.is_sure for core in cluster.cores.values())


def test_a_node_that_is_alone_asks_nobody() -> None:
    cluster = BrainCluster(founding=1, sloppy=False)
    cluster.lose_disk(N1)
    assert cluster.put(N1, KEYS[0], b"new").kind == PUT_RESPONSE
