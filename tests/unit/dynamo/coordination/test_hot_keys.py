"""Hot key sampling and reporting."""

from typing import Any

import pytest
from clusters.single_node import CART, SingleNode

from dynamo.coordination.hot_keys import (
    COUNTERS_MAX,
    HALF_LIFE_MS,
    SAMPLED,
    SHOWN_MAX,
    HeavyHitters,
)
from dynamo.messages.batch import BATCH_GET
from dynamo.messages.kv import REPLICA_GET, ReplicaGet
from dynamo.messages.query import QUERY_KEYS
from dynamo.messages.strong import ACCEPTOR_STATE_REQUEST, STRONG_GET
from dynamo.model.ranges import build_query_range
from dynamo.model.types import ItemKey, TableId

CLIENT = 7
HOT = b"alice"


@pytest.fixture
def world() -> SingleNode:
    return SingleNode(1)


def hottest(world: SingleNode) -> list[dict[str, Any]]:
    items: list[dict[str, Any]] = world.kernel.status()["hottest"]
    return items


def send_gets(world: SingleNode, every: int, *, frame: int = 10, count: int = 20_000) -> None:
    """Send a minute of gets, of which one in `every` is for the hot key."""
    for first in range(0, count, frame):
        numbers = range(first, first + frame)
        keys = [HOT if number % every == 0 else b"%d" % number for number in numbers]
        world.feed_message(CLIENT, *(world.get(key) for key in keys))
        world.now_ms += 60_000 * frame / count


@pytest.mark.compiled
@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("frame", [1, 10, 200])
def test_a_hot_key_is_reported_at_any_frame_size(world: SingleNode, frame: int) -> None:
    send_gets(world, 4, frame=frame)
    (item,) = hottest(world)
    assert (item["table"], item["key"], item["sort_key"]) == ("cart", HOT, b"")
    assert 0.15 < item["share"] < 0.35
    assert 40 < item["per_second"] < 120, "a quarter of 333, as far as a minute shows it"


@pytest.mark.compiled
@pytest.mark.slow
def test_periodic_requests_do_not_bias_sampling(world: SingleNode) -> None:
    send_gets(world, SAMPLED)
    assert hottest(world) == []


@pytest.mark.compiled
@pytest.mark.slow
def test_puts_and_replica_reads_are_sampled(world: SingleNode) -> None:
    _, place = world.place(b"bob")
    for number in range(3000):
        request = ReplicaGet(REPLICA_GET, number, place, None)
        world.feed_message(CLIENT, world.put(HOT, b"", context=b""), request)
        world.persist()
    assert {item["key"] for item in hottest(world)} == {HOT, b"bob"}


@pytest.mark.parametrize("kind", ["strong", "direct", "query", "batch"])
def test_every_kind_of_read_is_sampled(world: SingleNode, kind: str) -> None:
    ledger = next(table.id for table in world.config.tables if table.is_strong)
    partition, key = world.place(HOT, ledger)
    span = build_query_range(partition, ledger, HOT, sort_key_bytes_max=9).span
    request = {
        "strong": (STRONG_GET, 1, 0, 0, ledger, HOT, b""),
        "direct": (ACCEPTOR_STATE_REQUEST, 1, key, 1, (0, 0, "")),
        "query": (QUERY_KEYS, 1, 0, 0, *span, 10),
        "batch": (BATCH_GET, 1, 0, 0, CART, ((HOT, b""),), 0, False, False),
    }[kind]
    world.feed_message(CLIENT, *[request] * 1000)
    assert [(item["key"], item["share"]) for item in hottest(world)] == [(HOT, 1.0)]


@pytest.mark.compiled
@pytest.mark.slow
def test_old_samples_decay(world: SingleNode) -> None:
    send_gets(world, 2)
    assert hottest(world)
    world.pass_ms(10 * HALF_LIFE_MS)
    assert hottest(world) == []
    world.pass_ms(10_000_000 * HALF_LIFE_MS)
    send_gets(world, 2)
    assert [item["key"] for item in hottest(world)] == [HOT]


@pytest.mark.compiled
@pytest.mark.slow
def test_invalid_keys_are_ignored(world: SingleNode) -> None:
    unknown = TableId(99)
    broken = ItemKey(b"\x00\x00\x00\x00\x00\x01without end")
    for number in range(2000):
        request = ReplicaGet(REPLICA_GET, number, broken, None)
        world.feed_message(CLIENT, world.get(HOT, table=unknown), request)
    assert hottest(world) == []


def test_the_counters_are_bounded() -> None:
    hitters = HeavyHitters()
    for number in range(10 * COUNTERS_MAX):
        hitters.add(ItemKey(b"%d" % number))
    assert len(hitters.counters) == COUNTERS_MAX


@pytest.mark.compiled
@pytest.mark.slow
def test_the_report_is_bounded(world: SingleNode) -> None:
    for number in range(20_000):
        world.feed_message(CLIENT, world.get(b"%d" % (number * 7919 % (SHOWN_MAX + 3))))
    assert len(hottest(world)) == SHOWN_MAX
