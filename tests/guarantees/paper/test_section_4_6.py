"""The Dynamo paper, section 4.6: sloppy quorums and hinted handoff."""

from dataclasses import replace

from clusters.disk_cluster import DiskCluster, done, small

from dynamo.messages.kv import Failed
from dynamo.model.types import NodeId

KEY = b"alice"


def cluster_of(nodes: int, n: int = 3, r: int = 2, w: int = 2) -> DiskCluster:
    """Start a cluster whose sloppy cart table has this N, R and W."""
    config = small(nodes)
    cart = replace(config.tables[0], n=n, r=r, w=w)
    return DiskCluster(nodes, replace(config, tables=(cart, *config.tables[1:])))


def preference_order(cluster: DiskCluster) -> list[NodeId]:
    """Return the key's owners, then its fallback nodes."""
    return list(cluster.ring.owners[cluster.place(KEY)[0]])


def hints_at(cluster: DiskCluster, node: str) -> dict[str, int]:
    kept: dict[str, int] = cluster.kernel(node).status()["hints"]
    return kept


def test_next_healthy_node_stores_a_hint_for_a_failed_owner() -> None:
    cluster = cluster_of(4)
    a, b, c, d = preference_order(cluster)
    cluster.crash(b)
    done(cluster.put(a, KEY, b"value", w=3))
    assert hints_at(cluster, d) == {b: 1}
    assert hints_at(cluster, a) == hints_at(cluster, c) == {}


def test_hints_are_stored_apart_from_owned_records() -> None:
    cluster = cluster_of(4)
    a, b, _, d = preference_order(cluster)
    cluster.crash(b)
    done(cluster.put(a, KEY, b"value"))
    assert cluster.record(d, KEY).values == ()


def test_delivered_hint_is_deleted() -> None:
    cluster = cluster_of(4)
    a, b, _, d = preference_order(cluster)
    cluster.crash(b)
    done(cluster.put(a, KEY, b"value"))
    cluster.start(b)
    cluster.pass_ms(2000)
    assert [value.payload for value in cluster.record(b, KEY).values] == [b"value"]
    assert hints_at(cluster, d) == {}
    holders = [node for node in preference_order(cluster) if cluster.record(node, KEY).values]
    assert len(holders) == 3


def test_reads_and_writes_succeed_with_two_owners_down() -> None:
    cluster = cluster_of(5)
    a, b, c, *_ = preference_order(cluster)
    cluster.crash(b)
    cluster.crash(c)
    for number in range(5):
        context = cluster.get(a, KEY).context if number else None
        done(cluster.put(a, KEY, b"%d" % number, context))
        assert cluster.values(a, KEY) == [b"%d" % number]


def test_w_of_one_needs_only_one_node() -> None:
    cluster = cluster_of(5, w=1)
    a, *others = preference_order(cluster)
    for node in others:
        cluster.crash(node)
    done(cluster.put(a, KEY, b"value"))


def test_w_counts_durable_copies_on_any_nodes() -> None:
    cluster = cluster_of(5)
    a, b, c, d, e = preference_order(cluster)
    for node in (b, c, e):
        cluster.crash(node)
    done(cluster.put(a, KEY, b"value", w=2))
    refused = cluster.put(a, KEY, b"other", w=3)
    assert isinstance(refused, Failed)
    assert not refused.unknown, "nothing is written without W reachable nodes"
    assert hints_at(cluster, d) == {b: 1}
