"""Batch gets confirm local records in one message, and fall back to single gets."""

from typing import Any

import pytest

from dynamo.config import builtin
from dynamo.errors import Code
from dynamo.messages.batch import BATCH_GET, REPLICA_RECORDS, BatchGet, ReplicaGets, ReplicaRecords
from dynamo.messages.kv import PUT, REPLICA_REFUSED, Put, ReplicaRefused
from dynamo.model.types import NodeId
from dynamo.records.record import operation_id
from dynamo.testing.cluster.in_memory import SESSION, WALL_MS, InMemoryCluster

N1, N2, N3 = map(NodeId, ("n1", "n2", "n3"))
READ = BatchGet(BATCH_GET, 999, 1000, 0, SESSION, ((b"a", b""), (b"b", b""), (b"c", b"")), 0)
STORED = [(b"1",), (b"2",), ()]


def put(cluster: InMemoryCluster, key: bytes, value: bytes | None) -> None:
    id = cluster.next_id()
    operation = operation_id(WALL_MS + 1000 + id << 16, 1, id)
    cluster.ask(N2, Put(PUT, id, 1000, 0, SESSION, key, b"", None, value, operation, 0))


def values(cluster: InMemoryCluster) -> list[Any]:
    cluster.settle()
    return [answer.payloads for answer in cluster.answers[READ.id].answers]


@pytest.fixture
def cluster() -> InMemoryCluster:
    cluster = InMemoryCluster(builtin(3), validate=True)
    cluster.start_all()
    cluster.link_all()
    cluster.settle()
    put(cluster, b"a", b"1")
    put(cluster, b"b", b"2")
    return cluster


@pytest.mark.parametrize("r", [1, 2, 3])
def test_each_item_is_confirmed_by_r_minus_one_peers(cluster: InMemoryCluster, r: int) -> None:
    cluster.feed_message(N1, READ._replace(r=r))
    assert all(isinstance(each.message, ReplicaGets) for each in cluster.wires)
    assert sum(each.message.brief for each in cluster.wires) == 3 * (r - 1)
    assert (READ.id in cluster.answers) == (r == 1)
    assert values(cluster) == STORED


def test_a_stale_coordinator_returns_the_newer_records(cluster: InMemoryCluster) -> None:
    cluster.links.remove((N2, N1))
    put(cluster, b"a", None)
    put(cluster, b"c", b"3")
    cluster.links.add((N2, N1))
    cluster.feed_message(N1, READ)
    assert values(cluster) == [(), (b"2",), (b"3",)]


@pytest.mark.parametrize("fault", ["slow", "lost", "refused", "item refused", "short"])
def test_an_unconfirmed_item_is_read_again(cluster: InMemoryCluster, fault: str) -> None:
    cluster.feed_message(N1, READ._replace(items=READ.items[2:]))
    _, peer, request = cluster.wires.pop()
    responses = {
        "refused": ReplicaRefused(REPLICA_REFUSED, request.id, "rebuilding"),
        "item refused": ReplicaRecords(REPLICA_RECORDS, request.id, (None,), (0,)),
        "short": ReplicaRecords(REPLICA_RECORDS, request.id, (), ()),
    }
    if fault == "slow":
        cluster.now_ms += 300
        cluster.fire_timers()
    elif fault == "lost":
        cluster.stop_node(peer, "crashed")
    else:
        cluster.feed_message(N1, responses[fault], peer)
    assert READ.id not in cluster.answers
    assert values(cluster) == [()]


def test_a_ring_change_fails_the_items(cluster: InMemoryCluster) -> None:
    cluster.feed_message(N1, READ)
    kernel = cluster.cores[N1].kernel
    (effect,) = kernel.fail_in_flight(cluster.now(N1))
    assert [answer.code for answer in effect.message.answers] == [Code.WRONG_RING] * 3
    assert kernel.in_flight() == 0
