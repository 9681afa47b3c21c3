"""A ring change fails no request that the reachable nodes can safely serve."""

from dataclasses import replace
from itertools import combinations

import pytest
from clusters import membership_cluster
from clusters.membership_cluster import KEYS, N1, N2, N3, N4, N5, MembershipCluster, address_of

from dynamo.config import builtin
from dynamo.errors import Code
from dynamo.membership.reconfiguration.newcomers import ABSENT_MS, URGENT_MS, Newcomers
from dynamo.messages.kv import FAILED, GET_RESPONSE, HINT_PUT, PUT_RESPONSE
from dynamo.messages.membership import EPOCH_MESSAGE
from dynamo.messages.query import QUERY, QUERY_RESPONSE, Query
from dynamo.messages.ttl import TOUCH, TOUCH_RESPONSE, Touch
from dynamo.model.keys import table_bounds
from dynamo.model.workers import node_of
from dynamo.repair.handoff.hints import hint_key
from dynamo.testing.cluster.in_memory import CART

pytestmark = pytest.mark.slow

NEWCOMER = (N5, "", "", 1.0, *address_of(N5))
CHANGES = {
    "join": (3, "join", *NEWCOMER),
    "replace": (4, "replace", N3, *NEWCOMER),
    "leave": (4, "leave", N4),
    "workers": (3, "workers", N1, 2),
}


@pytest.fixture(autouse=True)
def leave_ports_for_workers(monkeypatch):
    def build(count):
        nodes = tuple(replace(node, address=f"{node.name}.test") for node in builtin(count).nodes)
        return replace(builtin(count), nodes=nodes)

    monkeypatch.setattr(membership_cluster, "builtin", build)


def begin(change, sloppy=True):
    """Return a cluster in the joint epoch. The change advances only with `pass_ms`."""
    founders, *command = CHANGES[change]
    cluster = MembershipCluster(founders, 8, sloppy)
    assert cluster.admin(N1, *command).verdict == "won"
    for node in topology(cluster).members:
        if node not in cluster.cores:
            cluster.add(node)
    cluster.settle()
    return cluster


def topology(cluster):
    return cluster.cores[N1].topology


def sides(cluster, key):
    return topology(cluster).owners(cluster.place(key)[0], 3)


def one_key_per_partition(cluster):
    return {cluster.place(key)[0]: key for key in KEYS}.values()


def find_key(cluster, leaving):
    return next(key for key in KEYS if leaving not in sides(cluster, key)[1])


def list_requests(cluster, key):
    """Return a request of each kind, with the kind of its response."""
    bounds = table_bounds(cluster.place(key)[0], CART)
    return [
        (PUT_RESPONSE, cluster.put_message(key, b"v")),
        (GET_RESPONSE, cluster.get_message(key)),
        (GET_RESPONSE, cluster.get_message(key)._replace(blocking_repair=True)),
        (QUERY_RESPONSE, Query(QUERY, cluster.next_id(), 0, 0, *bounds, False, 9, 0)),
        (TOUCH_RESPONSE, Touch(TOUCH, cluster.next_id(), 0, 0, CART, key, b"", 9000, 0)),
    ]


def count_copies(cluster, key, owners):
    """Count the nodes that store the item as or for one of the owners, and those owners."""
    item = cluster.place(key)[1]
    copies = [
        (node_of(node), owner)
        for node, store in cluster.stores.items()
        for owner in owners
        if store.get(item if node == owner else hint_key(owner, item))
    ]
    return min(len({*each}) for each in zip(*copies, strict=True))


@pytest.mark.rotating
@pytest.mark.parametrize("change", CHANGES)
def test_any_two_nodes_store_a_sloppy_write_twice_for_each_ring(change):
    for up in combinations(topology(begin(change)).members, 2):
        cluster = begin(change)
        cluster.partition_network(*up)
        cluster.now_ms += 2000  # past the time in which a new owner may lack a fence
        for key in one_key_per_partition(cluster):
            if change == "workers" and not {*up} <= {*sum(sides(cluster, key), ())}:
                continue  # A worker is never a fallback for another worker of its node.
            response = cluster.put(up[0], key, b"v")
            if node_of(up[0]) == node_of(up[1]):
                assert (response.kind, response.unknown) == (FAILED, False)
                continue
            assert response.kind == PUT_RESPONSE, (up, sides(cluster, key), response)
            assert [count_copies(cluster, key, side) for side in sides(cluster, key)] == [2, 2]
            old, new = sides(cluster, key)
            if ({*old} ^ {*new}).isdisjoint(up):  # remaining owners, and fallbacks with a hint
                assert cluster.read(up[1], key) == (b"v",)


@pytest.mark.rotating
@pytest.mark.parametrize("change", ["join", "workers"])
@pytest.mark.parametrize("size", [2, 3])
def test_a_strict_request_is_served_exactly_if_each_ring_has_its_quorum(change, size):
    for up in combinations(topology(begin(change)).members, size):
        cluster = begin(change, sloppy=False)
        cluster.partition_network(*up)
        for key in one_key_per_partition(cluster):
            is_served = all(len({*up} & {*side}) >= 2 for side in sides(cluster, key))
            for kind, request in list_requests(cluster, key):
                assert cluster.ask(up[0], request).kind == (kind if is_served else FAILED), request


@pytest.mark.rotating(5)
@pytest.mark.parametrize("ending", ["finished", "cancelled"])
@pytest.mark.parametrize("sloppy", [True, False])
@pytest.mark.parametrize("index", range(5))
def test_a_former_owner_tells_the_coordinator_that_the_change_has_ended(
    ending, sloppy, index, monkeypatch
):
    cluster = begin("join", sloppy)
    key, send = find_key(cluster, leaving=N1), cluster.send
    cluster.put_ok(N3, key, b"old")

    def hide_decisions(source, to, message):
        if to != N3 or message[0] != EPOCH_MESSAGE:
            send(source, to, message)

    with monkeypatch.context() as patched:
        patched.setattr(cluster, "send", hide_decisions)
        if ending == "cancelled":
            cluster.admin(N1, "cancel")
        cluster.pass_ms(3000)
    assert [cluster.cores[at].topology.is_joint for at in (N1, N3, N5)] == [False, True, False]
    cluster.stop(N2)
    kind, request = list_requests(cluster, key)[index]
    response = cluster.ask(N3, request)
    if response.kind == FAILED and response.code == Code.WRONG_RING:
        response = cluster.ask(N3, request._replace(id=cluster.next_id()))
    assert response.kind == kind, response


def test_a_duplicated_acknowledgement_does_not_count_as_an_extra_hint(monkeypatch):
    cluster = begin("join")
    cluster.partition_network(N1, N2)
    send, put = cluster.send, cluster.put_message(find_key(cluster, leaving=N2), b"v")

    def duplicate_all_but_hints(source, to, message):
        for _ in range(0 if message[0] == HINT_PUT else 2):
            send(source, to, message)

    monkeypatch.setattr(cluster, "send", duplicate_all_but_hints)
    assert cluster.ask(N1, put) is None
    cluster.stop(N2)
    assert (cluster.answers[put.id].kind, cluster.answers[put.id].unknown) == (FAILED, True)


def test_a_sloppy_write_does_not_wait_for_two_frozen_owners():
    cluster = begin("join")
    cluster.hold(N3), cluster.hold(N5)
    put = cluster.put_message(find_key(cluster, leaving=N2), b"v")
    assert cluster.ask(N1, put) is None
    cluster.pass_ms(500)
    assert cluster.answers[put.id].kind == PUT_RESPONSE


def test_one_ring_does_not_complete_a_sloppy_read():
    cluster = begin("join")
    key = find_key(cluster, leaving=N2)
    cluster.partition_network(N2, N3)
    cluster.put_ok(N2, key, b"v")
    assert {cluster.get(node, key).kind for node in (N1, N2, N5)} == {FAILED}


@pytest.mark.parametrize("failure", ["before the join", "just after it", "later", "of both"])
def test_an_absent_newcomer_is_no_second_failure_and_later_copies_everything(failure):
    cluster = MembershipCluster(3, 8, sloppy=False)
    if failure == "before the join":
        cluster.stop(N3)
    if failure == "of both":
        cluster.add(N4)
    assert cluster.join(N1, N4).verdict == "won"
    cluster.pass_ms(ABSENT_MS + 1000 if failure == "later" else 0, 500)
    cluster.stop(N3), cluster.stop(N4)
    cluster.pass_ms({"just after it": 2 * URGENT_MS, "of both": 2 * ABSENT_MS}.get(failure, 0), 500)
    for key in KEYS:
        cluster.put_ok(N1, key, b"v")
        assert cluster.read(N2, key) == (b"v",)
    cluster.add(N4)
    for _ in range(40):
        cluster.pass_ms(50 if topology(cluster).is_joint else 0)
    assert (topology(cluster).is_joint, topology(cluster).change[:7]) == (False, "join n4")
    assert all(count_copies(cluster, key, sides(cluster, key)[0]) >= 2 for key in KEYS)


def test_nothing_is_copied_or_finalized_while_a_change_is_pending(monkeypatch):
    cluster = MembershipCluster(3, 8)
    cluster.stop(N3), cluster.add(N4)
    monkeypatch.setattr(Newcomers, "plan", lambda *_: None)
    cluster.join(N1, N4)
    cluster.pass_ms(1000)
    assert topology(cluster).is_pending
    assert cluster.cores[N4].kernel.status()["transfers"] == {"copied": 0, "of": 6}


def test_a_single_node_keeps_serving_beside_an_absent_newcomer():
    cluster = MembershipCluster(1, 8, sloppy=False)
    assert cluster.join(N1, N2).verdict == "won"
    for key in KEYS:
        cluster.put_ok(N1, key, b"v")
    assert cluster.admin(N1, "cancel").verdict == "won"
    assert {cluster.read(N1, key) for key in KEYS} == {(b"v",)}


@pytest.mark.parametrize(("change", "node"), [("join", N5), ("leave", N4), ("replace", N3)])
def test_no_write_is_acknowledged_that_only_a_departing_node_has(change, node):
    """The others cancel the join, or finish the removal, without hearing from that node."""
    cluster = begin(change)
    cluster.partition_network(node)
    cluster.now_ms += 2000
    for key in one_key_per_partition(cluster):
        assert cluster.ask(node, cluster.put_message(key, b"v")._replace(w=1)).kind == FAILED
    cluster.partition_network(), cluster.partition_network(N1)
    for key in one_key_per_partition(cluster):
        assert cluster.ask(N1, cluster.put_message(key, b"v")._replace(w=1)).kind == PUT_RESPONSE


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize(("change", "node"), [("join", N5), ("leave", N4)])
def test_the_hints_of_joining_and_leaving_nodes_reach_the_owners(change, node, is_cancelled):
    cluster = begin(change)
    keys = one_key_per_partition(cluster)
    cluster.partition_network(N1, node)
    cluster.now_ms += 2000
    for key in keys:
        cluster.put_ok(N1, key, b"v")
    assert cluster.cores[node].kernel.hints.count()
    cluster.partition_network()
    if is_cancelled:
        assert cluster.admin(N1, "cancel").verdict == "won"
    cluster.pass_ms(3000, 100)
    assert not topology(cluster).is_joint
    assert not any(cluster.cores[at].kernel.hints.count() for at in topology(cluster).members)
    assert all(count_copies(cluster, key, sides(cluster, key)[0]) >= 2 for key in keys)


def test_a_slow_newcomer_does_not_make_its_change_pending_again():
    cluster = MembershipCluster(3, 8)
    cluster.stop(N3), cluster.add(N4)
    cluster.join(N1, N4)
    cluster.hold(N4)  # It has reported the pending epoch, and is slow to adopt the next.
    cluster.pass_ms(2 * URGENT_MS, 100)
    assert (topology(cluster).epoch, topology(cluster).is_pending) == (3, False)
