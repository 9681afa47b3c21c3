"""P3: a member finds the cluster though all whom it takes for members are gone.

n1 knows    n1 n2 n3      from its cluster.yml after a lost disk, or from before it was stopped
the ring    n1 n4 n5      n2 and n3 were replaced, and are stopped for good
"""

from brain_cluster import KEYS, N1, N2, N3, N4, N5, BrainCluster, place_of

from dynamo.model.types import NodeId


def replaced(cluster: BrainCluster, by: NodeId, former: NodeId, newcomer: NodeId) -> None:
    """One node takes the place of another, which is stopped for good."""
    cluster.start(newcomer, cluster.cores[by].topology)
    answer = cluster.order(by, "replace", former, newcomer, "", "", 1.0, *place_of(newcomer))
    assert answer is not None
    assert answer.verdict == "won"
    cluster.pass_ms(4000)
    cluster.stop(former)


def comes_back(cluster: BrainCluster) -> None:
    """n1 learns who the members are, and serves."""
    assert cluster.cores[N1].topology.members == (N1, N2, N3)
    cluster.pass_ms(6000)
    assert cluster.cores[N1].topology == cluster.cores[N5].topology
    assert cluster.cores[N1].topology.members == (N1, N4, N5)
    assert cluster.cores[N1].reconfiguration.is_voter
    assert not cluster.cores[N1].kernel.missing_partitions()
    for key in KEYS:
        assert cluster.read(N1, key) == (b"old",)


def written() -> BrainCluster:
    cluster = BrainCluster()
    for key in KEYS:
        cluster.written(N1, key, b"old")
    return cluster


def test_after_a_lost_disk_it_knows_only_those_of_its_cluster_yml() -> None:
    cluster = written()
    replaced(cluster, N1, N2, N4)
    replaced(cluster, N1, N3, N5)
    cluster.lose_disk(N1)
    comes_back(cluster)


def test_after_a_long_stop_it_knows_only_those_of_that_time() -> None:
    cluster = written()
    cluster.stop(N1)
    replaced(cluster, N3, N2, N4)
    replaced(cluster, N4, N3, N5)
    cluster.start(N1)
    comes_back(cluster)
