"""Sections 4.5, 4.6, 5 and 6 of "Dynamo: Amazon's Highly Available Key-value Store" (SOSP 2007).

One test per claim, with the idea in our own words. Hinted handoff is
in test_section_4_6.py, anti-entropy and membership in those of 4.7 to 4.9.
"""

from dataclasses import replace
from itertools import combinations

import pytest
from kernel_cluster import CART, CLIENT, KernelCluster, done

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
from dynamo.ring.ring import Member, Ring

KEY = b"alice"


def with_quorum(n: int, r: int, w: int, nodes: int = 3) -> KernelCluster:
    """A cluster whose cart has this N, R and W."""
    config = replace(builtin(nodes), partitions=32, timing=PRESETS["test"])
    cart = replace(config.tables[0], n=n, r=r, w=w)
    return KernelCluster(nodes, replace(config, tables=(cart, *config.tables[1:])))


def stop_disks(cluster: KernelCluster, *names: str) -> None:
    for name in names:
        cluster.machines[cluster.config.node(name).name].disk_stopped = True


def start_disks(cluster: KernelCluster) -> None:
    for machine in cluster.machines.values():
        machine.disk_stopped = False


# 4.5 Execution of get and put


def test_4_5_any_node_takes_any_request_and_passes_it_to_an_owner() -> None:
    cluster = with_quorum(3, 2, 2, nodes=5)
    owners = cluster.ring.preference_list(cluster.place(KEY)[0], 3)
    (stranger, *_) = [name for name in cluster.machines if name not in owners]
    done(cluster.put(stranger, KEY, b"v"))
    assert cluster.values(stranger, KEY) == [b"v"]
    assert cluster.sent["Put"] == cluster.sent["Get"] == 1
    assert not cluster.record(stranger, KEY).values


def test_4_5_an_owner_coordinates_without_another_hop() -> None:
    cluster = with_quorum(3, 2, 2, nodes=5)
    owner = cluster.ring.preference_list(cluster.place(KEY)[0], 3)[0]
    done(cluster.put(owner, KEY, b"v"))
    assert cluster.sent["Put"] == 0


@pytest.mark.parametrize("w", [1, 2, 3])
def test_4_5_a_put_is_answered_once_w_nodes_have_it(w: int) -> None:
    cluster = with_quorum(3, 1, w)
    stop_disks(cluster, "n1", "n2", "n3")
    id = cluster.begin_put("n1", KEY, b"v", settle=True)
    for number, name in enumerate(("n3", "n1", "n2"), 1):
        assert (id in cluster.answers) == (number > w)
        cluster.machines[cluster.config.node(name).name].disk_stopped = False
        cluster.settle()
    assert isinstance(cluster.answers[id], PutResponse)


@pytest.mark.parametrize("r", [1, 2, 3])
def test_4_5_a_get_is_answered_once_r_nodes_have_answered(r: int) -> None:
    cluster = with_quorum(3, r, 3)
    done(cluster.put("n1", KEY, b"v"))
    cluster.hold("n2", "n1")
    cluster.hold("n3", "n1")
    cluster.hear("n1", Get(GET, 77, 0, 0, CART, KEY, b"", 0))
    cluster.settle()
    assert (77 in cluster.answers) == (r == 1)
    cluster.release()
    answer = cluster.answers[77]
    assert isinstance(answer, GetResponse)
    assert answer.payloads == (b"v",)


@pytest.mark.parametrize(("n", "r", "w"), [(3, 2, 2), (3, 1, 3), (3, 3, 1), (5, 3, 3), (5, 2, 4)])
def test_4_5_with_r_plus_w_above_n_a_read_sees_the_write_whoever_is_asked(
    n: int, r: int, w: int
) -> None:
    """Only W nodes have heard of the write; any R of all N answer."""
    assert r + w > n
    cluster = with_quorum(n, r, w, nodes=n)
    names = list(cluster.machines)
    for name in names[w:]:
        cluster.hold(names[0], name)
    done(cluster.put(names[0], KEY, b"v"))
    window = RetryWindow(64, 10_000)
    for asked in combinations(names, r):
        read = QuorumRead(r)
        for node in asked:
            read.ask(node)
            read.answer(node, encode_record(cluster.record(node, KEY)))
        found = read.merged("siblings", window).record
        assert [value.payload for value in found.values] == [b"v"]


def test_4_5_without_that_a_read_may_miss_the_newest_write() -> None:
    cluster = with_quorum(3, 1, 2)
    cluster.hold("n1", "n3")
    done(cluster.put("n1", KEY, b"v"))
    assert cluster.values("n3", KEY) == []


def test_4_5_the_slowest_node_decides_only_if_all_are_needed() -> None:
    cluster = KernelCluster()
    stop_disks(cluster, "n3")
    done(cluster.put("n1", KEY, b"v"))
    id = cluster.begin_put("n1", KEY, b"w", w=3, settle=True)
    assert id not in cluster.answers
    start_disks(cluster)
    cluster.settle()
    assert isinstance(cluster.answers[id], PutResponse)


def test_4_5_the_coordinators_clock_and_value_travel_to_the_others() -> None:
    cluster = KernelCluster()
    done(cluster.put("n2", KEY, b"v"))
    records = [cluster.record(name, KEY) for name in cluster.machines]
    assert records[0] == records[1] == records[2]
    (actor,) = records[0].history.vector
    assert actor.startswith("n2/")


def test_4_5_with_w_of_one_a_write_is_taken_while_one_node_lives() -> None:
    cluster = with_quorum(3, 1, 1)
    cluster.crash("n2")
    cluster.crash("n3")
    done(cluster.put("n1", KEY, b"v"))
    assert cluster.values("n1", KEY) == [b"v"]


# 4.6 Durability through failures


def test_4_6_a_write_is_on_w_distinct_nodes_and_outlives_all_but_one_of_them() -> None:
    cluster = KernelCluster()
    done(cluster.put("n1", KEY, b"v"))
    cluster.lose_disk("n1")
    cluster.start("n1")
    cluster.pass_ms(1000)
    assert not cluster.kernel("n1").missing_partitions(), "it has copied from both others"
    cluster.crash("n2")
    assert cluster.values("n1", KEY) == [b"v"]


def test_4_6_who_was_away_catches_up() -> None:
    cluster = KernelCluster()
    cluster.stop("n3")
    done(cluster.put("n1", KEY, b"v"))
    cluster.start("n3")
    assert cluster.values("n3", KEY) == [b"v"]
    cluster.pass_ms(300)
    assert [value.payload for value in cluster.record("n3", KEY).values] == [b"v"]


# 5 Implementation: the state machine of a request


def test_5_too_few_answers_in_time_fail_the_request() -> None:
    cluster = KernelCluster()
    for name in ("n2", "n3"):
        cluster.hold("n1", name)
    cluster.hear("n1", Get(GET, 78, 200, 0, CART, KEY, b"", 0))
    cluster.pass_ms(300)
    answer = cluster.answers[78]
    assert isinstance(answer, Failed)
    failure = failure_of(answer)
    assert failure.code == Code.DEADLINE_EXCEEDED
    assert (failure.needed, failure.got) == (2, 1)


def test_5_all_versions_are_gathered_and_those_that_others_subsume_left_out() -> None:
    cluster = KernelCluster()
    cluster.hold("n1", "n3")
    cluster.hold("n2", "n3")
    done(cluster.put("n1", KEY, b"old"))
    done(cluster.put("n2", KEY, b"new", cluster.get("n2", KEY).context))
    cluster.begin_put("n3", KEY, b"beside", settle=True)
    cluster.held.clear()
    assert cluster.values("n3", KEY, r=3) == [b"beside", b"new"]


def test_5_read_repair_comes_after_the_reply_and_costs_the_reader_nothing() -> None:
    cluster = KernelCluster()
    cluster.hold("n1", "n3")
    done(cluster.put("n1", KEY, b"v"))
    cluster.wires.clear()
    cluster.held.clear()
    before = cluster.sent["ReplicaPut"]
    assert cluster.values("n3", KEY) == [b"v"]
    assert cluster.sent["ReplicaPut"] == before, "the reader has its answer, nothing is sent yet"
    assert not cluster.record("n3", KEY).values
    cluster.pass_ms(300)
    assert [value.payload for value in cluster.record("n3", KEY).values] == [b"v"]


def test_5_read_repair_writes_to_those_behind_only() -> None:
    cluster = KernelCluster()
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
    assert cluster.sent["ReplicaPut"] == before + 1, "nobody is behind any more"


# 6.1 Balancing performance and durability


def test_6_1_a_buffered_write_is_not_acknowledged_before_it_is_on_disk() -> None:
    """The paper's buffer trades durability for speed; here writes wait for their group's sync."""
    cluster = KernelCluster()
    stop_disks(cluster, "n1", "n2", "n3")
    ids = [cluster.begin_put("n1", b"key %d" % number, b"v", settle=True) for number in range(10)]
    assert not cluster.answers
    start_disks(cluster)
    cluster.settle()
    assert all(isinstance(cluster.answers[id], PutResponse) for id in ids)


def test_6_1_no_acknowledged_write_is_lost_when_all_nodes_crash_at_once() -> None:
    cluster = KernelCluster()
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


def test_6_2_partitions_stay_what_they_are_when_members_change() -> None:
    """Boundaries are decoupled from placement: whole partitions move, no range is split."""
    before = plan(members(5), 256, 3).ring
    after = plan(members(6), 256, 3, before).ring
    assert before.partitions == after.partitions
    everywhere = [PartitionId(partition) for partition in range(256)]
    was = [before.preference_list(partition, 3) for partition in everywhere]
    now = [after.preference_list(partition, 3) for partition in everywhere]
    kept = sum(len(set(one) & set(other)) for one, other in zip(was, now, strict=True))
    assert kept == 3 * 256 - 128, "only what the new node takes has moved"


# 6.4 Client-driven or server-driven coordination


def hops(cluster: KernelCluster, *questions: tuple[str, Get | ReplicaGet]) -> int:
    """Deliveries one after the other from the question to the last answer."""
    cluster.rounds = 0
    for at, question in questions:
        cluster.hear(at, question)
    cluster.settle()
    return cluster.rounds + 1


def test_6_4_a_client_that_asks_the_replicas_itself_saves_hops_and_messages() -> None:
    cluster = with_quorum(3, 2, 2, nodes=5)
    owners = cluster.ring.preference_list(cluster.place(KEY)[0], 3)
    (stranger, *_) = [name for name in cluster.machines if name not in owners]
    done(cluster.put(owners[0], KEY, b"v"))
    read = Get(GET, 90, 0, 0, CART, KEY, b"", 2)
    own = [
        (node, ReplicaGet(REPLICA_GET, 91 + number, cluster.place(KEY)[1], None))
        for number, node in enumerate(owners[:2])
    ]
    through_anybody = traffic(cluster, (stranger, read))
    through_an_owner = traffic(cluster, (owners[0], read))
    client_driven = traffic(cluster, *own)
    assert through_anybody == (6, 4)
    assert through_an_owner == (4, 2)
    assert client_driven == (2, 0)
    assert all(isinstance(cluster.answers[id], ReplicaRecord) for id in (91, 92))


def traffic(cluster: KernelCluster, *questions: tuple[str, Get | ReplicaGet]) -> tuple[int, int]:
    """(hops, messages between nodes) of one read."""
    cluster.sent.clear()
    return hops(cluster, *questions), sum(cluster.sent.values())


def test_6_4_clients_learn_the_ring_from_any_node() -> None:
    cluster = KernelCluster()
    for number, name in enumerate(cluster.machines):
        cluster.hear(name, ClusterRequest(CLUSTER_REQUEST, 95 + number), CLIENT)
        cluster.settle()
        answer = cluster.answers[95 + number]
        assert isinstance(answer, ClusterResponse)
        assert Ring.from_value(answer.ring) == cluster.ring
