"""Puts counted together, and how they go on alone when an owner is lost, silent or refuses."""

from itertools import islice
from typing import Any

from kernel_world import CART, WALL_MS, KernelWorld, sent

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


def begun(world: KernelWorld, items: int, w: int = 2) -> ReplicaPuts:
    """A batch of items that n1 owns: what it sends to the other owners."""
    world.link_all()
    keys = islice(world.some_keys(), items)
    stamp = (WALL_MS + int(world.now_ms)) << 16
    writes = [
        (key, b"", None, b"v", operation_id(stamp, 1, n), False, 0) for n, key in enumerate(keys)
    ]
    effects = world.hear(CLIENT, BatchPut(BATCH_PUT, 1, 1000, 0, CART, tuple(writes), w))
    (together,) = sent(effects, ReplicaPuts, N2)
    assert isinstance(together, ReplicaPuts)
    return together


def stored(
    together: ReplicaPuts, merged: tuple[int, ...] = (), refused: tuple[int, ...] = ()
) -> ReplicaPutsStored:
    return ReplicaPutsStored(REPLICA_PUTS_STORED, together.id, True, merged, refused)


def answers(effects: Any) -> list[Any]:
    """What the client is told in the end."""
    (done,) = sent(effects, BatchResponse, CLIENT)
    return list(done.answers)


def test_it_is_answered_at_w_of_distinct_nodes() -> None:
    world = KernelWorld()
    together = begun(world, 3)
    assert not sent(world.hear(N2, stored(together)), BatchResponse)
    assert not sent(world.hear(N2, stored(together)), BatchResponse), "the same node again"
    assert [type(answer) for answer in answers(world.persist())] == [PutResponse] * 3
    assert not world.hear(N3, stored(together))


def test_a_refused_item_goes_on_alone_and_the_others_are_not_held_up() -> None:
    world = KernelWorld()
    together = begun(world, 3)
    assert not sent(world.persist(), BatchResponse)
    effects = world.hear(N2, stored(together, refused=(1,)))
    (alone,) = sent(effects, ReplicaPut, N3)
    assert alone.key == together.items[1][0]
    world.persist()
    told = answers(world.hear(N3, ReplicaStored(REPLICA_STORED, (alone.id,), True)))
    assert [type(answer) for answer in told] == [PutResponse] * 3


def test_what_replicas_have_otherwise_is_repaired() -> None:
    world = KernelWorld()
    together = begun(world, 2)
    world.persist()
    world.hear(N2, stored(together, merged=(1,)))
    assert world.kernel.status()["repairs_queued"] == 0
    world.hear(N3, stored(together))
    assert world.kernel.status()["repairs_queued"] == 1


def test_with_no_quorum_left_the_fate_is_open() -> None:
    world = KernelWorld()
    begun(world, 2)
    world.persist()
    world.feed(PeerDown(N2, "killed"))
    told = answers(world.feed(PeerDown(N3, "killed")))
    assert all(isinstance(answer, Failed) and answer.unknown for answer in told)


def test_of_three_nodes_two_go_on_together() -> None:
    """Nobody can stand in for the third, so nothing is gained by writing each item alone."""
    world = KernelWorld()
    together = begun(world, 2)
    world.persist()
    assert not world.feed(PeerDown(N3, "killed"))
    assert [type(answer) for answer in answers(world.hear(N2, stored(together)))] == [
        PutResponse
    ] * 2
    world.kernel.scope.peers.silent.add(N3)  # as the detector soon finds
    world.now_ms += 10
    stamp = (WALL_MS + int(world.now_ms)) << 16
    write = (b"key-0", b"", None, b"new", operation_id(stamp, 1, 9), False, 0)
    effects = world.hear(CLIENT, BatchPut(BATCH_PUT, 2, 1000, 0, CART, (write,), 2))
    assert sent(effects, ReplicaPuts, N2)
    assert not sent(effects, ReplicaPuts, N3)


def test_another_node_stands_in_for_a_silent_owner() -> None:
    world = KernelWorld(nodes=4)
    together = begun(world, 1, w=3)
    world.persist()
    effects = world.hear(N3, stored(together))
    for _ in range(8):
        effects += world.pass_ms(100)
        effects += world.persist()
    assert sent(effects, HintPut)


def test_at_the_deadline_the_fate_is_open() -> None:
    world = KernelWorld()
    begun(world, 2)
    world.persist()
    told = answers(world.pass_ms(1100))
    assert {(answer.code, answer.unknown) for answer in told} == {(Code.DEADLINE_EXCEEDED, True)}
