"""A rejected put reports its real cause and outcome."""

from clusters.single_node import WALL_MS, SingleNode, sent

from dynamo.errors import Code
from dynamo.messages.events import PeerDown
from dynamo.messages.kv import Failed, Put, PutResponse
from dynamo.model.types import NodeId, Stamp
from dynamo.records.idempotency import keyed_operation

CLIENT, N2 = 7, NodeId("n2")


def make_keyed_put(world: SingleNode, key: bytes = b"order-1", w: int = 0) -> Put:
    stamp = Stamp((WALL_MS + int(world.now_ms)) << 16)
    operation = keyed_operation(key=key, stamp=stamp)
    return world.put(b"item", w=w)._replace(operation=operation, strict=True)


def test_the_fence_guard_does_not_call_recovering_owners_unreachable() -> None:
    world = SingleNode(rebuilding=True)
    world.link_all()
    (failure,) = sent(world.feed_message(N2, make_keyed_put(world)), Failed, N2)
    assert (failure.code, failure.causes) == (Code.NOT_SERVING, (("n2", "recovering"),))
    assert "no complete copy" in failure.message


def test_a_repeated_keyed_put_without_a_quorum_is_not_reported_as_not_applied() -> None:
    world = SingleNode()
    world.link_all()
    for peer in world.peers:
        world.feed(PeerDown(peer, "killed"))
    world.feed_message(CLIENT, make_keyed_put(world, w=1))
    assert sent(world.persist(), PutResponse)
    world.now_ms += 10
    (repeat,) = sent(world.feed_message(CLIENT, make_keyed_put(world)), Failed)
    (other,) = sent(world.feed_message(CLIENT, make_keyed_put(world, b"order-2")), Failed)
    assert (repeat.code, repeat.unknown) == (Code.QUORUM_NOT_REACHED, True)
    assert (other.code, other.unknown) == (Code.QUORUM_NOT_REACHED, False)
