"""P2: non-owner coordination across membership changes.

See design/requests.md#when-no-owner-is-reachable.
"""

import pytest
from clusters.membership_cluster import (
    CART,
    N1,
    N2,
    N3,
    N4,
    WALL_MS,
    MembershipCluster,
    populated_cluster,
)

from dynamo.errors import Code
from dynamo.messages.kv import FAILED, PUT, PUT_RESPONSE, Put
from dynamo.model.types import ItemKey, NodeId, OperationId
from dynamo.records.record import operation_id
from dynamo.ring.ring import Ring

KEYS = [b"key-%d" % number for number in range(500)]
LONG_MS = 10_000


class NonOwnerCluster:
    """Five nodes and an item that n1 does not own."""

    def __init__(self) -> None:
        self.cluster = cluster = MembershipCluster(5, 32)
        cluster.pass_ms(2000)
        ring = cluster.cores[N1].topology.ring
        self.key = next(key for key in KEYS if N1 not in self.owners_in(ring, key))
        self.owners = self.owners_in(ring, self.key)

    def owners_in(self, ring: Ring, key: bytes) -> tuple[NodeId, ...]:
        return ring.preference_list(self.cluster.place(key)[0], 3)

    def put(self, at: NodeId, value: bytes, w: int = 0) -> int:
        cluster, number = self.cluster, self.cluster.next_id()
        operation = operation_id((WALL_MS + int(cluster.now_ms)) << 16, 1, number)
        put = Put(PUT, number, 0, 0, CART, self.key, b"", None, value, operation, w)
        answer = cluster.ask(at, put)
        kind: int = answer.kind
        return kind


@pytest.mark.slow
def test_fallback_turned_owner_does_not_supersede_its_hinted_write() -> None:
    """Its new record does not yet include the write that it stored as a hint."""
    world = NonOwnerCluster()
    cluster = world.cluster
    for owner in world.owners:
        cluster.stop(owner)
    assert world.put(N1, b"first") == PUT_RESPONSE
    for owner in world.owners:
        cluster.start(owner)
    cluster.settle()
    joining = _make_n1_an_owner(world)
    assert joining, "some change makes n1 an owner"
    assert world.put(N1, b"second") == PUT_RESPONSE
    cluster.pass_ms(2 * LONG_MS)
    for node in (N1, *world.owners):
        if node in world.owners_in(cluster.cores[N1].topology.ring, world.key):
            assert sorted(cluster.read(node, world.key)) == [b"first", b"second"], node


def _make_n1_an_owner(world: NonOwnerCluster) -> bool:
    """Try removing each owner until the target ring assigns the item to n1."""
    cluster = world.cluster
    for owner in world.owners:
        cluster.admin(N1, "leave", owner)
        target = cluster.cores[N1].topology.target
        if target is not None and N1 in world.owners_in(target, world.key):
            return True
        cluster.admin(N1, "cancel")
        cluster.pass_ms(LONG_MS)
    return False


@pytest.mark.slow
def test_non_member_stores_no_hints() -> None:
    world = NonOwnerCluster()
    non_member = NodeId("n6")
    world.cluster.add(non_member)
    for _ in range(2):  # The second attempt is past the startup fence.
        assert world.put(non_member, b"lost", w=1) == FAILED
        world.cluster.pass_ms(2000)
    assert world.cluster.cores[non_member].kernel.hints.count() == 0
    response = world.cluster.answers[max(world.cluster.answers)]
    assert (Code(response.code), response.unknown) == (Code.NOT_SERVING, False)


@pytest.mark.slow
def test_dropping_records_fences_earlier_operations() -> None:
    cluster = populated_cluster()
    cluster.pass_ms(100)
    operation = operation_id((WALL_MS + int(cluster.now_ms)) << 16, 1, 1)
    item = cluster.place(b"asked by nobody")[1]
    assert not any(_may_deny(cluster, node, item, operation) for node in (N1, N2, N3))
    cluster.join(N2, N4)
    cluster.pass_ms(LONG_MS)
    dropped = [node for node in (N1, N2, N3) if _dropped(cluster, node)]
    assert dropped
    assert all(_may_deny(cluster, node, item, operation) for node in dropped)


def _may_deny(
    cluster: MembershipCluster, node: NodeId, item: ItemKey, operation: OperationId
) -> bool:
    return cluster.cores[node].kernel.state.fenced.may_cover(item, operation, 0)


def _dropped(cluster: MembershipCluster, node: NodeId) -> int:
    return cluster.cores[node].kernel.state.metrics.unowned_records_dropped


def test_a_node_that_starts_alone_refuses_ownerless_writes_only_at_first() -> None:
    """An earlier run may have fenced a write from about the time of the start."""
    for waited_ms, expected in (0, FAILED), (2000, PUT_RESPONSE):
        world = NonOwnerCluster()
        for node in [*world.cluster.cores]:
            world.cluster.stop(node)
        world.cluster.start(N1)
        world.cluster.pass_ms(waited_ms)
        assert world.put(N1, b"first", w=1) == expected


def test_a_lone_node_with_a_slow_clock_refuses_a_retry_from_before_its_start() -> None:
    world = NonOwnerCluster()
    cluster = world.cluster
    operation = operation_id((WALL_MS + int(cluster.now_ms)) << 16, 1, 1)
    for node in [*cluster.cores]:
        cluster.stop(node)
    cluster.wall_origin_ms -= 2000
    cluster.start(N1)
    cluster.pass_ms(2200)
    put = Put(PUT, cluster.next_id(), 0, 0, CART, world.key, b"", None, b"late", operation, 1)
    assert cluster.ask(N1, put._replace(retried=True)).code == Code.NOT_SERVING
