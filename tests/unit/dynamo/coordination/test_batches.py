"""What a batch adds to its single operations: admission, one answer, and many records in one."""

from itertools import islice
from typing import Any

import pytest
from kernel_world import CART, WALL_MS, KernelWorld, sent, with_limits

from dynamo.config import builtin
from dynamo.coordination import batch as batches
from dynamo.coordination.deadlines import in_time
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
    runs_of,
)
from dynamo.messages.events import Disconnect, Effect, Received, Send
from dynamo.messages.kv import Failed, GetResponse, PutResponse
from dynamo.records.codec import DIGEST_BYTES
from dynamo.records.record import operation_id

CLIENT, OTHER = 7, 8


def batch_of(world: KernelWorld, keys: list[bytes], id: int = 1, value: bytes = b"v") -> BatchPut:
    first = (WALL_MS + int(world.now_ms)) << 16
    writes = [
        (key, b"", None, value, operation_id(first, id, number), False, 0)
        for number, key in enumerate(keys)
    ]
    return BatchPut(BATCH_PUT, id, 1000, 0, CART, tuple(writes), 1)


def owned(world: KernelWorld, count: int) -> list[bytes]:
    return [*islice(world.some_keys(), count)]


def written(world: KernelWorld, keys: list[bytes], value: bytes = b"v") -> list[Any]:
    """The answers to a batch that is durable here."""
    assert not sent(world.hear(CLIENT, batch_of(world, keys, value=value)), BatchResponse)
    (done,) = sent(world.persist(), BatchResponse, CLIENT)
    return [*done.answers]


def sent_away(effects: list[Effect]) -> bool:
    return any(isinstance(effect, Disconnect) for effect in effects)


def test_it_is_answered_when_all_items_are() -> None:
    world = KernelWorld()
    world.link_all()
    keys = owned(world, 3)
    effects = world.hear(CLIENT, batch_of(world, keys))
    (together,) = sent(effects, ReplicaPuts, world.peers[0])
    assert [key for key, _, _ in together.items] == [world.place(key)[1] for key in keys]
    (done,) = sent(world.persist(), BatchResponse, CLIENT)
    assert [type(answer) for answer in done.answers] == [PutResponse] * 3


def test_an_item_fails_alone() -> None:
    world = KernelWorld()
    world.link_all()
    good, failed = written(world, [*owned(world, 1), b""])
    assert isinstance(good, PutResponse)
    assert isinstance(failed, Failed)
    assert failed.code == Code.KEY_TOO_LARGE


def test_no_items_are_answered_at_once() -> None:
    assert (
        sent(KernelWorld().hear(CLIENT, batch_of(KernelWorld(), [])), BatchResponse)[0].answers
        == ()
    )


def test_the_items_of_one_client_are_bounded_and_no_one_elses() -> None:
    config = with_limits(builtin(), operations_per_client_max=3)
    world = KernelWorld(config=config)
    world.link_all()
    keys = owned(world, 6)
    assert not sent(world.hear(CLIENT, batch_of(world, keys[:2])), Failed)
    (full,) = sent(world.hear(CLIENT, batch_of(world, keys[2:4], id=2)), Failed, CLIENT)
    assert (full.code, full.unknown) == (Code.OVERLOADED, False)
    assert full.retry_after_ms > 0
    assert not sent(world.hear(OTHER, batch_of(world, keys[2:5], id=3)), Failed)
    assert len(sent(world.persist(), BatchResponse)) == 2
    assert not sent(world.hear(CLIENT, batch_of(world, keys[2:4], id=4)), Failed)


def test_more_items_than_a_message_may_hold() -> None:
    world = KernelWorld()
    keys = [b"key-%d" % number for number in range(ITEMS_AT_ONCE_MAX + 1)]
    assert not sent_away(world.hear(CLIENT, batch_of(world, keys[1:])))
    assert sent_away(world.hear(CLIENT, batch_of(world, keys)))


def test_one_that_comes_twice_is_answered_once() -> None:
    world = KernelWorld()
    world.link_all()
    batch = batch_of(world, owned(world, 2))
    world.hear(CLIENT, batch, batch)
    assert len(sent(world.persist(), BatchResponse)) == 1


def test_one_that_comes_after_its_time_is_not_begun() -> None:
    world = KernelWorld()
    late = Received(CLIENT, [tuple(batch_of(world, [b"k"]))], age_ms=2000.0)
    taken, refused = in_time(late, world.kernel.scope)
    assert not taken.messages
    assert len(sent(refused, Failed, CLIENT)) == 1


def test_values_that_fit_in_no_answer_are_to_be_read_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(batches, "ANSWERS_BYTES_MAX", 250)
    world = KernelWorld()
    world.link_all()
    keys = owned(world, 3)
    written(world, keys, b"v" * 100)
    question = BatchGet(BATCH_GET, 5, 1000, 0, CART, tuple((key, b"") for key in keys), 1)
    (done,) = sent(world.hear(CLIENT, question), BatchResponse, CLIENT)
    first, second, third = done.answers
    assert isinstance(first, GetResponse)
    assert isinstance(second, GetResponse)
    assert isinstance(third, Failed)
    assert third.code == Code.VALUE_TOO_LARGE


def records(world: KernelWorld, brief: int, keys: list[bytes]) -> ReplicaRecords:
    items = tuple(world.place(key)[1] for key in keys)
    effects = world.hear(CLIENT, ReplicaGets(REPLICA_GETS, 9, brief, items))
    (answer,) = effects
    assert isinstance(answer, Send)
    assert isinstance(answer.message, ReplicaRecords)
    return answer.message


def test_a_replica_says_digests_and_records() -> None:
    world = KernelWorld()
    world.link_all()
    there, missing = owned(world, 2)
    written(world, [there])
    digest, none, record, nothing = records(world, 2, [there, missing, there, missing]).found
    assert none is None
    assert nothing is None
    assert record is not None
    assert digest == record[:DIGEST_BYTES]


def test_a_replica_that_does_not_count_says_where() -> None:
    world = KernelWorld(rebuilding=True)
    answer = records(world, 1, owned(world, 2))
    assert answer.found == (None, None)
    assert answer.refused == (0, 1)


def test_a_replica_says_as_much_as_fits() -> None:
    world = KernelWorld()
    world.link_all()
    keys = owned(world, 4)
    written(world, keys, b"v" * (BYTES_AT_ONCE_TARGET // 2))
    assert len(records(world, 0, keys).found) == 2
    together = records(world, 1, keys)
    world.kernel._batches._owned = lambda message: None
    assert records(world, 1, keys) == together, "asked for each by itself it says the same"


def test_runs_of_neighbours_fit_in_messages() -> None:
    third = 400_000
    assert runs_of([]) == []
    assert runs_of([third, third, third, 4 * third, 1]) == [(0, 2), (2, 3), (3, 4), (4, 5)]
    assert runs_of([0] * 300) == [(0, 128), (128, 256), (256, 300)]
