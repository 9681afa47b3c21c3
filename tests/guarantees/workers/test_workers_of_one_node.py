"""No quorum relies on two workers of one node, and their number changes without losing data."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from clusters import membership_cluster
from clusters.membership_cluster import KEYS, N1, N2, N3, MembershipCluster

from dynamo.config import builtin
from dynamo.coordination.writes.non_owner import assign_non_owner_slots
from dynamo.membership.reconfiguration import epochs
from dynamo.messages.kv import FAILED
from dynamo.messages.membership import FINALIZE_UPGRADE
from dynamo.model.cursor_progress import (
    CursorProblem,
    MemberChanges,
    TableOwnership,
    advance_cursor,
)
from dynamo.model.cursors import Cursor, decode_cursor, encode_cursor
from dynamo.model.workers import name_worker, node_of
from dynamo.protocol import PROTOCOL_MAX
from dynamo.security.peers import Peers

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def separate_addresses(monkeypatch):
    """The built-in nodes have consecutive ports, which leaves none for their workers."""

    def build(count):
        config = builtin(count)
        nodes = tuple(replace(node, address=f"{node.name}.test") for node in config.nodes)
        return replace(config, nodes=nodes)

    monkeypatch.setattr(membership_cluster, "builtin", build)


def set_workers(cluster, node, count):
    response = cluster.admin(node, "workers", node, count)
    assert response.verdict == "won", response
    for index in range(1, count):
        if name_worker(node, index) not in cluster.cores:
            cluster.start(name_worker(node, index), cluster.cores[node].topology)
    for _ in range(100):
        cluster.pass_ms(100)
        if not any(
            cluster.cores[at].topology.is_joint for at in cluster.cores[node].topology.members
        ):
            return
    raise AssertionError(cluster.cores[node].reconfiguration.status(0))


def stop_node(cluster, node):
    for worker in [name for name in cluster.cores if node_of(name) == node]:
        cluster.stop(worker)
    cluster.settle()


def test_data_survives_more_and_fewer_workers():
    cluster = MembershipCluster()
    for key in KEYS:
        cluster.put_ok(N1, key, key)
    for node, count in (N1, 4), (N2, 2), (N1, 3):
        set_workers(cluster, node, count)
    stop_node(cluster, N3)
    assert [cluster.read(N2, key) for key in KEYS] == [(key,) for key in KEYS]


def test_a_node_with_most_workers_has_one_copy_and_one_vote():
    cluster = MembershipCluster()
    set_workers(cluster, N1, 5)
    cluster.partition_network(N2, N3)
    assert {cluster.put(at, key, b"v").kind for key in KEYS[:8] for at in (N1, "n1+1")} == {FAILED}
    assert not any(core.kernel.status()["hints"] for core in cluster.cores.values())
    assert cluster.admin("n1+2", "create table", "minority", {}) is None
    assert cluster.admin(N2, "create table", "majority", {}).verdict == "won"
    cluster.put_ok(N2, b"key", b"v")


def test_a_worker_that_coordinates_without_owners_stands_in_for_its_own_node():
    """In another slot, its node would account for two of the write's W copies."""
    fallbacks = assign_non_owner_slots("n2+1", (N1, N2, N3), ("n4",))
    assert (fallbacks.owner_of, fallbacks.absent) == ({"n2+1": N2}, [N1, N3])


def test_n_is_limited_by_the_nodes_and_not_by_their_workers():
    cluster = MembershipCluster()
    set_workers(cluster, N1, 3)
    assert cluster.admin(N1, "create table", "wide", {"n": 4}).verdict == "refused"
    assert cluster.admin(N1, "leave", N3).verdict == "refused"


def test_a_refusal_to_finalize_names_a_stopped_node_once():
    cluster = MembershipCluster()
    set_workers(cluster, N2, 3)
    stop_node(cluster, N2)
    cluster.cores[N1].kernel.state.versions.active = PROTOCOL_MAX - 1
    response = cluster.admin(N1, FINALIZE_UPGRADE)
    assert (response.verdict, response.text.count(N2)) == ("refused", 1)


def test_only_another_node_confirms_that_a_disk_was_not_rolled_back():
    cluster = MembershipCluster()
    set_workers(cluster, N1, 2)
    stop_node(cluster, N1)
    cluster.partition_network(N1, "n1+1")
    cluster.start(N1)
    cluster.start("n1+1")
    cluster.pass_ms(500)
    core = cluster.cores[N1]
    assert core.kernel.state.peers.up == {"n1+1"}
    assert not core.kernel.components.readable.ready
    cluster.partition_network()
    cluster.pass_ms(500)
    assert core.kernel.components.readable.ready


def test_a_worker_learns_an_epoch_while_the_first_one_of_its_node_is_down():
    cluster = MembershipCluster()
    set_workers(cluster, N1, 3)
    cluster.stop(N1)
    assert cluster.admin(N2, "alter table", "cart", {"w": 3}).verdict == "won"
    cluster.pass_ms(2 * epochs.CATCH_UP_MS)
    assert cluster.cores["n1+2"].kernel.state.epoch == cluster.cores[N2].topology.epoch


@pytest.mark.parametrize(
    ("replaced", "survives"), [(("n1+1", "n1", "n1+2"), True), (("n1+1", "n1", "n2"), False)]
)
def test_a_change_stream_counts_a_node_once_when_its_workers_lose_their_logs(replaced, survives):
    members = ("n1", "n1+1", "n1+2", "n2", "n3", "n4")
    ownership = TableOwnership(epoch=9, n=3, quorum=2, fewest=lambda nodes: 1)
    cursor = Cursor({f"{member}/a": 5 for member in members}, 3, 3)
    for count in range(1, len(replaced) + 1):
        responses = {member: MemberChanges(f"{member}/a", 5, 1, True) for member in members}
        responses |= {
            member: MemberChanges(f"{member}/b", 0, 0, False) for member in replaced[:count]
        }
        cursor = advance_cursor(decode_cursor(encode_cursor(cursor)), responses, members, ownership)
    assert (cursor is not CursorProblem.TOO_OLD) == survives


@pytest.mark.parametrize(
    ("me", "members", "sources"),
    [
        ("n1", ("n1", "n1+1", "n2", "n2+1"), ["n2", "n2+1"]),
        ("n1+1", ("n1", "n1+1", "n2"), ["n2"]),
        ("n1+1", ("n1", "n1+1", "n1+2"), ["n1"]),
    ],
)
def test_a_starting_worker_confirms_its_users_with_another_node_if_any(me, members, sources):
    peers = Peers(me, lambda: members, links=())
    assert not peers.needs_no_peer()
    assert [member for member in members if member != me and peers.can_confirm(member)] == sources


def test_a_ring_that_would_not_fit_a_frame_is_refused():
    cluster = MembershipCluster()
    reconfiguration = cluster.cores[N1].reconfiguration
    reconfiguration._limits = SimpleNamespace(frame_bytes_max=4000)
    assert "too large" in cluster.admin(N1, "workers", N1, 90).text
    assert cluster.admin(N1, "workers", N1, 2).verdict == "won"
