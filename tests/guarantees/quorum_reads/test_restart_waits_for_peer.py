"""P5: a rolled-back disk serves no reads and reuses no dots.

Only peers can detect a rollback, and they report it before sending anything else. A restarted node
therefore serves no reads or writes until it has received a peer message.
"""

from typing import Any

import pytest
from clusters.single_node import SingleNode, sent

from dynamo.errors import Code
from dynamo.messages.events import PeerUp
from dynamo.messages.kv import (
    REPLICA_GET,
    REPLICA_STORED,
    Failed,
    GetResponse,
    PutResponse,
    ReplicaGet,
    ReplicaPut,
    ReplicaRecord,
    ReplicaRefused,
    ReplicaStored,
)

CLIENT = 7
PEER_MESSAGE = ReplicaStored(REPLICA_STORED, (), True)


def restart_node(nodes: int = 3) -> tuple[SingleNode, bytes]:
    world = SingleNode(nodes, epoch=2)
    return world, next(iter(world.some_keys()))


def open_silent_links(world: SingleNode) -> None:
    for peer in world.peers:
        world.feed(PeerUp(peer))


def replica_get(world: SingleNode, key: bytes) -> Any:
    ask = ReplicaGet(REPLICA_GET, 1, world.place(key)[1], None)
    (answer,) = world.feed_message(CLIENT, ask)
    return answer.message


def test_replica_reads_wait_for_a_peer_message() -> None:
    world, key = restart_node()
    assert isinstance(replica_get(world, key), ReplicaRefused)
    open_silent_links(world)
    assert isinstance(replica_get(world, key), ReplicaRefused)
    world.feed_message("n2", PEER_MESSAGE)
    assert isinstance(replica_get(world, key), ReplicaRecord)


def test_writes_wait_for_a_peer_message() -> None:
    world, key = restart_node()
    open_silent_links(world)
    (refused,) = sent(world.feed_message(CLIENT, world.put(key)), Failed, CLIENT)
    assert (refused.code, refused.unknown) == (Code.NOT_SERVING, False)
    world.feed_message("n2", PEER_MESSAGE)
    effects = world.feed_message(CLIENT, world.put(key))
    assert not sent(effects, Failed)
    assert sent(effects, ReplicaPut)


def test_coordinated_read_uses_only_other_replicas() -> None:
    world, key = restart_node()
    open_silent_links(world)
    effects = world.feed_message(CLIENT, world.get(key))
    assert {node for node in world.peers if sent(effects, ReplicaGet, node)} == {"n2", "n3"}


@pytest.mark.parametrize(("nodes", "epoch"), [(3, 1), (1, 2)])
def test_first_start_and_single_node_do_not_wait(nodes: int, epoch: int) -> None:
    world = SingleNode(nodes, epoch=epoch)
    key = next(iter(world.some_keys()))
    assert isinstance(replica_get(world, key), ReplicaRecord)
    if nodes == 1:
        world.feed_message(CLIENT, world.put(key))
        assert sent(world.persist(), PutResponse)
        assert sent(world.feed_message(CLIENT, world.get(key)), GetResponse)
