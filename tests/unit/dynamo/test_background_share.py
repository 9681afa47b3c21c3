"""The governor inside a node."""

import pytest
from clusters.disk_cluster import DiskCluster

from dynamo.messages.events import Received
from dynamo.messages.kv import REPLICA_GET, STATUS_REQUEST

STEP_MS = 100


def load(cluster: DiskCluster, ms: int, disk_ms: int = 0) -> None:
    """Send ten puts every 100 ms to disks with this latency."""
    for _ in range(ms // STEP_MS):
        for machine in cluster.machines.values():
            machine.disk_stopped = disk_ms > 0
        for number in range(10):
            cluster.begin_put("n1", b"key-%d" % number, b"value")
            cluster.settle()
            cluster.now_ms += 3
        cluster.pass_ms(disk_ms)
        for machine in cluster.machines.values():
            machine.disk_stopped = False
        cluster.settle()
        cluster.pass_ms(STEP_MS - 30 - disk_ms)


def shares(cluster: DiskCluster, at: str = "n1") -> dict[str, float]:
    found: dict[str, float] = cluster.kernel(at).status()["background_share"]
    return found


def list_loaded(cluster: DiskCluster) -> list[str]:
    return [name for name, core in cluster.cores.items() if core.governor.has_clients]


@pytest.mark.compiled
@pytest.mark.slow
def test_a_slow_disk_does_not_lower_the_share() -> None:
    cluster = DiskCluster()
    load(cluster, 1000)
    load(cluster, 2000, disk_ms=60)
    assert set(shares(cluster).values()) == {1.0}


@pytest.mark.slow
def test_every_replica_notices_clients_but_no_repair_counts_as_one() -> None:
    cluster = DiskCluster(5)
    cluster.crash("n3")
    load(cluster, 1000)
    assert list_loaded(cluster) == ["n1", "n2", "n4", "n5"]
    cluster.pass_ms(1000)
    cluster.start("n3")
    for number in range(300):
        cluster.feed("n1", Received(7, [(STATUS_REQUEST, number)]))
        cluster.pass_ms(10)
        assert not list_loaded(cluster)
    assert not any(core.kernel.hints.kept() for core in cluster.cores.values())


@pytest.mark.compiled
@pytest.mark.parametrize("worked_ms", [0, 8])
def test_waiting_reads_lower_the_share_only_beside_a_job(worked_ms: int) -> None:
    cluster = DiskCluster()
    state = cluster.kernel("n1").state
    _, key = state.place(next(iter(state.tables)), b"key", b"")
    for number in range(200):
        cluster.cores["n1"].governor.record_work(worked_ms)
        cluster.feed("n1", Received(7, [(REPLICA_GET, number, key, None)], 20.0))
        cluster.pass_ms(10)
    found = shares(cluster)
    assert (found["exchange"], found["rebuild"]) == ((0.031, 0.6) if worked_ms else (1, 1))
    assert set(shares(cluster, "n2").values()) == {1.0}
