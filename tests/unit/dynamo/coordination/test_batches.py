"""Batch admission, responses and replica reads."""

from itertools import islice
from typing import Any

import pytest
from clusters.single_node import CART, WALL_MS, SingleNode, sent, with_limits

from dynamo.config import builtin
from dynamo.coordination import batch as batch_module
from dynamo.coordination.deadlines import reject_late
from dynamo.errors import Code
from dynamo.messages.batch import (
    BATCH_GET,
    BATCH_PUT,
    BYTES_AT_ONCE_TARGET,
    ITEMS_AT_ONCE_MAX,
    REPLICA_GETS,
    BatchGet,
    BatchPut,
    BatchResponse,
    ReplicaGets,
    ReplicaPuts,
    ReplicaRecords,
    split_into_messages,
)
from dynamo.messages.events import Disconnect, Effect, Received, Send
from dynamo.messages.kv import Failed, GetResponse, PutResponse
from dynamo.records.codec import DIGEST_BYTES
from dynamo.records.record import operation_id

CLIENT, OTHER = 7, 8


def make_batch(world: SingleNode, keys: list[bytes], id: int = 1, value: bytes = b"v") -> BatchPut:
    first = (WALL_MS + int(world.now_ms)) << 16
    writes = [
        (key, b"", None, value, operation_id(first, id, number), False, 0)
        for number, key in enumerate(keys)
    ]
    return BatchPut(BATCH_PUT, id, 1000, 0, CART, tuple(writes), 1)


def owned_keys(world: SingleNode, count: int) -> list[bytes]:
    return [*islice(world.some_keys(), count)]


def write_batch(world: SingleNode, keys: list[bytes], value: bytes = b"v") -> list[Any]:
    """Write a batch with W=1 and return the item responses."""
    assert not sent(world.feed_message(CLIENT, make_batch(world, keys, value=value)), BatchResponse)
    (done,) = sent(world.persist(), BatchResponse, CLIENT)
    return [*done.answers]


def is_disconnected(effects: list[Effect]) -> bool:
    return any(isinstance(effect, Disconnect) for effect in effects)


def test_a_batch_completes_with_its_last_item() -> None:
    world = SingleNode()
    world.link_all()
    keys = owned_keys(world, 3)
    effects = world.feed_message(CLIENT, make_batch(world, keys))
    (together,) = sent(effects, ReplicaPuts, world.peers[0])
    assert [key for key, _, _ in together.items] == [world.place(key)[1] for key in keys]
    (done,) = sent(world.persist(), BatchResponse, CLIENT)
    assert [type(answer) for answer in done.answers] == [PutResponse] * 3


def test_items_fail_independently() -> None:
    world = SingleNode()
    world.link_all()
    good, failed = write_batch(world, [*owned_keys(world, 1), b""])
    assert isinstance(good, PutResponse)
    assert isinstance(failed, Failed)
    assert failed.code == Code.KEY_TOO_LARGE


def test_an_empty_batch_completes_immediately() -> None:
    assert (
        sent(SingleNode().feed_message(CLIENT, make_batch(SingleNode(), [])), BatchResponse)[
            0
        ].answers
        == ()
    )


def test_the_item_limit_is_per_client() -> None:
    config = with_limits(builtin(), operations_per_client_max=3)
    world = SingleNode(config=config)
    world.link_all()
    keys = owned_keys(world, 6)
    assert not sent(world.feed_message(CLIENT, make_batch(world, keys[:2])), Failed)
    (full,) = sent(world.feed_message(CLIENT, make_batch(world, keys[2:4], id=2)), Failed, CLIENT)
    assert (full.code, full.unknown) == (Code.OVERLOADED, False)
    assert full.retry_after_ms > 0
    assert not sent(world.feed_message(OTHER, make_batch(world, keys[2:5], id=3)), Failed)
    assert len(sent(world.persist(), BatchResponse)) == 2
    assert not sent(world.feed_message(CLIENT, make_batch(world, keys[2:4], id=4)), Failed)


def test_an_oversized_message_disconnects_the_client() -> None:
    world = SingleNode()
    keys = [b"key-%d" % number for number in range(ITEMS_AT_ONCE_MAX + 1)]
    assert not is_disconnected(world.feed_message(CLIENT, make_batch(world, keys[1:])))
    assert is_disconnected(world.feed_message(CLIENT, make_batch(world, keys)))


def test_a_duplicate_batch_gets_one_response() -> None:
    world = SingleNode()
    world.link_all()
    batch = make_batch(world, owned_keys(world, 2))
    world.feed_message(CLIENT, batch, batch)
    assert len(sent(world.persist(), BatchResponse)) == 1


def test_a_late_batch_is_rejected() -> None:
    world = SingleNode()
    late = Received(CLIENT, [tuple(make_batch(world, [b"k"]))], age_ms=2000.0)
    taken, refused = reject_late(late, world.kernel.state)
    assert not taken.messages
    assert len(sent(refused, Failed, CLIENT)) == 1


def test_items_over_the_response_limit_fail(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(batch_module, "ANSWERS_BYTES_MAX", 250)
    world = SingleNode()
    world.link_all()
    keys = owned_keys(world, 3)
    write_batch(world, keys, b"v" * 100)
    request = BatchGet(BATCH_GET, 5, 1000, 0, CART, tuple((key, b"") for key in keys), 1)
    (done,) = sent(world.feed_message(CLIENT, request), BatchResponse, CLIENT)
    first, second, third = done.answers
    assert isinstance(first, GetResponse)
    assert isinstance(second, GetResponse)
    assert isinstance(third, Failed)
    assert third.code == Code.VALUE_TOO_LARGE


def read_replica(world: SingleNode, brief: int, keys: list[bytes]) -> ReplicaRecords:
    items = tuple(world.place(key)[1] for key in keys)
    effects = world.feed_message(CLIENT, ReplicaGets(REPLICA_GETS, 9, brief, items))
    (answer,) = effects
    assert isinstance(answer, Send)
    assert isinstance(answer.message, ReplicaRecords)
    return answer.message


def test_a_replica_returns_digests_and_records() -> None:
    world = SingleNode()
    world.link_all()
    there, missing = owned_keys(world, 2)
    write_batch(world, [there])
    digest, none, record, nothing = read_replica(world, 2, [there, missing, there, missing]).found
    assert none is None
    assert nothing is None
    assert record is not None
    assert digest == record[:DIGEST_BYTES]


def test_a_rebuilding_replica_lists_refused_items() -> None:
    world = SingleNode(rebuilding=True)
    answer = read_replica(world, 1, owned_keys(world, 2))
    assert answer.found == (None, None)
    assert answer.refused == (0, 1)


def test_a_replica_truncates_a_large_response() -> None:
    world = SingleNode()
    world.link_all()
    keys = owned_keys(world, 4)
    write_batch(world, keys, b"v" * (BYTES_AT_ONCE_TARGET // 2))
    assert len(read_replica(world, 0, keys).found) == 2
    together = read_replica(world, 1, keys)
    items = [world.place(key)[1] for key in keys]
    unowned = b"\xff\xff" + items[0][2:]  # forces the per-item path
    (answer,) = world.feed_message(CLIENT, ReplicaGets(REPLICA_GETS, 9, 2, (unowned, *items)))
    assert (answer.message.found, answer.message.refused) == ((None, *together.found), (0,))


def test_items_are_split_by_size_and_count() -> None:
    third = 400_000
    assert split_into_messages([]) == []
    assert split_into_messages([third, third, third, 4 * third, 1]) == [
        (0, 2),
        (2, 3),
        (3, 4),
        (4, 5),
    ]
    assert split_into_messages([0] * 300) == [(0, 128), (128, 256), (256, 300)]
