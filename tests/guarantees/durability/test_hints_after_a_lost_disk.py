"""A sloppy write keeps W copies if an owner is rebuilt before the write's hint is delivered."""

import pytest
from clusters.membership_cluster import KEYS, N1, N2, N3, N4, N5, MembershipCluster

from dynamo.repair.passes.records import RecordPasses

pytestmark = pytest.mark.slow


@pytest.mark.rotating
@pytest.mark.parametrize("co_owners", ["reachable", "cut off"])
@pytest.mark.parametrize("fallback", ["running", "restarted"])
def test_the_write_survives_the_removal_of_the_hints_owner(fallback, co_owners, monkeypatch):
    monkeypatch.setattr(
        RecordPasses, "_find_delay_ms", lambda *_: 1000
    )  # it would repair this later
    cluster = MembershipCluster(5)
    key = KEYS[0]
    partition, item = cluster.place(key)
    rebuilt, *absent = cluster.ring.preference_list(partition, 3)
    holder = min({N1, N2, N3, N4, N5} - {rebuilt, *absent})
    cluster.partition_network(rebuilt, holder)
    cluster.put_ok(rebuilt, key, b"v")
    (owner,) = cluster.cores[holder].kernel.components.hints.kept()

    with monkeypatch.context() as patched:
        patched.setattr(cluster, "_are_partitioned", lambda *ends: {*ends} == {holder, owner})
        cluster.lose_disk(rebuilt)
        cluster.pass_ms(5000)
    assert cluster.cores[rebuilt].kernel.components.rebuild.missing() == 0
    assert cluster.stores[rebuilt].get(item) is None

    if fallback == "restarted":
        cluster.stop(holder)
        cluster.start(holder)
    cluster.partition_network(*([holder, owner] if co_owners == "cut off" else []))
    cluster.pass_ms(2000)
    assert cluster.stores[owner].get(item) is not None
    cluster.partition_network(owner)
    assert cluster.admin(rebuilt, "leave", owner).verdict == "won"
    cluster.pass_ms(5000)
    topology = cluster.cores[rebuilt].topology
    assert owner not in topology.members
    owners = topology.ring.preference_list(partition, 3)
    assert sum(cluster.stores[node].get(item) is not None for node in owners) >= 2
    assert cluster.read(rebuilt, key) == (b"v",)
    assert not cluster.cores[holder].kernel.components.hints.kept()
