"""The trees follow any sequence of table changes, at a cost that other tables do not raise."""

from hashlib import sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.config import TableConfig
from dynamo.model.keys import item_key
from dynamo.repair.anti_entropy.trees import MerkleTrees
from dynamo.ring.ring import Member, Ring
from dynamo.storage.memory.engine import MemoryEngine

PARTITIONS = 4


class Trees(MerkleTrees):
    def hash_item(self, key, record):
        return 0 if record is None else int.from_bytes(sha256(key + record).digest()[:7])


def describe(ids, nodes):
    return tuple(TableConfig(f"t{id}", id, n=1 + id % nodes, r=1, w=1) for id in ids)


def build(ids, nodes):
    names = ("n1", "n2")[:nodes]
    owners = (names, names[::-1]) * (PARTITIONS // 2)
    ring = Ring(1, PARTITIONS, tuple(Member(name, "", name, 1.0) for name in names), owners, nodes)
    store = MemoryEngine()
    return store, Trees(store, ring, "n1", describe(ids, nodes))


def finish(trees):
    while trees.unbuilt_count():
        trees.grow()


STEP = st.tuples(
    st.sampled_from(["create", "drop", "put", "put", "grow", "clear"]), st.integers(0, 11)
)


@pytest.mark.parametrize("nodes", [1, 2])
@given(st.lists(STEP, min_size=10, max_size=40))
def test_the_trees_match_the_store(nodes, steps):
    ids = [1, 2]
    store, trees = build(ids, nodes)
    for number, (action, choice) in enumerate(steps, 3):
        if action == "grow":
            finish(trees)
        elif action == "clear":
            store.forest.clear(choice % PARTITIONS)
        elif action == "create" or not ids:
            ids.append(number)
            trees.set_tables(describe(ids, nodes))
        elif action == "drop":
            del ids[choice % len(ids)]
            trees.set_tables(describe(ids, nodes))
        else:
            key = item_key(choice % PARTITIONS, ids[number % len(ids)], b"key", b"")
            trees.announce(key, b"%d" % number)
            store.put(key, b"%d" % number, None)
        trees.validate()
    finish(trees)
    trees.validate()
    assert store.forest.layout(0).tables == trees.copies


@pytest.mark.parametrize("nodes", [1, 2])
def test_partitions_with_the_same_tables_share_one_layout(nodes):
    store, trees = build(range(1, 100), nodes)
    finish(trees)
    trees.set_tables(describe(range(2, 101), nodes))
    finish(trees)
    layouts = [store.forest.layout(partition) for partition in range(PARTITIONS)]
    assert layouts[0].tables == trees.copies
    assert len(set(map(id, layouts))) == nodes
