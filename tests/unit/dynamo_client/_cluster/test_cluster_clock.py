"""The client's estimate of cluster time, and its tracking of timestamps ahead of it."""

from dynamo.model.types import NodeId
from dynamo_client._cluster.clock import AHEAD_MS_MAX, ITEMS_AHEAD_MAX, ClusterClock, ItemId

NOW_MS = 1_700_000_000_000.0


def item(number: int) -> ItemId:
    return 1, b"key %d" % number, b""


def stamp(operation: bytes) -> int:
    return int.from_bytes(operation[:8], "big")


def ahead(ms: int) -> int:
    return int(NOW_MS) + ms << 16


def test_far_ahead_timestamp_affects_only_its_item() -> None:
    clock = ClusterClock()
    clock.wrote(item(1), ahead(400), NOW_MS)
    assert stamp(clock.operation(NOW_MS, 0, item(1))) == ahead(400) + 1
    assert stamp(clock.operation(NOW_MS, 0, item(2))) < ahead(1)
    assert stamp(clock.operation(NOW_MS)) < ahead(1)


def test_slightly_ahead_timestamp_advances_the_whole_clock() -> None:
    clock = ClusterClock()
    clock.wrote(item(1), ahead(AHEAD_MS_MAX), NOW_MS)
    assert not clock.items_ahead
    assert stamp(clock.operation(NOW_MS, 0, item(2))) == ahead(AHEAD_MS_MAX) + 1


def test_item_is_forgotten_once_time_catches_up() -> None:
    clock = ClusterClock()
    clock.wrote(item(1), ahead(400), NOW_MS)
    clock.wrote(item(1), ahead(1000), NOW_MS + 1000)
    assert not clock.items_ahead


def test_tracked_items_are_bounded() -> None:
    clock = ClusterClock()
    for number in range(ITEMS_AHEAD_MAX + 5):
        clock.wrote(item(number), ahead(400), NOW_MS)
    assert len(clock.items_ahead) == ITEMS_AHEAD_MAX
    assert item(4) not in clock.items_ahead


def test_one_node_with_a_wrong_clock_is_outvoted_by_two_others() -> None:
    clock, day = ClusterClock(), 86_400_000
    clock.learn(NodeId("n1"), int(NOW_MS) + day, NOW_MS, NOW_MS)
    assert stamp(clock.operation(NOW_MS)) == ahead(day)
    assert clock.wall_ms(NOW_MS) == NOW_MS + day
    clock.learn(NodeId("n2"), int(NOW_MS), NOW_MS, NOW_MS)
    clock.learn(NodeId("n3"), int(NOW_MS) + 3, NOW_MS, NOW_MS)
    assert stamp(clock.operation(NOW_MS)) == ahead(3)
    assert clock.wall_ms(NOW_MS) == NOW_MS + 3
