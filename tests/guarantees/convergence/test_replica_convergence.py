"""P3: after a partition or outage, replicas converge within one anti-entropy interval.

These tests issue no reads, so read repair cannot help.
"""

import pytest
from clusters.disk_cluster import CATALOG, SESSION, DiskCluster, done

from dynamo.messages.events import PeerDown, PeerUp
from dynamo.model.types import NodeId

KEYS = [b"key-%d" % number for number in range(40)]


def bound_ms(cluster: DiskCluster) -> float:
    return cluster.config.timing.exchange_interval_ms


def cut(cluster: DiskCluster, one: str, other: str) -> None:
    for a, b in ((one, other), (other, one)):
        cluster.feed(NodeId(a), PeerDown(NodeId(b), "cut"))
    cluster.wires = [wire for wire in cluster.wires if {wire[0], wire[1]} != {one, other}]


def heal(cluster: DiskCluster, one: str, other: str) -> None:
    for a, b in ((one, other), (other, one)):
        cluster.feed(NodeId(a), PeerUp(NodeId(b)))


def values(cluster: DiskCluster, at: str, key: bytes) -> list[bytes | None]:
    return sorted(value.payload for value in cluster.record(at, key).values)


def converge(cluster: DiskCluster, keys: list[bytes] = KEYS) -> None:
    """Wait one interval and assert that the owners of each key agree."""
    cluster.sent.clear()
    cluster.pass_ms(bound_ms(cluster))
    assert not cluster.sent["ReplicaGet"], "read repair was involved"
    for key in keys:
        owners = cluster.ring.preference_list(cluster.place(key)[0], 3)
        first, *others = (cluster.record(owner, key) for owner in owners)
        assert all(first.values == other.values for other in others), key
        assert all(first.history == other.history for other in others), key


@pytest.mark.slow
def test_restarted_node_receives_missed_writes() -> None:
    cluster = DiskCluster()
    contexts = [done(cluster.put("n1", key, b"old")) for key in KEYS[:20]]
    cluster.crash("n3")
    for key, context in zip(KEYS[:20], contexts, strict=True):
        done(cluster.put("n1", key, b"new", context))
    for key in KEYS[20:]:
        done(cluster.put("n2", key, b"new"))
    cluster.start("n3")
    converge(cluster)
    assert all(values(cluster, "n3", key) == [b"new"] for key in KEYS)


@pytest.mark.slow
def test_healed_partition_merges_both_sides() -> None:
    """The minority side writes with W = 1."""
    cluster = DiskCluster()
    cut(cluster, "n1", "n2")
    cut(cluster, "n1", "n3")
    for key in KEYS:
        done(cluster.put("n1", key, b"here", w=1))
        done(cluster.put("n2", key, b"there"))
    heal(cluster, "n1", "n2")
    heal(cluster, "n1", "n3")
    converge(cluster)
    assert all(values(cluster, "n3", key) == [b"here", b"there"] for key in KEYS)


@pytest.mark.slow
@pytest.mark.parametrize("table", [SESSION, CATALOG])
def test_the_latest_write_wins_everywhere(table: int) -> None:
    cluster = DiskCluster()
    cut(cluster, "n1", "n2")
    cut(cluster, "n1", "n3")
    for key in KEYS[:5]:
        done(cluster.put("n1", key, b"here", w=1, table=table))  # type: ignore[arg-type]
        done(cluster.put("n2", key, b"later", table=table))  # type: ignore[arg-type]
    heal(cluster, "n1", "n2")
    heal(cluster, "n1", "n3")
    cluster.pass_ms(bound_ms(cluster))
    for at in cluster.machines:
        for key in KEYS[:5]:
            record = cluster.record(at, key, table)  # type: ignore[arg-type]
            assert [value.payload for value in record.values] == [b"later"]


@pytest.mark.slow
def test_missed_delete_is_not_resurrected() -> None:
    cluster = DiskCluster()
    contexts = [done(cluster.put("n1", key, b"old")) for key in KEYS[:10]]
    cluster.crash("n3")
    for key, context in zip(KEYS[:10], contexts, strict=True):
        done(cluster.put("n2", key, None, context))
    cluster.start("n3")
    converge(cluster, KEYS[:10])
    assert all(values(cluster, at, key) == [] for at in cluster.machines for key in KEYS[:10])


@pytest.mark.slow
def test_partial_write_reaches_all_owners() -> None:
    """The write is only on the disk of its coordinator, which has restarted since."""
    cluster = DiskCluster()
    for other in ("n2", "n3"):
        cluster.hold("n1", other)
    cluster.begin_put("n1", KEYS[0], b"lone", settle=True)
    cluster.held.clear()
    cluster.wires.clear()
    cluster.crash("n1")
    cluster.start("n1")
    assert values(cluster, "n1", KEYS[0]) == [b"lone"]
    assert values(cluster, "n2", KEYS[0]) == []
    converge(cluster, KEYS[:1])
    assert values(cluster, "n3", KEYS[0]) == [b"lone"]


@pytest.mark.slow
def test_owners_among_many_nodes_converge_pair_by_pair() -> None:
    cluster = DiskCluster(5)
    cluster.crash("n4")
    for key in KEYS:
        owners = cluster.ring.preference_list(cluster.place(key)[0], 3)
        done(cluster.put(next(name for name in owners if name != "n4"), key, b"new"))
    cluster.start("n4")
    converge(cluster)


@pytest.mark.slow
def test_rebuilt_node_takes_part_in_anti_entropy() -> None:
    cluster = DiskCluster()
    for key in KEYS:
        done(cluster.put("n1", key, b"v"))
    cluster.lose_disk("n3")
    cluster.start("n3")
    converge(cluster)
    status = cluster.kernel("n3").status()
    assert status["partitions_missing"] == 0
    assert all(peer["in_sync"] == peer["trees"] for peer in status["in_sync"].values())


@pytest.mark.slow
def test_anti_entropy_neither_loses_nor_blocks_concurrent_writes() -> None:
    cluster = DiskCluster()
    cluster.crash("n3")
    contexts = {key: done(cluster.put("n1", key, b"0")) for key in KEYS}
    cluster.start("n3")
    for number in range(1, 40):
        for key in KEYS[number % 4 :: 4]:
            contexts[key] = done(cluster.put("n2", key, b"%d" % number, contexts[key]))
        cluster.pass_ms(100)
    converge(cluster)
    assert all(len(values(cluster, "n3", key)) == 1 for key in KEYS)
