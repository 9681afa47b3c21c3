"""`member force` accepts one loss of a member's disk, and no later one."""

import pytest
from clusters.membership_cluster import N1, N2, N3, PARTITIONS, MembershipCluster
from clusters.strong_registers import KEY, item, put

from dynamo.coordination.identity import Identity
from dynamo.model.keys import register_key


def build_forced_cluster() -> MembershipCluster:
    """Return three members, of which n2 and n3 were given up and have votes and data again."""
    cluster = MembershipCluster()
    for name in (N2, N3):
        cluster.lose_disk(name)
    cluster.admin(N1, "force", N2, N3)
    cluster.pass_ms(6000, 250)
    assert len(cluster.cores[N1].topology.voters) == 3
    assert not any(core.kernel.missing_partitions() for core in cluster.cores.values())
    return cluster


@pytest.mark.compiled
@pytest.mark.slow
def test_a_second_loss_of_the_same_disks_needs_consent_again() -> None:
    cluster = build_forced_cluster()
    for name in (N2, N3):
        cluster.lose_disk(name)
    cluster.pass_ms(6000, 250)
    assert [cluster.cores[at].kernel.missing_partitions() for at in (N2, N3)] == [PARTITIONS] * 2
    cluster.admin(N1, "force", N2, N3)
    cluster.pass_ms(6000, 250)
    assert [cluster.cores[at].kernel.missing_partitions() for at in (N2, N3)] == [0, 0]


@pytest.mark.compiled
@pytest.mark.slow
def test_registers_are_not_copied_from_a_disk_that_was_rolled_back_since() -> None:
    cluster = build_forced_cluster()
    put(cluster, b"possibly deleted since")
    key = register_key(item(cluster, KEY))
    assert cluster.stores[N2].get(key) is not None
    cluster.stop(N1)
    cluster.stop(N2)
    identity, owned = Identity(N2, "c", 9, 0, PARTITIONS), frozenset(range(PARTITIONS))
    cluster.start_node(identity, cluster.stores[N2], missing=owned, lost_state=True)
    cluster.lose_disk(N3)
    cluster.pass_ms(6000, 250)
    assert cluster.cores[N3].topology == cluster.cores[N2].topology
    assert cluster.stores[N3].get(key) is None
