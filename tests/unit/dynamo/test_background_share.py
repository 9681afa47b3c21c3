"""The background throttle inside a node."""

import pytest
from disk_cluster import DiskCluster

from dynamo.messages.kv import REPLICA_GET
from dynamo.model.load import Caller

STEP_MS = 100


def load(cluster: DiskCluster, ms: int, disk_ms: int) -> None:
    """Send ten puts every 100 ms to disks with this latency."""
    for _ in range(ms // STEP_MS):
        for machine in cluster.machines.values():
            machine.disk_stopped = disk_ms > 0
        for number in range(10):
            cluster.begin_put("n1", b"key-%d" % number, b"value")
        cluster.settle()
        cluster.pass_ms(disk_ms)
        for machine in cluster.machines.values():
            machine.disk_stopped = False
        cluster.settle()
        cluster.pass_ms(STEP_MS - disk_ms)


def shares(cluster: DiskCluster, at: str = "n1") -> dict[str, float]:
    found: dict[str, float] = cluster.kernel(at).status()["background_share"]
    return found


@pytest.mark.compiled
@pytest.mark.slow
def test_the_share_falls_within_two_seconds_and_returns() -> None:
    cluster = DiskCluster()
    load(cluster, 3000, 0)
    assert set(shares(cluster).values()) == {1.0}
    load(cluster, 2000, 60)
    low = shares(cluster)
    assert low["exchange"] <= 1 / 8
    assert low["sweep"] == low["exchange"]
    assert low["rebuild"] == 0.25, "rebuild keeps its minimum"
    assert set(shares(cluster, "n2").values()) == {1.0}, "n2 has no clients"
    load(cluster, 10_000, 0)
    assert set(shares(cluster).values()) == {1.0}


def test_direct_reads_lower_the_share_only_once_they_wait() -> None:
    cluster = DiskCluster()
    state = cluster.kernel("n1").state
    _, key = state.place(next(iter(state.tables)), b"key", b"")
    for took_ms, share in ((0.2, 1.0), (0.2, 1.0), (20.0, 0.5)):
        state.load.count(Caller(), [(REPLICA_GET, 1, key, None)] * 50, state.tables, took_ms, 0.0)
        cluster.pass_ms(500)
        assert shares(cluster)["exchange"] == share
