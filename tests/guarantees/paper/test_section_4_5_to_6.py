"""The Dynamo paper, sections 4.5, 5 and 6, and the durability claims of 4.6."""

from dataclasses import replace
from itertools import combinations

import pytest
from clusters.disk_cluster import CART, CLIENT, DiskCluster, done

from dynamo.config import PRESETS, builtin
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.errors import Code
from dynamo.messages.kv import (
    CLUSTER_REQUEST,
    GET,
    REPLICA_GET,
    ClusterRequest,
    ClusterResponse,
    Failed,
    Get,
    GetResponse,
    PutResponse,
    ReplicaGet,
    ReplicaRecord,
    failure_of,
)
from dynamo.model.types import NodeId, PartitionId
from dynamo.records.codec import encode_record
from dynamo.records.record import RetryWindow
from dynamo.ring.placement import plan, slots_of
from dynamo.ring.quorums import OwnerQuorum
from dynamo.ring.ring import Member, Ring

KEY = b"alice"


def with_quorum(n: int, r: int, w: int, nodes: int = 3) -> DiskCluster:
    """Start a cluster whose cart table has this N, R and W."""
    config = replace(builtin(nodes), partitions=32, timing=PRESETS["test"])
    cart = replace(config.tables[0], n=n, r=r, w=w)
    return DiskCluster(nodes, replace(config, tables=(cart, *config.tables[1:])))


def stop_disks(cluster: DiskCluster, *names: str) -> None:
    for name in names:
        cluster.machines[name].disk_stopped = True


def start_disks(cluster: DiskCluster) -> None:
    for machine in cluster.machines.values():
        machine.disk_stopped = False


# 4.5 Execution of get and put


def test_4_5_non_owner_forwards_requests() -> None:
    cluster = with_quorum(3, 2, 2, nodes=5)
    owners = cluster.ring.preference_list(cluster.place(KEY)[0], 3)
    (non_owner, *_) = [name for name in cluster.machines if name not in owners]
    done(cluster.put(non_owner, KEY, b"v"))
    assert cluster.values(non_owner, KEY) == [b"v"]
    assert cluster.sent["Put"] == cluster.sent["Get"] == 1
    assert not cluster.record(non_owner, KEY).values


def test_4_5_an_owner_coordinates_without_another_hop() -> None:
    cluster = with_quorum(3, 2, 2, nodes=5)
    owner = cluster.ring.preference_list(cluster.place(KEY)[0], 3)[0]
    done(cluster.put(owner, KEY, b"v"))
    assert cluster.sent["Put"] == 0


@pytest.mark.parametrize("w", [1, 2, 3])
def test_4_5_put_waits_for_w_replicas(w: int) -> None:
    cluster = with_quorum(3, 1, w)
    stop_disks(cluster, "n1", "n2", "n3")
    id = cluster.begin_put("n1", KEY, b"v", settle=True)
    for number, name in enumerate(("n3", "n1", "n2"), 1):
        assert (id in cluster.answers) == (number > w)
        cluster.machines[name].disk_stopped = False
        cluster.settle()
    assert isinstance(cluster.answers[id], PutResponse)


@pytest.mark.parametrize("r", [1, 2, 3])
def test_4_5_get_waits_for_r_replicas(r: int) -> None:
    cluster = with_quorum(3, r, 3)
    done(cluster.put("n1", KEY, b"v"))
    cluster.hold("n2", "n1")
    cluster.hold("n3", "n1")
    cluster.feed_message("n1", Get(GET, 77, 0, 0, CART, KEY, b"", 0))
    cluster.settle()
    assert (77 in cluster.answers) == (r == 1)
    cluster.release()
    answer = cluster.answers[77]
    assert isinstance(answer, GetResponse)
    assert answer.payloads == (b"v",)


@pytest.mark.parametrize(("n", "r", "w"), [(3, 2, 2), (3, 1, 3), (3, 3, 1), (5, 3, 3), (5, 2, 4)])
def test_4_5_overlapping_quorums_see_every_write(n: int, r: int, w: int) -> None:
    """Only W nodes have the write; every subset of R nodes is read."""
    assert r + w > n
    cluster = with_quorum(n, r, w, nodes=n)
    names = list(cluster.machines)
    for name in names[w:]:
        cluster.hold(names[0], name)
    done(cluster.put(names[0], KEY, b"v"))
    window = RetryWindow(64, 10_000)
    for quorum in combinations(names, r):
        read = QuorumRead(OwnerQuorum(r))
        for node in quorum:
            read.ask(node)
            read.answer(node, encode_record(cluster.record(node, KEY)))
        found = read.merged("siblings", window).record
        assert [value.payload for value in found.values] == [b"v"]


def test_4_5_non_overlapping_quorums_can_miss_a_write() -> None:
    cluster = with_quorum(3, 1, 2)
    cluster.hold("n1", "n3")
    done(cluster.put("n1", KEY, b"v"))
    assert cluster.values("n3", KEY) == []


def test_4_5_slowest_replica_matters_only_when_w_equals_n() -> None:
    cluster = DiskCluster()
    stop_disks(cluster, "n3")
    done(cluster.put("n1", KEY, b"v"))
    id = cluster.begin_put("n1", KEY, b"w", w=3, settle=True)
    assert id not in cluster.answers
    start_disks(cluster)
    cluster.settle()
    assert isinstance(cluster.answers[id], PutResponse)


def test_4_5_replicas_store_the_coordinators_version() -> None:
    cluster = DiskCluster()
    done(cluster.put("n2", KEY, b"v"))
    records = [cluster.record(name, KEY) for name in cluster.machines]
    assert records[0] == records[1] == records[2]
    (actor,) = records[0].history.vector
    assert actor.startswith("n2/")


def test_4_5_w_of_one_needs_only_one_node() -> None:
    cluster = with_quorum(3, 1, 1)
    cluster.crash("n2")
    cluster.crash("n3")
    done(cluster.put("n1", KEY, b"v"))
    assert cluster.values("n1", KEY) == [b"v"]


# 4.6 Durability through failures


def test_4_6_write_survives_a_lost_disk() -> None:
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"v"))
    cluster.lose_disk("n1")
    cluster.start("n1")
    cluster.pass_ms(1000)
    assert not cluster.kernel("n1").missing_partitions(), "the rebuild did not finish"
    cluster.crash("n2")
    assert cluster.values("n1", KEY) == [b"v"]


def test_4_6_restarted_node_catches_up() -> None:
    cluster = DiskCluster()
    cluster.stop("n3")
    done(cluster.put("n1", KEY, b"v"))
    cluster.start("n3")
    assert cluster.values("n3", KEY) == [b"v"]
    cluster.pass_ms(300)
    assert [value.payload for value in cluster.record("n3", KEY).values] == [b"v"]


# 5 Implementation: the state machine of a request


def test_5_request_times_out_without_a_quorum() -> None:
    cluster = DiskCluster()
    for name in ("n2", "n3"):
        cluster.hold("n1", name)
    cluster.feed_message("n1", Get(GET, 78, 200, 0, CART, KEY, b"", 0))
    cluster.pass_ms(300)
    answer = cluster.answers[78]
    assert isinstance(answer, Failed)
    failure = failure_of(answer)
    assert failure.code == Code.DEADLINE_EXCEEDED
    assert (failure.needed, failure.got) == (2, 1)


def test_5_read_omits_superseded_versions() -> None:
    cluster = DiskCluster()
    cluster.hold("n1", "n3")
    cluster.hold("n2", "n3")
    done(cluster.put("n1", KEY, b"old"))
    done(cluster.put("n2", KEY, b"new", cluster.get("n2", KEY).context))
    cluster.begin_put("n3", KEY, b"beside", settle=True)
    cluster.held.clear()
    assert cluster.values("n3", KEY, r=3) == [b"beside", b"new"]


def test_5_read_repair_follows_the_response() -> None:
    cluster = DiskCluster()
    cluster.hold("n1", "n3")
    done(cluster.put("n1", KEY, b"v"))
    cluster.wires.clear()
    cluster.held.clear()
    before = cluster.sent["ReplicaPut"]
    assert cluster.values("n3", KEY) == [b"v"]
    assert cluster.sent["ReplicaPut"] == before, "read repair started before the response"
    assert not cluster.record("n3", KEY).values
    cluster.pass_ms(300)
    assert [value.payload for value in cluster.record("n3", KEY).values] == [b"v"]


def test_5_read_repair_writes_only_to_stale_replicas() -> None:
    cluster = DiskCluster()
    cluster.hold("n1", "n3")
    done(cluster.put("n1", KEY, b"v"))
    cluster.wires.clear()
    cluster.held.clear()
    before = cluster.sent["ReplicaPut"]
    cluster.values("n1", KEY, r=3)
    cluster.pass_ms(300)
    assert cluster.sent["ReplicaPut"] == before + 1
    cluster.values("n1", KEY, r=3)
    cluster.pass_ms(300)
    assert cluster.sent["ReplicaPut"] == before + 1, "an up-to-date replica was repaired"


# 6.1 Balancing performance and durability


def test_6_1_a_buffered_write_is_not_acknowledged_before_it_is_on_disk() -> None:
    """Unlike the paper's write buffer, group commit does not give up durability."""
    cluster = DiskCluster()
    stop_disks(cluster, "n1", "n2", "n3")
    ids = [cluster.begin_put("n1", b"key %d" % number, b"v", settle=True) for number in range(10)]
    assert not cluster.answers
    start_disks(cluster)
    cluster.settle()
    assert all(isinstance(cluster.answers[id], PutResponse) for id in ids)


def test_6_1_no_acknowledged_write_is_lost_when_all_nodes_crash_at_once() -> None:
    cluster = DiskCluster()
    for number in range(30):
        done(cluster.put(f"n{number % 3 + 1}", b"key %d" % number, b"%d" % number))
    for name in cluster.machines:
        cluster.crash(name)
    for name in cluster.machines:
        cluster.start(name)
    for number in range(30):
        assert cluster.values("n1", b"key %d" % number) == [b"%d" % number]


# 6.2 Uniform load: strategy 3


def members(count: int) -> list[Member]:
    return [Member(NodeId(f"n{number}"), f"n{number}", "", 1.0) for number in range(count)]


@pytest.mark.parametrize("count", [3, 5, 8, 13])
def test_6_2_each_of_s_nodes_has_its_share_of_q_equal_partitions(count: int) -> None:
    ring = plan(members(count), 256, 3).ring
    slots = slots_of(ring, 3).values()
    assert max(slots) - min(slots) <= 1
    assert sum(slots) == 3 * 256


def test_6_2_membership_changes_move_whole_partitions() -> None:
    before = plan(members(5), 256, 3).ring
    after = plan(members(6), 256, 3, before).ring
    assert before.partitions == after.partitions
    everywhere = [PartitionId(partition) for partition in range(256)]
    was = [before.preference_list(partition, 3) for partition in everywhere]
    now = [after.preference_list(partition, 3) for partition in everywhere]
    kept = sum(len(set(one) & set(other)) for one, other in zip(was, now, strict=True))
    assert kept == 3 * 256 - 128, "only the new node's share may move"


# 6.4 Client-driven or server-driven coordination


def count_hops(cluster: DiskCluster, *requests: tuple[str, Get | ReplicaGet]) -> int:
    """Count the sequential network hops from the requests to the last response."""
    cluster.rounds = 0
    for at, request in requests:
        cluster.feed_message(at, request)
    cluster.settle()
    return cluster.rounds + 1


def test_6_4_client_coordination_saves_hops_and_messages() -> None:
    cluster = with_quorum(3, 2, 2, nodes=5)
    owners = cluster.ring.preference_list(cluster.place(KEY)[0], 3)
    (non_owner, *_) = [name for name in cluster.machines if name not in owners]
    done(cluster.put(owners[0], KEY, b"v"))
    read = Get(GET, 90, 0, 0, CART, KEY, b"", 2)
    own = [
        (node, ReplicaGet(REPLICA_GET, 91 + number, cluster.place(KEY)[1], None))
        for number, node in enumerate(owners[:2])
    ]
    via_non_owner = measure_read(cluster, (non_owner, read))
    via_owner = measure_read(cluster, (owners[0], read))
    client_driven = measure_read(cluster, *own)
    assert via_non_owner == (6, 4)
    assert via_owner == (4, 2)
    assert client_driven == (2, 0)
    assert all(isinstance(cluster.answers[id], ReplicaRecord) for id in (91, 92))


def measure_read(cluster: DiskCluster, *requests: tuple[str, Get | ReplicaGet]) -> tuple[int, int]:
    """Return the hops and the peer messages of one read."""
    cluster.sent.clear()
    return count_hops(cluster, *requests), sum(cluster.sent.values())


def test_6_4_clients_learn_the_ring_from_any_node() -> None:
    cluster = DiskCluster()
    for number, name in enumerate(cluster.machines):
        cluster.feed_message(name, ClusterRequest(CLUSTER_REQUEST, 95 + number), CLIENT)
        cluster.settle()
        answer = cluster.answers[95 + number]
        assert isinstance(answer, ClusterResponse)
        assert Ring.from_value(answer.ring) == cluster.ring
