"""The Dynamo paper, section 4.9: adding and removing nodes.

Unlike in the paper, a change is decided by consensus and passes through a joint epoch in which both
old and new owners count (design/membership.md#ring-changes). A joining node copies each partition
once from each of N-W+1 former owners.
"""

from collections import Counter

import pytest
from clusters.membership_cluster import KEYS, N1, N2, N4, MembershipCluster, populated_cluster

from dynamo.messages.events import Event, Received
from dynamo.messages.kv import REPLICA_SCAN
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.ring import Ring

N, W = 3, 2
LONG_MS = 10_000


def owners(cluster: MembershipCluster) -> list[set[NodeId]]:
    """Return the owners of each partition."""
    ring: Ring = cluster.cores[N1].topology.ring
    return [set(ring.preference_list(number, N)) for number in range(ring.partitions)]


def holders(cluster: MembershipCluster, key: bytes) -> set[NodeId]:
    """Return the nodes that store the item."""
    item = cluster.place(key)[1]
    return {node for node, store in cluster.stores.items() if store.get(item) is not None}


def join_fourth_node() -> tuple[MembershipCluster, list[set[NodeId]]]:
    """Return the four-member cluster and the owners before the join."""
    cluster = populated_cluster()
    before = owners(cluster)
    cluster.join(N2, N4)
    cluster.pass_ms(LONG_MS)
    assert set(cluster.epochs().values()) == {3}
    return cluster, before


@pytest.mark.slow
def test_4_9_join_moves_partitions_only_to_the_new_node() -> None:
    cluster, before = join_fourth_node()
    gained = 0
    for old, new in zip(before, owners(cluster), strict=True):
        assert new == old or new - old == {N4}
        gained += N4 in new
    assert gained == N * cluster.partitions // 4


@pytest.mark.slow
def test_4_9_the_load_is_spread_evenly_again() -> None:
    cluster, _ = join_fourth_node()
    shares = Counter(node for nodes in owners(cluster) for node in nodes)
    assert max(shares.values()) - min(shares.values()) <= 1


@pytest.mark.slow
def test_4_9_former_owner_hands_off_and_deletes_its_copy() -> None:
    cluster, _ = join_fourth_node()
    now = owners(cluster)
    for key in KEYS:
        assert holders(cluster, key) == now[cluster.place(key)[0]]


@pytest.mark.slow
def test_4_9_no_source_sends_a_partition_twice() -> None:
    cluster = populated_cluster()
    scans: Counter[tuple[NodeId, PartitionId, bytes]] = Counter()
    feed = cluster.feed

    def count_scans(node: NodeId, event: Event) -> None:
        if isinstance(event, Received) and event.source == N4:
            for kind, _, *place in event.messages:
                if kind == REPLICA_SCAN:
                    scans[(node, *place)] += 1
        feed(node, event)

    cluster.feed = count_scans  # type: ignore[method-assign]
    cluster.join(N2, N4)
    cluster.pass_ms(LONG_MS)
    gained = sum(N4 in nodes for nodes in owners(cluster))
    assert set(scans.values()) == {1}
    assert len(scans) == gained * (N - W + 1)


@pytest.mark.slow
def test_4_9_leaving_node_returns_its_partitions() -> None:
    cluster, before = join_fourth_node()
    cluster.admin(N2, "leave", N4)
    cluster.pass_ms(LONG_MS)
    cluster.stop(N4)
    assert owners(cluster) == before
    for key in KEYS:
        assert cluster.read(N2, key) == (b"old",)
        assert holders(cluster, key) - {N4} == before[cluster.place(key)[0]]
