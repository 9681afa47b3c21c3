"""A write is reported as not applied only if no member holds it, including former owners.

Otherwise a former owner could hand off a partial write after its fence was evicted, and a read
would return a value that was reported as not applied.
"""

import pytest
from clusters.membership_cluster import MembershipCluster, populated_cluster
from samples.records import record

from dynamo.coordination.request_ids import FORMER_OWNER_HANDOFF
from dynamo.coordination.writes.outcomes import APPLIED, NOT_APPLIED, UNKNOWN
from dynamo.messages.events import Event, Received
from dynamo.messages.kv import (
    HINT_PUT,
    OUTCOME_REQUEST,
    REPLICA_GET,
    REPLICA_PUT,
    HintPut,
    OutcomeRequest,
    ReplicaPut,
)
from dynamo.model.types import NodeId, OperationId, PartitionId, TableId
from dynamo.records.codec import decode_record
from dynamo.records.record import FENCED, operation_state

N1, N2, N4 = NodeId("n1"), NodeId("n2"), NodeId("n4")
CART = TableId(1)
PARTIAL = record(1, b"partial", "n1/former")
OPERATION = decode_record(PARTIAL).values[0].operation


class MovedItem:
    """A cluster after n4's join, and an item that n1 no longer owns."""

    def __init__(self) -> None:
        self.cluster = cluster = populated_cluster()
        cluster.join(N2, N4)
        cluster.pass_ms(5000)
        assert cluster.cores[N2].topology.epoch == 3, "the join did not finish"
        keys = (b"item %d" % number for number in range(1000))
        self.key = next(key for key in keys if N1 not in self._owners(key))
        self.owners, self.item = self._owners(self.key), cluster.place(self.key)[1]

    def _owners(self, key: bytes) -> tuple[NodeId, ...]:
        partition: PartitionId = self.cluster.place(key)[0]
        return self.cluster.cores[N2].topology.ring.preference_list(partition, 3)

    def store_partial_write(self, node: NodeId) -> None:
        """Store a write that no owner has received."""
        self.cluster.stores[node].put(self.item, PARTIAL, None)

    def store_partial_hint(self, node: NodeId, owner: NodeId) -> None:
        """Store that write as an undelivered hint."""
        hint = HintPut(HINT_PUT, 1 << 40, self.item, PARTIAL, b"", owner)
        self.cluster.feed(node, Received(N1, (tuple(hint),), 0.0))
        assert self.cluster.cores[node].kernel.hints.count() == 1

    def outcome(self, operation: OperationId = OPERATION, epoch: int = 3) -> str:
        """Query the write's outcome at an owner."""
        id = self.cluster.next_id()
        ask = OutcomeRequest(OUTCOME_REQUEST, id, 0, epoch, CART, self.key, b"", operation)
        answer = self.cluster.ask(self.owners[0], ask)
        if answer is None:
            self.cluster.pass_ms(2000)
            answer = self.cluster.answers[ask.id]
        state: str = answer.state
        return state


@pytest.mark.compiled
@pytest.mark.slow
def test_write_held_by_no_member_is_not_applied() -> None:
    assert MovedItem().outcome() == NOT_APPLIED


@pytest.mark.compiled
@pytest.mark.slow
def test_write_on_a_former_owner_is_found_and_replicated() -> None:
    world = MovedItem()
    world.store_partial_write(N1)
    assert world.outcome() == APPLIED
    for owner in world.owners:
        assert world.cluster.stores[owner].get(world.item) == PARTIAL


@pytest.mark.compiled
@pytest.mark.slow
def test_outcome_is_unknown_while_a_former_owner_is_down() -> None:
    world = MovedItem()
    world.store_partial_write(N1)
    world.cluster.stop(N1)
    assert world.outcome() == UNKNOWN
    world.cluster.start(N1)
    world.cluster.settle()
    assert world.outcome() == APPLIED


@pytest.mark.compiled
@pytest.mark.slow
def test_hint_on_another_owner_is_found() -> None:
    world = MovedItem()
    _, holder, target = world.owners
    world.store_partial_hint(holder, target)
    assert world.outcome() == APPLIED


@pytest.mark.compiled
@pytest.mark.slow
def test_hint_on_the_coordinator_is_found() -> None:
    world = MovedItem()
    coordinator, target, _ = world.owners
    world.store_partial_hint(coordinator, target)
    assert world.outcome() == APPLIED


@pytest.mark.compiled
@pytest.mark.slow
def test_hint_in_transit_is_found_in_the_second_round() -> None:
    world = MovedItem()
    cluster, hint = world.cluster, HintPut(HINT_PUT, 9, world.item, PARTIAL, b"", world.owners[1])
    arrived: list[NodeId] = []

    def inject_hint(node: NodeId, event: Event) -> None:
        """Deliver the hint just after n1 first reports that it has no copy."""
        feed(node, event)
        is_read = isinstance(event, Received) and event.messages[0][0] == REPLICA_GET
        if node == N1 and is_read and not arrived:
            arrived.append(node)
            feed(N1, Received(N2, (tuple(hint),)))

    feed, cluster.feed = cluster.feed, inject_hint  # type: ignore[method-assign]
    assert world.outcome() == UNKNOWN
    assert arrived
    cluster.pass_ms(3000)
    assert world.outcome() == APPLIED


@pytest.mark.compiled
@pytest.mark.slow
def test_peer_counts_only_after_confirming_the_epoch() -> None:
    world = MovedItem()
    others = [node for node in world.cluster.cores if node not in world.owners]
    for peer in (*others, world.owners[1]):
        reconfiguration = world.cluster.cores[world.owners[0]].reconfiguration
        reconfiguration.lost(peer, "another link", 0.0)
        assert world.outcome() == UNKNOWN, peer
        reconfiguration._announced_epochs[peer] = 3
    assert world.outcome() == NOT_APPLIED


def test_strict_table_in_epoch_one_also_queries_all_members() -> None:
    """Any member may already have a newer ring with owners unknown to the others."""
    cluster = MembershipCluster(4, sloppy=False)
    key = next(key for key in (b"%d" % n for n in range(99)) if N1 not in owners_of(cluster, key))
    owner = owners_of(cluster, key)[0]
    ask = OutcomeRequest(OUTCOME_REQUEST, cluster.next_id(), 0, 1, CART, key, b"", OPERATION)
    cluster.stop(N1)
    answer = cluster.ask(owner, ask)
    if answer is None:
        cluster.pass_ms(2000)
        answer = cluster.answers[ask.id]
    assert answer.state == UNKNOWN
    cluster.start(N1)
    cluster.settle()
    assert cluster.ask(owner, ask._replace(id=cluster.next_id())).state == NOT_APPLIED


def owners_of(cluster: MembershipCluster, key: bytes) -> tuple[NodeId, ...]:
    return cluster.cores[N2].topology.ring.preference_list(cluster.place(key)[0], 3)


@pytest.mark.compiled
@pytest.mark.slow
def test_rejoining_node_does_not_revive_a_fenced_write() -> None:
    """n1 is removed while it is down and holds the only copy."""
    world = MovedItem()
    world.store_partial_write(N1)
    cluster = world.cluster
    cluster.stop(N1)
    assert cluster.admin(N2, "leave", N1) is not None
    cluster.pass_ms(8000)
    assert cluster.cores[N2].topology.epoch == 5
    assert world.outcome(epoch=5) == NOT_APPLIED, "no remaining member has it"
    cluster.start(N1)
    cluster.settle()
    assert cluster.stores[N1].get(world.item) == PARTIAL
    assert cluster.join(N2, N1) is not None
    cluster.pass_ms(8000)
    assert cluster.cores[N1].topology.epoch == cluster.cores[N2].topology.epoch == 7
    for store in cluster.stores.values():
        held = store.get(world.item)
        assert held is None or operation_state(decode_record(held), OPERATION) == FENCED
    assert world.outcome(epoch=7) == NOT_APPLIED


def test_node_that_started_as_a_member_rejoins_with_an_empty_store() -> None:
    """n4 starts after its join was decided, so it is a member without having adopted an epoch."""
    cluster = MembershipCluster()
    assert cluster.join(N2, N4) is not None
    cluster.add(N4)
    cluster.settle()
    cluster.stores[N4].put(cluster.place(b"item")[1], PARTIAL, None)
    before = cluster.cores[N4].kernel.state.identity.actor
    cluster.stop(N4)
    assert cluster.admin(N2, "cancel") is not None
    assert cluster.join(N2, N4) is not None
    cluster.start(N4)
    cluster.settle()
    assert cluster.cores[N4].topology.since(N4) == cluster.cores[N2].topology.epoch
    assert cluster.cores[N4].kernel.state.identity.actor != before
    assert cluster.stores[N4].get(cluster.place(b"item")[1]) is None


@pytest.mark.compiled
@pytest.mark.slow
def test_removed_member_cannot_write() -> None:
    """Its links briefly outlive its membership."""
    world = MovedItem()
    cluster, item, owner = world.cluster, world.item, world.owners[0]
    assert cluster.admin(N2, "leave", N1) is not None
    cluster.pass_ms(8000)
    assert cluster.cores[owner].topology.epoch == 5
    assert N1 in cluster.cores[owner].kernel.state.peers.up, "the link is still there"
    for message in (
        ReplicaPut(REPLICA_PUT, 9 << 3 | FORMER_OWNER_HANDOFF, item, PARTIAL, b""),
        HintPut(HINT_PUT, 9, item, PARTIAL, b"", world.owners[1]),
    ):
        cluster.feed(owner, Received(N1, (tuple(message),)))
        cluster.settle()
    assert cluster.stores[owner].get(item) is None
    assert not cluster.cores[owner].kernel.hints.count()
