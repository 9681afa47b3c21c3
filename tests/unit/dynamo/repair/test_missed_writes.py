"""How many rows anti-entropy reads to repair a few missed writes in a large partition."""

from itertools import count

import pytest
from clusters.anti_entropy_replicas import TIMING, AntiEntropyReplicas
from fakes.read_counter import ReadCounter, count_reads
from samples.records import record

from dynamo.merkle.sketch import KEY_BYTES_MAX, KeySketch
from dynamo.merkle.tree import leaf_of
from dynamo.messages.anti_entropy import READ_SKETCH, ReadSketch
from dynamo.messages.kv import REPLICA_PUT, ReplicaPut
from dynamo.ports import COPIED, DISK_FULL, MEMORY_FULL
from dynamo.repair.anti_entropy.trees import ROWS_MAX
from dynamo.repair.passes.service import FOLLOW_UP_MS

KEYS = [b"%04d" % number for number in range(2300)]
"""One of 256 partitions of 600,000 keys."""


def build_world(keys: list[bytes] = KEYS) -> AntiEntropyReplicas:
    """Return two equal replicas whose items are not in the change index."""
    world, data = AntiEntropyReplicas(partitions=1), record(1)
    world.grow()
    for key in map(world.key, keys):
        for owner in world.owners.values():
            owner.trees.put(key, data, COPIED)
    world.link()
    return world


def repair(world: AntiEntropyReplicas, *, is_recent: bool) -> list[ReadCounter]:
    owners = world.owners.values()
    counters = [count_reads(owner.trees, has_recent_keys=is_recent) for owner in owners]
    world.pass_until_in_sync()
    assert world.held("n1") == world.held("n2")
    assert max(counter.records for counter in counters) < 50
    return counters


def test_recent_misses_are_repaired_without_a_scan() -> None:
    world = build_world()
    world.put("n1", KEYS[5], 2)
    world.put("n2", KEYS[-5], 2)
    world.put("n1", b"only on n1")
    world.put("n2", b"only on n2")
    assert [counter.keys for counter in repair(world, is_recent=True)] == [0, 0]


@pytest.mark.parametrize("ahead", ["n1", "n2"])
@pytest.mark.parametrize("missed", [[KEYS[-1]], [b"new"], [b"new\0", *KEYS[::300]]], ids=str)
def test_old_misses_are_repaired_without_a_scan(ahead: str, missed: list[bytes]) -> None:
    world = build_world()
    for key in missed:
        world.put(ahead, key, 2)
    assert max(counter.keys for counter in repair(world, is_recent=False)) <= len(missed)


def test_a_key_that_always_differs_causes_no_scan() -> None:
    world = build_world()
    world.put("n2", KEYS[-1], 2)
    counters = [count_reads(owner.trees) for owner in world.owners.values()]
    for counter in range(2, 1000):
        world.put("n1", KEYS[0], counter)
        world.pass_ms(5)
    assert world["n1"].engine.get(world.key(KEYS[-1])) == record(2)
    assert max(counter.keys for counter in counters) < 20


@pytest.mark.parametrize("ahead", ["n1", "n2"])
def test_a_wrong_solution_does_not_prevent_the_scan(ahead: str) -> None:
    """A sketch truncates a long key, and this one's truncated form has the same leaf."""
    world = build_world()
    keys = (b"k" * KEY_BYTES_MAX + b"%d" % number for number in count())
    leaf = leaf_of(world.key(next(keys))[:KEY_BYTES_MAX])
    world.put(ahead, next(key for key in keys if leaf_of(world.key(key)) == leaf))
    assert min(counter.keys for counter in repair(world, is_recent=False)) >= len(KEYS)


def test_only_a_co_owner_gets_a_sketch() -> None:
    world = build_world(KEYS[:5])
    request = ReadSketch(READ_SKETCH, 1, *world.tree_of(KEYS[0]))
    assert any(world.ask("n1", request, "n2")[0].message.sums)
    assert world.ask("n1", request, "n9")[0].message[2:] == (b"", ())


@pytest.mark.parametrize("ahead", ["n1", "n2"])
def test_with_a_wrong_sketch_the_scan_ends_at_the_last_miss(ahead: str) -> None:
    world = build_world()
    world["n2"].trees.tree(world.tree_of(KEYS[0])).sketch = KeySketch()
    world.put(ahead, KEYS[5], 2)
    world.put(ahead, KEYS[2 * ROWS_MAX + 5], 2)
    scanned = [counter.keys for counter in repair(world, is_recent=False)]
    assert scanned == [2 * 3 * ROWS_MAX] * 2, "three of nine pages, in each node's pass"
    assert world.sent["ReadSketch"]


@pytest.mark.parametrize(
    ("size", "cause", "is_batch", "is_soon"),
    [
        (1000, MEMORY_FULL, False, True),
        (1000, MEMORY_FULL, True, True),
        (1000, DISK_FULL, False, False),
        (100, MEMORY_FULL, False, False),
    ],
)
def test_a_refused_write_is_repaired_soon(
    size: int, cause: str, is_batch: bool, is_soon: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = build_world(KEYS[:size])
    world.pass_until_in_sync()
    node, key, wait_ms = world["n1"], world.key(KEYS[5]), FOLLOW_UP_MS + 500
    assert wait_ms < TIMING.exchange_interval_ms - 500
    world.put("n2", KEYS[5], 2)
    with monkeypatch.context() as patch:
        patch.setattr(node.engine, "refusal", lambda: cause)
        if is_batch:
            node.replica.store_many([(key, record(2), b"")])
        else:
            node.replica.put(world["n2"].name, ReplicaPut(REPLICA_PUT, 1, key, record(2), b""))
        world.pass_ms(50)
    assert node.engine.get(key) == record(1)
    world.pass_ms(wait_ms)
    assert (node.engine.get(key) == record(2)) == is_soon
