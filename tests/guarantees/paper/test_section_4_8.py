"""The Dynamo paper, section 4.8: gossip and failure detection.

Unlike in the paper, idle peers are probed, so the first request after an idle period does not have
to discover a failure.
"""

from math import log2

import pytest
from clusters.disk_cluster import DiskCluster, done

from dynamo.model.types import NodeId
from dynamo.testing.cluster.swim import SwimCluster
from dynamo.testing.gossip import GossipCluster, measure_convergence

KEY = b"alice"
N1, N2 = NodeId("n1"), NodeId("n2")


def count_replica_reads(cluster: DiskCluster, count: int) -> int:
    """Run `count` reads at n1 and return the number of replica reads they cause."""
    before = cluster.sent["ReplicaGet"]
    for _ in range(count):
        assert cluster.values("n1", KEY) == [b"v"]
    return cluster.sent["ReplicaGet"] - before


def test_4_8_3_failure_detection_is_local() -> None:
    cluster = SwimCluster(3)
    cluster.run(3000)
    cluster.cut |= {(N1, N2), (N2, N1)}
    cluster.run(3000)
    assert "n2" in cluster.suspects("n1")
    assert "n2" not in cluster.suspects("n3")
    assert "n1" not in cluster.suspects("n3")


def test_4_8_3_unresponsive_node_is_bypassed() -> None:
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"v"))
    cluster.pass_ms(500)
    cluster.hold("n1", "n3")
    cluster.hold("n3", "n1")
    cluster.pass_ms(1500)
    member = cluster.kernel("n1").status()["members"]["n3"]
    assert (member["state"], member["answers"]) == ("alive", False), "n2 still reaches n3"
    before = len(cluster.wires)
    assert count_replica_reads(cluster, 5) == 5, "one replica read each, at n2"
    assert len(cluster.wires) == before, "a read was sent to n3"


def test_4_8_3_probes_detect_recovery() -> None:
    cluster = DiskCluster()
    cluster.hold("n1", "n3")
    cluster.hold("n3", "n1")
    cluster.pass_ms(1500)
    assert not cluster.kernel("n1").status()["members"]["n3"]["answers"]
    cluster.release()
    cluster.pass_ms(200)
    member = cluster.kernel("n1").status()["members"]["n3"]
    assert (member["state"], member["answers"]) == ("alive", True)


def test_4_8_3_regular_traffic_replaces_probes() -> None:
    cluster = DiskCluster()
    for _ in range(50):
        done(cluster.put("n1", KEY, b"v"))
        cluster.pass_ms(20)
    probes = cluster.sent["Probe"]
    cluster.pass_ms(1000)
    assert cluster.sent["Probe"] > 2 * probes, "(n2 and n3 had no traffic with each other)"


def test_4_8_3_failure_does_not_move_data() -> None:
    """A dead node keeps its partitions until an operator removes it."""
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"v"))
    owners = cluster.ring.preference_list(cluster.place(KEY)[0], 3)
    cluster.crash("n3")
    moved = cluster.sent["ReplicaPut"]
    cluster.pass_ms(5000)
    assert cluster.kernel("n1").status()["members"]["n3"]["state"] == "dead"
    assert cluster.ring.preference_list(cluster.place(KEY)[0], 3) == owners
    assert cluster.sent["ReplicaPut"] == moved


@pytest.mark.parametrize("members", [10, 100])
def test_4_8_1_gossip_spreads_in_logarithmic_rounds(members: int) -> None:
    assert measure_convergence(members, 1, seed=4).rounds <= 2 * log2(members) + 2


def test_4_8_1_gossip_traffic_is_constant_once_converged() -> None:
    cluster = GossipCluster(10, seed=1)
    cluster.pass_round()
    quiet = cluster.bytes
    cluster.pass_round()
    assert cluster.bytes == 2 * quiet
    assert cluster.agree()
