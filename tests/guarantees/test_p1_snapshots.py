"""P1 of snapshots: what W nodes had acknowledged before one began is in it, wherever it moves then.

A hint goes from who kept it to its owner. If the owner begins before it arrives and the other
behind that, neither would tell of it.
"""

from kernel_cluster import CLIENT, KernelCluster, done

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


def returned_owners() -> tuple[KernelCluster, list[NodeId], list[NodeId]]:
    """Two owners that have missed a write, and the two nodes that keep it for them and cannot reach
    them yet. The third owner, who has it too, is gone."""
    cluster = KernelCluster(5)
    partition, _ = cluster.place(KEY)
    there, *away = cluster.ring.preference_list(partition, 3)
    keepers = [node for node in cluster.machines if node not in (there, *away)]
    for node in away:
        cluster.crash(node)
    done(cluster.put(there, KEY, b"value"))
    assert [cluster.kernel(node).hints.count() for node in keepers] == [1, 1]
    cluster.crash(there)
    for node in away:
        for keeper in keepers:
            cluster.hold(keeper, node)
        cluster.start(node)
    return cluster, away, keepers


def begin(cluster: KernelCluster, node: NodeId) -> None:
    id = cluster.next_id()
    cluster.hear(node, BeginSnapshot(BEGIN_SNAPSHOT, id), CLIENT)
    assert isinstance(cluster_answer(cluster, id), SnapshotBegun)


def told(cluster: KernelCluster, node: NodeId) -> set[ItemKey]:
    """The items of which a node has something, also for others."""
    id = cluster.next_id()
    everything = ReadSnapshot(READ_SNAPSHOT, id, ItemKey(b""), ItemKey(b"\xff" * 8))
    cluster.hear(node, everything, CLIENT)
    page = cluster_answer(cluster, id)
    assert isinstance(page, SnapshotPage)
    assert page.last
    return {parse_hint_key(key)[1] if is_hint_key(key) else key for key, _ in page.items}


def cluster_answer(cluster: KernelCluster, id: int) -> object:
    cluster.settle()
    return cluster.answers[id]


def test_a_hint_that_is_handed_over_while_the_nodes_begin_is_in_it() -> None:
    cluster, owners, keepers = returned_owners()
    for node in owners:
        begin(cluster, node)
    cluster.release()
    for node in keepers:
        begin(cluster, node)
    assert cluster.place(KEY)[1] in set().union(*(told(cluster, n) for n in (*owners, *keepers)))


def test_handoff_goes_on_once_all_nodes_have_begun() -> None:
    cluster, owners, keepers = returned_owners()
    for node in (*owners, *keepers):
        begin(cluster, node)
    cluster.release()
    for node in owners:
        told(cluster, node)
    cluster.pass_ms(MINUTE_MS / 10)
    assert [cluster.kernel(node).hints.count() for node in keepers] == [0, 0]
