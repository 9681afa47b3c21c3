"""Merkle trees against the set of their items. Hash collisions are too rare to matter here."""

import random

from hypothesis import given
from hypothesis import strategies as st

from dynamo.merkle.tree import FANOUT, FIRST_LEAF, ROOT, HashTree, first_child, is_leaf, leaf_of
from dynamo.model.types import ItemKey
from dynamo.records.codec import MARK_AT
from dynamo.records.fingerprint import fingerprint

Items = dict[bytes, int]

keys = st.binary(min_size=1, max_size=6)
versions = st.integers(1, 3)
sets = st.dictionaries(keys, versions, max_size=30)


def item_hash(key: bytes, version: int) -> int:
    """Return a distinct hash for each key and version."""
    return 0 if not version else fingerprint(ItemKey(key), bytes(MARK_AT) + b"%8d" % version)


def tree_of(items: Items) -> HashTree:
    tree = HashTree()
    for key, version in items.items():
        tree.change(leaf_of(key), item_hash(key, version))
    return tree


def differing_leaves(one: HashTree, other: HashTree) -> set[int]:
    """Descend from the root into the differing nodes, as anti-entropy does."""
    nodes = [] if one.hash(ROOT) == other.hash(ROOT) else [ROOT]
    while nodes and not is_leaf(nodes[0]):
        children = [first_child(node) + at for node in nodes for at in range(FANOUT)]
        nodes = [child for child in children if one.hash(child) != other.hash(child)]
    return {node - FIRST_LEAF for node in nodes}


@given(sets, sets)
def test_roots_are_equal_exactly_for_equal_sets(one: Items, other: Items) -> None:
    assert (tree_of(one).hash(ROOT) == tree_of(other).hash(ROOT)) == (one == other)


@given(sets, sets)
def test_the_leaves_that_differ_are_those_of_items_that_differ(one: Items, other: Items) -> None:
    differing = {key for key in one.keys() | other.keys() if one.get(key) != other.get(key)}
    found = differing_leaves(tree_of(one), tree_of(other))
    assert found == {leaf_of(key) for key in differing}


@given(st.lists(st.tuples(keys, st.integers(0, 3)), max_size=60), st.randoms(use_true_random=False))
def test_tree_is_independent_of_update_order(
    changes: list[tuple[bytes, int]], order: random.Random
) -> None:
    """Version 0 removes. Changes of one key keep their order, keys are shuffled."""
    items: Items = {}
    tree = HashTree()
    for key, version in changes:
        tree.change(leaf_of(key), item_hash(key, items.get(key, 0)) ^ item_hash(key, version))
        items[key] = version
    left = [(key, version) for key, version in items.items() if version]
    order.shuffle(left)
    assert tree == tree_of(dict(left))
