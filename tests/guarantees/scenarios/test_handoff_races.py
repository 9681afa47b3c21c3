"""Races between hinted handoff, new writes and crashes."""

import pytest
from clusters.disk_cluster import DiskCluster, done

from dynamo.messages.kv import PutResponse
from dynamo.model.types import NodeId

KEY = b"cart of alice"


def preference_order(cluster: DiskCluster) -> list[NodeId]:
    """Return the key's owners, then its fallback nodes."""
    return list(cluster.ring.owners[cluster.place(KEY)[0]])


def hint_counts(cluster: DiskCluster, node: str) -> dict[str, int]:
    hints: dict[str, int] = cluster.kernel(node).status()["hints"]
    return hints


def stored_values(cluster: DiskCluster, node: str) -> list[bytes]:
    return sorted(value.payload or b"" for value in cluster.record(node, KEY).values)


@pytest.mark.compiled
@pytest.mark.slow
def test_write_merged_into_a_hint_during_delivery_is_kept() -> None:
    """a's second write is merged into the hint that d is already delivering to b."""
    cluster = DiskCluster(4)
    a, b, _, d = preference_order(cluster)
    cluster.crash(b)
    context = done(cluster.put(a, KEY, b"first"))
    cluster.hold(b, d)
    cluster.start(b)
    cluster.hold(a, b)
    cluster.crash(b)
    done(cluster.put(a, KEY, b"second", context))
    cluster.held.clear()
    cluster.hold(d, b)
    cluster.start(b)
    done(cluster.put(a, KEY, b"third"))
    cluster.release()
    cluster.pass_ms(3000)
    assert hint_counts(cluster, d) == {}
    for owner in preference_order(cluster)[:3]:
        assert stored_values(cluster, owner) == [b"second", b"third"]


@pytest.mark.compiled
@pytest.mark.slow
def test_lost_acknowledgement_causes_a_harmless_redelivery() -> None:
    cluster = DiskCluster(4)
    a, b, _, d = preference_order(cluster)
    cluster.crash(b)
    context = done(cluster.put(a, KEY, b"first"))
    cluster.hold(b, d)
    cluster.start(b)
    cluster.pass_ms(100)
    assert stored_values(cluster, b) == [b"first"]
    assert hint_counts(cluster, d) == {b: 1}, "d received no acknowledgement"
    cluster.crash(d)
    cluster.held.clear()
    done(cluster.put(a, KEY, b"second", context))
    cluster.start(d)
    cluster.pass_ms(2000)
    assert hint_counts(cluster, d) == {}
    assert stored_values(cluster, b) == [b"second"], "the redelivered value is superseded"


def test_hint_never_holds_a_dot_that_its_coordinator_lost() -> None:
    """a crashes before its sync. No hint exists yet, so closing the gap later hides no write."""
    cluster = DiskCluster(5)
    a, b, c, d, e = preference_order(cluster)
    cluster.crash(b)
    cluster.crash(c)
    cluster.machines[a].disk_stopped = True
    lost = cluster.begin_put(a, KEY, b"lost", settle=True)
    cluster.crash(a)
    assert hint_counts(cluster, d) == hint_counts(cluster, e) == {}
    assert lost not in cluster.answers
    for node in (a, b, c):
        cluster.start(node)
    done(cluster.put(a, KEY, b"kept"))
    assert cluster.values(b, KEY, r=3) == [b"kept"]


@pytest.mark.compiled
@pytest.mark.slow
def test_hint_survives_the_loss_of_the_coordinators_disk() -> None:
    cluster = DiskCluster(5)
    a, b, c, *_ = preference_order(cluster)
    cluster.crash(b)
    cluster.crash(c)
    put = cluster.begin_put(a, KEY, b"precious", settle=True)
    assert isinstance(cluster.answers[put], PutResponse)
    cluster.lose_disk(a)
    for node in (b, c, a):
        cluster.start(node)
    cluster.pass_ms(5000)
    assert cluster.values(b, KEY, r=2) == [b"precious"]
