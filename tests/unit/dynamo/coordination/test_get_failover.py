"""Failover and hedging of coordinated gets."""

from clusters.disk_cluster import CART, CLIENT, DiskCluster, done

from dynamo.errors import Code
from dynamo.messages.kv import GET, Failed, Get, GetResponse, ReplicaGet, failure_of
from dynamo.model.types import NodeId

N1 = NodeId("n1")
KEY = b"alice"


def start_get(cluster: DiskCluster, at: str = "n1", r: int = 2) -> int:
    """Start a get without delivering its replica requests."""
    cluster.feed_message(at, Get(GET, 500, 0, 0, CART, KEY, b"", r))
    return 500


def test_a_replica_that_is_lost_is_replaced_by_the_next() -> None:
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"v"))
    id = start_get(cluster)
    (asked,) = [to for source, to, _ in cluster.wires if source == "n1"]
    cluster.crash(str(asked))
    cluster.settle()
    assert isinstance(cluster.answers[id], GetResponse)


def test_losing_both_peers_fails_immediately() -> None:
    """The spare candidate disconnects before the replica that was asked."""
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"v"))
    id = start_get(cluster)
    (asked,) = [to for source, to, _ in cluster.wires if source == "n1"]
    (other,) = {"n2", "n3"} - {str(asked)}
    cluster.crash(other)
    cluster.crash(str(asked))
    cluster.settle()
    answer = cluster.answers.get(id)
    assert isinstance(answer, Failed), "it waits for a node that is known to be gone"
    failure = failure_of(answer)
    assert failure.code == Code.QUORUM_NOT_REACHED
    assert (failure.needed, failure.got) == (2, 1)
    assert {node for node, _ in failure.causes} == {"n2", "n3"}


def test_a_hedge_goes_to_a_linked_node_only() -> None:
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"v"))
    start_get(cluster)
    (asked,) = [to for source, to, _ in cluster.wires if source == "n1"]
    (other,) = {"n2", "n3"} - {str(asked)}
    cluster.hold("n1", str(asked))
    cluster.crash(other)
    cluster.pass_ms(100)
    assert not [to for _, to, _ in cluster.wires if to == other]


def test_a_local_read_contacts_no_peer() -> None:
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"v"))
    id = start_get(cluster, r=1)
    assert [(to, message.id) for _, to, message in cluster.wires] == [(CLIENT, id)]  # type: ignore[attr-defined]


def test_an_overdue_peer_is_hedged_to_only_in_place_of_a_suspect() -> None:
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"v"))
    cluster.hold("n1", "n3")
    cluster.hold("n3", "n1")
    cluster.pass_ms(1500)
    start_get(cluster)
    cluster.hold("n1", "n2")
    cluster.hold("n2", "n1")
    waiting = len(cluster.wires)
    cluster.pass_ms(100)
    assert cluster.machines[N1].metrics.hedges == 0
    asked = [to for _, to, message in list(cluster.wires)[waiting:] if type(message) is ReplicaGet]
    assert asked == [], "n2 is slow, but n3 does not answer at all"
    cluster.pass_ms(200)
    assert cluster.machines[N1].metrics.hedges == 1, "now n2 is overdue as well"


def test_gets_that_stop_waiting_together_share_a_large_value() -> None:
    """A node that is catching up waits for its silent peers, and then answers from its own copy."""
    cluster, value, ids = DiskCluster(), bytes(300_000), range(500, 520)
    done(cluster.put("n1", KEY, value))
    cluster.machines[N1].kernel.state.freshness.find_own = lambda _: frozenset([CART])
    cluster.pass_ms(100)
    for peer in "n2", "n3":
        cluster.hold("n1", peer)
    for id in ids:
        cluster.feed_message("n1", Get(GET, id, 0, 0, CART, KEY, b"", 1))
    cluster.settle()
    assert not cluster.answers.keys() & ids
    cluster.pass_ms(1000)
    first, *others = [cluster.answers[id].payloads[0] for id in ids]
    assert first == value
    assert sum(each is not first for each in others) == 0
