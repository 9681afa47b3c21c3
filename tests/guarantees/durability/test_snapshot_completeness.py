"""P1: a snapshot contains every write acknowledged before it began.

A hint could be missed if it moved after its owner began the snapshot but before its holder did.
"""

import pytest
from clusters.disk_cluster import CLIENT, DiskCluster, done

from dynamo.messages.snapshot import (
    BEGIN_SNAPSHOT,
    READ_SNAPSHOT,
    BeginSnapshot,
    ReadSnapshot,
    SnapshotBegun,
    SnapshotPage,
)
from dynamo.model.types import ItemKey, NodeId
from dynamo.repair.handoff.hints import is_hint_key, parse_hint_key

KEY = b"alice"
MINUTE_MS = 60_000.0


def cluster_with_pending_hints() -> tuple[DiskCluster, list[NodeId], list[NodeId]]:
    """Return a cluster, two owners that missed a write, and the two holders of their hints.

    The third owner is down, and the hints are held in transit.
    """
    cluster = DiskCluster(5)
    partition, _ = cluster.place(KEY)
    coordinator, *stale = cluster.ring.preference_list(partition, 3)
    fallbacks = [node for node in cluster.machines if node not in (coordinator, *stale)]
    for node in stale:
        cluster.crash(node)
    done(cluster.put(coordinator, KEY, b"value"))
    assert [cluster.kernel(node).hints.count() for node in fallbacks] == [1, 1]
    cluster.crash(coordinator)
    for node in stale:
        for fallback in fallbacks:
            cluster.hold(fallback, node)
        cluster.start(node)
    return cluster, stale, fallbacks


def begin(cluster: DiskCluster, node: NodeId) -> None:
    id = cluster.next_id()
    cluster.feed_message(node, BeginSnapshot(BEGIN_SNAPSHOT, id), CLIENT)
    assert isinstance(await_response(cluster, id), SnapshotBegun)


def read_snapshot(cluster: DiskCluster, node: NodeId) -> set[ItemKey]:
    """Return the item keys in a node's snapshot, including those of hints."""
    id = cluster.next_id()
    everything = ReadSnapshot(READ_SNAPSHOT, id, ItemKey(b""), ItemKey(b"\xff" * 8))
    cluster.feed_message(node, everything, CLIENT)
    page = await_response(cluster, id)
    assert isinstance(page, SnapshotPage)
    assert page.last
    return {parse_hint_key(key)[1] if is_hint_key(key) else key for key, _ in page.items}


def await_response(cluster: DiskCluster, id: int) -> object:
    cluster.settle()
    return cluster.answers[id]


def test_snapshot_includes_a_hint_in_transit() -> None:
    cluster, owners, fallbacks = cluster_with_pending_hints()
    for node in owners:
        begin(cluster, node)
    cluster.release()
    for node in fallbacks:
        begin(cluster, node)
    assert cluster.place(KEY)[1] in set().union(
        *(read_snapshot(cluster, n) for n in (*owners, *fallbacks))
    )


@pytest.mark.slow
def test_handoff_resumes_once_all_nodes_have_begun() -> None:
    cluster, owners, fallbacks = cluster_with_pending_hints()
    for node in (*owners, *fallbacks):
        begin(cluster, node)
    cluster.release()
    for node in owners:
        read_snapshot(cluster, node)
    cluster.pass_ms(MINUTE_MS / 10)
    assert [cluster.kernel(node).hints.count() for node in fallbacks] == [0, 0]
