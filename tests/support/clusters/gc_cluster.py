"""A cluster that runs for simulated days, for tests of tombstone GC."""

from dataclasses import replace

from clusters.disk_cluster import CART, DiskCluster, small
from dynamo.model.types import NodeId, TableId

HOUR_MS = 3_600_000.0
DAY_MS = 24 * HOUR_MS
KEYS = [b"key-%d" % number for number in range(12)]
NODES = ("n1", "n2", "n3")


def new_cluster(nodes: int = 3, later_ms: int = 0, **times_ms: int) -> DiskCluster:
    config = small(nodes)
    rare = int(HOUR_MS)
    timing = replace(
        config.timing,
        exchange_interval_ms=600_000,
        probe_interval_ms=rare,
        ping_interval_ms=rare,
        idle_timeout_ms=2 * rare,
        **times_ms,
    )
    return DiskCluster(nodes, replace(config, timing=timing), later_ms=later_ms)


def raw(cluster: DiskCluster, at: str, key: bytes, table: TableId = CART) -> bytes | None:
    engine = cluster.machines[NodeId(at)].engine
    assert engine is not None
    return engine.get(cluster.place(key, table)[1])


def removed(cluster: DiskCluster, key: bytes, table: TableId = CART) -> bool:
    owners = cluster.ring.preference_list(cluster.place(key, table)[0], 3)
    return all(raw(cluster, owner, key, table) is None for owner in owners)
