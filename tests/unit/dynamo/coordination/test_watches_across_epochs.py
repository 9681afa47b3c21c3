"""Cursors survive ring changes, and transferred records are not reported as changes."""

from typing import Any

import pytest
from clusters.membership_cluster import (
    CART,
    KEYS,
    N1,
    N2,
    N3,
    N4,
    N5,
    MembershipCluster,
    populated_cluster,
)

from dynamo.errors import Code
from dynamo.messages.stream import WATCH, Watch, WatchResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.types import NodeId

N6 = NodeId("n6")


def ask(cluster: MembershipCluster, at: NodeId, cursor: bytes) -> Any:
    """Send a Watch and return the response."""
    id = cluster.next_id()
    cluster.ask(at, Watch(WATCH, id, 300, CART, cursor))
    cluster.pass_ms(400)
    return cluster.answers[id]


def page(cluster: MembershipCluster, at: NodeId, cursor: bytes) -> tuple[list[bytes], bytes]:
    """Return the keys changed after `cursor`, and the next cursor."""
    answer = ask(cluster, at, cursor)
    assert isinstance(answer, WatchResponse), answer
    if answer.left and not answer.keys:  # this page has only added a new member to the cursor
        return page(cluster, at, answer.cursor)
    return [parse_item_key(key)[2] for key in answer.keys], answer.cursor


@pytest.mark.compiled
@pytest.mark.slow
def test_a_stream_continues_across_a_join_and_a_leave() -> None:
    cluster = populated_cluster()
    _, cursor = page(cluster, N1, b"")
    cluster.put_ok(N2, b"before", b"new")
    cluster.join(N2, N4)
    cluster.put_ok(N1, b"meanwhile", b"new")
    keys, cursor = page(cluster, N3, cursor)
    assert sorted(keys) == [b"before", b"meanwhile"]
    cluster.pass_ms(20_000)
    assert not cluster.cores[N4].topology.is_joint
    keys, cursor = page(cluster, N4, cursor)
    assert keys == []
    cluster.put_ok(N4, b"after", b"new")
    cluster.admin(N2, "leave", N1)
    cluster.pass_ms(20_000)
    assert N1 not in cluster.cores[N4].topology.members
    cluster.put_ok(N3, KEYS[0], b"new")
    keys, cursor = page(cluster, N4, cursor)
    assert sorted(keys) == [b"after", KEYS[0]]


def test_a_watch_in_flight_is_retried_after_a_ring_change() -> None:
    cluster = populated_cluster()
    _, cursor = page(cluster, N1, b"")
    id = cluster.next_id()
    assert cluster.ask(N1, Watch(WATCH, id, 60_000, CART, cursor)) is None
    cluster.join(N2, N4)
    assert not isinstance(cluster.answers[id], WatchResponse)
    cluster.put_ok(N1, b"new", b"new")
    assert page(cluster, N1, cursor)[0] == [b"new"]


@pytest.mark.compiled
@pytest.mark.slow
def test_a_cursor_expires_when_all_owners_of_a_write_leave() -> None:
    cluster = MembershipCluster(founding=6, partitions=32)
    _, cursor = page(cluster, N4, b"")
    for key in KEYS:
        cluster.put_ok(N4, key, b"new")
    for leaving in (N1, N2, N3):
        cluster.admin(N4, "leave", leaving)
        cluster.pass_ms(20_000, 200)
        assert leaving not in cluster.cores[N4].topology.members
        cluster.stop(leaving)
    assert ask(cluster, N4, cursor).code == Code.CURSOR_TOO_OLD


@pytest.mark.compiled
@pytest.mark.slow
def test_a_cursor_reads_all_new_owners_from_their_start() -> None:
    """The cursor has no position for them, and no other node sees their writes."""
    cluster = MembershipCluster(partitions=32)
    _, cursor = page(cluster, N1, b"")
    for new_member in (N4, N5, N6):
        cluster.add(new_member)
        cluster.join(N1, new_member)
        cluster.pass_ms(20_000, 200)
        assert not cluster.cores[new_member].topology.is_joint
    ring = cluster.cores[N1].topology.ring
    key = next(
        key
        for key in (b"%d" % number for number in range(1000))
        if {N4, N5, N6} == set(ring.preference_list(cluster.place(key)[0], 3))
    )
    cluster.put_ok(N1, key, b"new")
    assert page(cluster, N4, cursor)[0] == [key]
