"""Grouped batch puts and their fallback to single puts."""

from itertools import islice
from typing import Any

from clusters.single_node import CART, WALL_MS, SingleNode, sent

from dynamo.errors import Code
from dynamo.messages.batch import (
    BATCH_PUT,
    REPLICA_PUTS_STORED,
    BatchPut,
    BatchResponse,
    ReplicaPuts,
    ReplicaPutsStored,
)
from dynamo.messages.events import PeerDown
from dynamo.messages.kv import (
    REPLICA_STORED,
    Failed,
    HintPut,
    PutResponse,
    ReplicaPut,
    ReplicaStored,
)
from dynamo.model.types import NodeId
from dynamo.records.record import operation_id

CLIENT = 7
N2, N3 = NodeId("n2"), NodeId("n3")


def start_batch(world: SingleNode, items: int, w: int = 2) -> ReplicaPuts:
    """Start a batch of items that n1 owns; return its replica request."""
    world.link_all()
    keys = islice(world.some_keys(), items)
    stamp = (WALL_MS + int(world.now_ms)) << 16
    writes = [
        (key, b"", None, b"v", operation_id(stamp, 1, n), False, 0) for n, key in enumerate(keys)
    ]
    effects = world.feed_message(CLIENT, BatchPut(BATCH_PUT, 1, 1000, 0, CART, tuple(writes), w))
    (group,) = sent(effects, ReplicaPuts, N2)
    assert isinstance(group, ReplicaPuts)
    return group


def stored(
    group: ReplicaPuts, merged: tuple[int, ...] = (), refused: tuple[int, ...] = ()
) -> ReplicaPutsStored:
    return ReplicaPutsStored(REPLICA_PUTS_STORED, group.id, True, merged, refused)


def answers(effects: Any) -> list[Any]:
    """Return the item responses sent to the client."""
    (done,) = sent(effects, BatchResponse, CLIENT)
    return list(done.answers)


def test_a_group_is_acknowledged_at_w_distinct_nodes() -> None:
    world = SingleNode()
    group = start_batch(world, 3)
    assert not sent(world.feed_message(N2, stored(group)), BatchResponse)
    assert not sent(world.feed_message(N2, stored(group)), BatchResponse), "the same node again"
    assert [type(answer) for answer in answers(world.persist())] == [PutResponse] * 3
    assert not world.feed_message(N3, stored(group))


def test_a_refused_item_continues_as_a_single_put() -> None:
    world = SingleNode()
    group = start_batch(world, 3)
    assert not sent(world.persist(), BatchResponse)
    effects = world.feed_message(N2, stored(group, refused=(1,)))
    (single,) = sent(effects, ReplicaPut, N3)
    assert single.key == group.items[1][0]
    world.persist()
    responses = answers(world.feed_message(N3, ReplicaStored(REPLICA_STORED, (single.id,), True)))
    assert [type(answer) for answer in responses] == [PutResponse] * 3


def test_merged_items_are_repaired() -> None:
    world = SingleNode()
    group = start_batch(world, 2)
    world.persist()
    world.feed_message(N2, stored(group, merged=(1,)))
    assert world.kernel.status()["repairs_queued"] == 0
    world.feed_message(N3, stored(group))
    assert world.kernel.status()["repairs_queued"] == 1


def test_losing_the_quorum_gives_unknown_outcomes() -> None:
    world = SingleNode()
    start_batch(world, 2)
    world.persist()
    world.feed(PeerDown(N2, "killed"))
    responses = answers(world.feed(PeerDown(N3, "killed")))
    assert all(isinstance(answer, Failed) and answer.unknown for answer in responses)


def test_a_group_without_fallbacks_survives_a_lost_owner() -> None:
    world = SingleNode()
    group = start_batch(world, 2)
    world.persist()
    assert not world.feed(PeerDown(N3, "killed"))
    assert [type(answer) for answer in answers(world.feed_message(N2, stored(group)))] == [
        PutResponse
    ] * 2
    world.kernel.state.peers.silent.add(N3)  # as the failure detector would
    world.now_ms += 10
    stamp = (WALL_MS + int(world.now_ms)) << 16
    write = (b"key-0", b"", None, b"new", operation_id(stamp, 1, 9), False, 0)
    effects = world.feed_message(CLIENT, BatchPut(BATCH_PUT, 2, 1000, 0, CART, (write,), 2))
    assert sent(effects, ReplicaPuts, N2)
    assert not sent(effects, ReplicaPuts, N3)


def test_a_silent_owner_gets_a_fallback() -> None:
    world = SingleNode(nodes=4)
    group = start_batch(world, 1, w=3)
    world.persist()
    effects = world.feed_message(N3, stored(group))
    for _ in range(8):
        effects += world.pass_ms(100)
        effects += world.persist()
    assert sent(effects, HintPut)


def test_a_timeout_gives_unknown_outcomes() -> None:
    world = SingleNode()
    start_batch(world, 2)
    world.persist()
    responses = answers(world.pass_ms(1100))
    assert {(answer.code, answer.unknown) for answer in responses} == {
        (Code.DEADLINE_EXCEEDED, True)
    }
