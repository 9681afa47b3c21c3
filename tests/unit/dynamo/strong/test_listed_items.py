"""Listing the keys of a strong table."""

from clusters.membership_cluster import N1, N2, N3, MembershipCluster
from clusters.strong_registers import KEYS, item, written

from dynamo.errors import Code
from dynamo.messages.kv import Failed
from dynamo.messages.query import QUERY, QUERY_KEYS, Query, QueryKeys, QueryResponse
from dynamo.model.keys import register_key
from dynamo.model.types import ItemKey, NodeId


def listed(cluster: MembershipCluster, node: NodeId, key: bytes) -> object:
    """Every item of the table in the partition of a key."""
    place = item(cluster, key)
    span = ItemKey(place[:6]), ItemKey(place + b"\x00")
    return cluster.ask(node, QueryKeys(QUERY_KEYS, cluster.next_id(), 0, 0, *span, False, 100))


def test_majority_lists_every_item() -> None:
    cluster = written()
    for lacking in (N1, N2, N3):
        place = register_key(item(cluster, KEYS[0]))
        register = cluster.stores[lacking].get(place)
        assert register is not None
        cluster.stores[lacking].delete(place, None)
        for node in (N1, N2, N3):
            answer = listed(cluster, node, KEYS[0])
            assert isinstance(answer, QueryResponse)
            assert item(cluster, KEYS[0]) in [key for key, *_ in answer.items]
        cluster.stores[lacking].put(place, register, None)


def test_non_voter_does_not_count() -> None:
    cluster = written()
    cluster.hold(N1)
    cluster.hold(N2)
    cluster.lose_disk(N3)
    cluster.settle()
    cluster.partition_network(N1)
    cluster.release(N2)
    answer = listed(cluster, N2, KEYS[0])
    assert isinstance(answer, Failed)
    assert answer.code == Code.QUORUM_NOT_REACHED
    assert N3 in dict(answer.causes)


def test_ordinary_query_is_refused() -> None:
    cluster = written()
    place = item(cluster, KEYS[0])
    span = ItemKey(place[:6]), place
    answer = cluster.ask(N1, Query(QUERY, cluster.next_id(), 0, 0, *span, False, 100, 0))
    assert answer.code == Code.INVALID_REQUEST
