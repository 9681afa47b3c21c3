"""P3 and P5 for nodes that skip the epoch in which N was raised."""

import pytest
from clusters.membership_cluster import KEYS, N1, N4, N5, MembershipCluster

WIDER = ("alter table", "cart", {"n": 5, "r": 4, "w": 2})


def start_cluster() -> MembershipCluster:
    cluster = MembershipCluster(5, 32, sloppy=False, exchange_interval_ms=200)
    for key in KEYS:
        cluster.put_ok(N1, key, b"old")
    return cluster


@pytest.mark.slow
def test_nodes_that_skipped_an_epoch_do_not_deadlock() -> None:
    """They must not try to rebuild their added partitions from each other."""
    cluster = start_cluster()
    assert cluster.admin(N1, "weight", N1, 2.0) is not None
    cluster.hold(N1)  # n1 would propose the final epoch.
    cluster.pass_ms(500)
    cluster.release(N1)
    while cluster.cores[N1].reconfiguration.lacking():
        cluster.pass_ms(10)
    cluster.hold(N4), cluster.hold(N5)  # The change does not end without them being linked.
    while cluster.cores[N1].topology.is_joint:
        cluster.pass_ms(10)
    cluster.partition_network(N4, N5)
    cluster.held.clear()
    assert cluster.admin(N1, *WIDER) is not None
    assert [*cluster.epochs().values()] == [4, 4, 4, 2, 2]
    cluster.partition_network()
    cluster.pass_ms(8000, 100)
    assert [core.kernel.missing_partitions() for core in cluster.cores.values()] == [0] * 5
    assert all(cluster.read(N5, key) == (b"old",) for key in KEYS)


@pytest.mark.slow
def test_wiped_node_rebuilds_partitions_added_by_a_larger_n() -> None:
    """It starts with the N in cluster.yml, but the enlarged transition quorums have ended."""
    cluster = start_cluster()
    assert cluster.admin(N1, "drop table", "ledger") is not None  # It would force a full rebuild.
    assert cluster.admin(N1, *WIDER) is not None
    cluster.pass_ms(8000, 20)
    assert not cluster.cores[N1].config.tables[0].extra
    cluster.stop(N4)  # One of the four required sources.
    cluster.lose_disk(N5)
    cluster.pass_ms(500)
    assert cluster.cores[N5].config.tables[0].n == 5
    assert cluster.cores[N5].kernel.missing_partitions() == 32
