"""The Merkle trees match the store during builds, writes and corruption."""

import itertools
import random
from typing import Any

import pytest
from samples.records import item, record

from dynamo.config import TableConfig, builtin
from dynamo.errors import CorruptData
from dynamo.merkle.tree import ROOT, leaf_of
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.records.codec import MARK_AT
from dynamo.records.fingerprint import fingerprint
from dynamo.repair.anti_entropy.trees import ROWS_MAX, MerkleStore
from dynamo.repair.passes.pages import list_rows, pack_leaves
from dynamo.repair.passes.puller import ALL_LEAVES
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member, Ring
from dynamo.storage.memory.engine import MemoryEngine

Q = 16
RING: Ring = plan(tuple(Member(NodeId(n), n, "", 1.0) for n in ("n1", "n2", "n3")), Q, 3).ring
TABLES = (TableConfig("three", TableId(1), 3), TableConfig("two", TableId(2), 2, 1, 1))
KEYS = [b"key-%d" % number for number in range(600)]


class DamagedEngine(MemoryEngine):
    """Some of its records cannot be read."""

    def __init__(self) -> None:
        super().__init__()
        self.damaged: set[ItemKey] = set()

    def get(self, key: ItemKey) -> bytes | None:
        if key in self.damaged:
            raise CorruptData("damaged")
        return super().get(key)

    def put(self, key: ItemKey, record: bytes, token: Any) -> None:
        self.damaged.discard(key)
        super().put(key, record, token)

    def scan(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> list[tuple[ItemKey, bytes]]:
        rows = super().scan(after, until, limit, reverse=reverse)
        return [row for row in rows if row[0] not in self.damaged]


def trees_over(engine: MemoryEngine) -> MerkleStore:
    trees = MerkleStore(engine, RING, NodeId("n1"), TABLES)
    trees.lost = trees.swept = lambda partition: None
    return trees


def build_all(trees: MerkleStore) -> MerkleStore:
    while trees.unbuilt_count():
        trees.grow()
    trees.validate()
    return trees


def filled() -> DamagedEngine:
    engine = DamagedEngine()
    for number, key in enumerate(KEYS):
        table = 1 + number % 2
        engine.put(item(Q, key, table), record(1), None)
    return engine


def test_one_tree_per_owned_partition_and_n() -> None:
    names = set(trees_over(MemoryEngine()).names())
    first_two = RING.primaries_of(NodeId("n1"), 2)
    assert names == {(p, 3) for p in range(Q)} | {(p, 2) for p in first_two}
    assert len(names) < 2 * Q


def test_trees_are_hidden_until_built() -> None:
    trees = trees_over(filled())
    assert trees.unbuilt_count() == Q
    assert trees.tree((PartitionId(0), 3)) is None
    build_all(trees)
    roots = [tree.hash(ROOT) for name in trees.names() if (tree := trees.tree(name))]
    assert len(roots) == len(trees.names())
    assert any(roots)


def test_an_item_is_in_the_tree_of_its_tables_n() -> None:
    engine = MemoryEngine()
    key = item(Q, b"k", 2)
    engine.put(key, record(1), None)
    trees = build_all(trees_over(engine))
    partition = partition_of_key(key)
    three, two = trees.tree((partition, 3)), trees.tree((partition, 2))
    assert three is not None
    assert three.hash(ROOT) == 0
    owns = (partition, 2) in trees.names()
    assert (two is not None) == owns
    if two is not None:
        assert two.hash(ROOT) == fingerprint(key, record(1))


def test_puts_update_the_trees() -> None:
    trees = build_all(trees_over(filled()))
    for counter in (2, 3):
        for key in KEYS:
            trees.put(item(Q, key), record(counter), None)
        trees.validate()
    assert trees.get(item(Q, KEYS[0])) == record(3)


def test_writes_during_a_build_are_hashed_once() -> None:
    rng = random.Random(7)
    engine = MemoryEngine()
    for number in range(3 * ROWS_MAX):  # one partition of several slices
        engine.put(_in_partition(5, number), record(1), None)
    trees = trees_over(engine)
    counter = 1
    while trees.unbuilt_count():
        trees.grow()
        for _ in range(5):
            counter += 1
            trees.put(_in_partition(5, rng.randrange(4 * ROWS_MAX)), record(counter), None)
            trees.get(_in_partition(5, rng.randrange(4 * ROWS_MAX)))
            trees.put(_in_partition(5, rng.randrange(4 * ROWS_MAX)), record(counter), None)
            trees.delete(_in_partition(5, rng.randrange(4 * ROWS_MAX)), None)
    trees.validate()


def test_deletes_update_the_trees() -> None:
    trees = build_all(trees_over(filled()))
    for number, key in enumerate(KEYS):
        if number % 3 == 1:
            trees.put(item(Q, key), record(2), None)
        trees.delete(item(Q, key), None)
        if number % 3 == 2:
            trees.put(item(Q, key), record(3), None)
    assert trees.get(item(Q, KEYS[0])) is None
    trees.validate()


def test_read_cache_is_per_key() -> None:
    trees = build_all(trees_over(filled()))
    for one, other in itertools.pairwise(KEYS):
        trees.get(item(Q, one))
        trees.put(item(Q, other), record(2), None)
        trees.get(item(Q, other))
        trees.put(item(Q, other), record(3), None)
    trees.validate()


def test_replacing_a_corrupt_record_rebuilds_the_tree() -> None:
    """Its hash cannot be taken out of the tree any more."""
    engine = filled()
    trees = build_all(trees_over(engine))
    key = item(Q, KEYS[0])
    other = next(k for k in (item(Q, k) for k in KEYS[1:]) if k[:2] == key[:2])
    trees.put(other, record(2), None)
    engine.damaged.add(key)
    with pytest.raises(CorruptData):
        trees.get(key)
    assert trees.held(key) is None
    trees.put(key, record(2), None)
    assert trees.unbuilt_count() == 1
    assert trees.tree((partition_of_key(key), 3)) is None
    trees.put(other, record(3), None)
    build_all(trees)


def test_deleting_a_corrupt_record_rebuilds_the_tree() -> None:
    engine = filled()
    trees = build_all(trees_over(engine))
    key = item(Q, KEYS[0])
    engine.damaged.add(key)
    trees.delete(key, None)
    assert trees.unbuilt_count() == 1
    build_all(trees)


def test_validate_detects_a_wrong_stored_hash() -> None:
    engine = MemoryEngine()
    sound = record(1)
    engine.put(item(Q, KEYS[0]), sound[:MARK_AT] + bytes(8) + sound[MARK_AT + 8 :], None)
    with pytest.raises(AssertionError, match="wrong stored hash"):
        build_all(trees_over(engine))


def test_listing_filters_by_leaf_and_range() -> None:
    trees = build_all(trees_over(filled()))
    name = (PartitionId(3), 3)
    everything, end = list_rows(trees, name, ALL_LEAVES, ItemKey(b""), ItemKey(b"\xff" * 9))
    assert end == b"\x00\x04", "the partition's end"
    assert [key for key, _ in everything] == sorted(key for key, _ in everything)
    assert all(trees.covers(name, key) for key, _ in everything)
    some = {leaf_of(key) for key, _ in everything[:2]}
    found, _ = list_rows(trees, name, pack_leaves(some), ItemKey(b""), end)
    assert found == [(key, data) for key, data in everything if leaf_of(key) in some]
    after, _ = list_rows(trees, name, ALL_LEAVES, everything[0][0], everything[2][0])
    assert after == everything[1:3], "after one key, up to and with another"


def test_listing_scans_a_bounded_number_of_rows() -> None:
    engine = MemoryEngine()
    keys = sorted(_in_partition(5, number) for number in range(2 * ROWS_MAX))
    for key in keys:
        engine.put(key, record(1), None)
    trees = build_all(trees_over(engine))
    found, end = list_rows(
        trees, (PartitionId(5), 3), pack_leaves([leaf_of(keys[-1])]), ItemKey(b""), keys[-1]
    )
    assert end == keys[ROWS_MAX - 1]
    assert keys[-1] not in [key for key, _ in found]


def test_foreign_keys_are_ignored() -> None:
    trees = build_all(trees_over(MemoryEngine()))
    for key in (b"\xff\xff\x00\x00\x00\x01k\x00\x01", b"\x00\x01\x00\x00\x00\x99k\x00\x01"):
        trees.put(ItemKey(key), record(1), None)
        trees.put(ItemKey(key), record(2), None)
    trees.validate()


def test_store_calls_are_forwarded() -> None:
    config = builtin()
    engine = MemoryEngine()
    trees = MerkleStore(engine, RING, NodeId("n1"), config.tables)
    trees.put_meta("name", b"value")
    assert engine.get_meta("name") == b"value"
    assert trees.refusal() is None
    key = item(Q, b"k")
    trees.put(key, record(1), 5)
    assert trees.scan(ItemKey(b""), ItemKey(b"\xff" * 9), 9) == [(key, record(1))]
    group = engine.take_group()
    assert group is not None
    assert engine.synced(group) == [5]


def _in_partition(partition: int, number: int) -> ItemKey:
    return ItemKey(partition.to_bytes(2, "big") + b"\x00\x00\x00\x01key-%d\x00\x01" % number)
