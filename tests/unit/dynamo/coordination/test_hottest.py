"""Which keys a node names as its hottest, from one message in 64."""

from typing import Any

import pytest
from kernel_world import KernelWorld

from dynamo.coordination.hot_keys import (
    COUNTERS_MAX,
    HALF_LIFE_MS,
    SAMPLED,
    SHOWN_MAX,
    HeavyHitters,
)
from dynamo.messages.kv import REPLICA_GET, ReplicaGet
from dynamo.model.types import ItemKey, TableId

CLIENT = 7
HOT = b"alice"


@pytest.fixture
def world() -> KernelWorld:
    return KernelWorld(1)


def hottest(world: KernelWorld) -> list[dict[str, Any]]:
    told: list[dict[str, Any]] = world.kernel.status()["hottest"]
    return told


def ask(world: KernelWorld, every: int, *, frame: int = 10, count: int = 20_000) -> None:
    """Gets of many keys, each `every`th of them of the hot one, in a minute."""
    for first in range(0, count, frame):
        numbers = range(first, first + frame)
        keys = [HOT if number % every == 0 else b"%d" % number for number in numbers]
        world.hear(CLIENT, *(world.get(key) for key in keys))
        world.now_ms += 60_000 * frame / count


@pytest.mark.parametrize("frame", [1, 10, 200])
def test_a_hot_key_is_named_with_its_share(world: KernelWorld, frame: int) -> None:
    """However many messages come at once."""
    ask(world, 4, frame=frame)
    (item,) = hottest(world)
    assert (item["table"], item["key"], item["sort_key"]) == ("cart", HOT, b"")
    assert 0.15 < item["share"] < 0.35
    assert 40 < item["per_second"] < 120, "a quarter of 333, as far as a minute shows it"


def test_a_rhythm_of_the_clients_is_not_taken_for_heat(world: KernelWorld) -> None:
    ask(world, SAMPLED)
    assert hottest(world) == []


def test_writes_count_as_well_and_replicas_questions(world: KernelWorld) -> None:
    _, place = world.place(b"bob")
    for number in range(3000):
        question = ReplicaGet(REPLICA_GET, number, place, None)
        world.hear(CLIENT, world.put(HOT, b"", context=b""), question)
        world.persist()
    assert {item["key"] for item in hottest(world)} == {HOT, b"bob"}


def test_what_was_hot_fades(world: KernelWorld) -> None:
    ask(world, 2)
    assert hottest(world)
    world.pass_ms(10 * HALF_LIFE_MS)
    assert hottest(world) == []
    world.pass_ms(10_000_000 * HALF_LIFE_MS)
    ask(world, 2)
    assert [item["key"] for item in hottest(world)] == [HOT]


def test_what_can_be_no_item_is_not_counted(world: KernelWorld) -> None:
    unknown = TableId(99)
    broken = ItemKey(b"\x00\x00\x00\x00\x00\x01without end")
    for number in range(2000):
        question = ReplicaGet(REPLICA_GET, number, broken, None)
        world.hear(CLIENT, world.get(HOT, table=unknown), question)
    assert hottest(world) == []


def test_keys_without_end() -> None:
    hitters = HeavyHitters()
    for number in range(10 * COUNTERS_MAX):
        hitters.add(ItemKey(b"%d" % number))
    assert len(hitters.counters) == COUNTERS_MAX


def test_no_more_are_shown_than_an_operator_reads(world: KernelWorld) -> None:
    for number in range(20_000):
        world.hear(CLIENT, world.get(b"%d" % (number * 7919 % (SHOWN_MAX + 3))))
    assert len(hottest(world)) == SHOWN_MAX
