"""P3: a member finds the cluster after all the peers it knows were replaced.

n1 remembers n2 and n3, which are gone; the current members are n1, n4 and n5.
"""

import pytest
from clusters.membership_cluster import KEYS, N1, N2, N3, N4, N5, MembershipCluster, address_of

from dynamo.model.types import NodeId


def replace_member(
    cluster: MembershipCluster, by: NodeId, former: NodeId, replacement: NodeId
) -> None:
    cluster.start(replacement, cluster.cores[by].topology)
    answer = cluster.admin(
        by, "replace", former, replacement, "", "", 1.0, *address_of(replacement)
    )
    assert answer is not None
    assert answer.verdict == "won"
    cluster.pass_ms(4000)
    cluster.stop(former)


def assert_n1_recovers(cluster: MembershipCluster) -> None:
    """Assert that n1 learns the current ring and serves all keys."""
    assert cluster.cores[N1].topology.members == (N1, N2, N3)
    cluster.pass_ms(6000)
    assert cluster.cores[N1].topology == cluster.cores[N5].topology
    assert cluster.cores[N1].topology.members == (N1, N4, N5)
    assert cluster.cores[N1].reconfiguration.is_voter
    assert not cluster.cores[N1].kernel.missing_partitions()
    for key in KEYS:
        assert cluster.read(N1, key) == (b"old",)


def start_cluster() -> MembershipCluster:
    cluster = MembershipCluster()
    for key in KEYS:
        cluster.put_ok(N1, key, b"old")
    return cluster


@pytest.mark.slow
def test_node_finds_the_cluster_after_a_lost_disk() -> None:
    cluster = start_cluster()
    replace_member(cluster, N1, N2, N4)
    replace_member(cluster, N1, N3, N5)
    cluster.lose_disk(N1)
    assert_n1_recovers(cluster)


@pytest.mark.slow
def test_node_finds_the_cluster_after_a_long_outage() -> None:
    cluster = start_cluster()
    cluster.stop(N1)
    replace_member(cluster, N3, N2, N4)
    replace_member(cluster, N4, N3, N5)
    cluster.start(N1)
    assert_n1_recovers(cluster)
