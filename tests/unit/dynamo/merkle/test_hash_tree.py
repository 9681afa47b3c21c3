"""Merkle tree node numbering, updates and size."""

import pytest

from dynamo.merkle.tree import (
    FANOUT,
    FIRST_LEAF,
    LEAVES,
    NODES,
    ROOT,
    TREE_BYTES,
    HashTree,
    first_child,
    is_leaf,
    leaf_of,
)
from dynamo.repair.passes.pages import find_lacking_children, pack_children


def test_every_node_but_the_root_has_a_parent() -> None:
    children = [first_child(node) + i for node in range(FIRST_LEAF) for i in range(FANOUT)]
    assert sorted(children) == list(range(1, NODES))
    assert [node for node in range(NODES) if is_leaf(node)] == list(range(FIRST_LEAF, NODES))


def test_a_leaf_has_no_children() -> None:
    with pytest.raises(AssertionError):
        first_child(FIRST_LEAF)


@pytest.mark.parametrize("leaf", [0, 1, FANOUT - 1, FANOUT, LEAVES - 1])
def test_change_affects_only_the_path_to_the_root(leaf: int) -> None:
    tree = HashTree()
    tree.change(leaf, 7)
    changed = [node for node in range(NODES) if tree.hash(node)]
    assert changed == [ROOT, 1 + leaf // FANOUT, FIRST_LEAF + leaf]
    assert {tree.hash(node) for node in changed} == {7}
    tree.change(leaf, 7)
    assert tree == HashTree()


def list_lacking(tree: HashTree, peer: HashTree, node: int) -> list[int]:
    return find_lacking_children(tree, node, pack_children(peer, node))


def test_children_that_differ_are_found() -> None:
    one, other = HashTree(), HashTree()
    one.change(33, 5)
    other.change(1000, 6)
    other.change(33, 7)
    assert list_lacking(one, other, ROOT) == [1 + 33 // 32, 1 + 1000 // 32]
    assert list_lacking(one, other, 2) == [FIRST_LEAF + 33]
    assert list_lacking(one, other, 1) == []


def test_the_largest_hash_fits() -> None:
    one, other = HashTree(), HashTree()
    one.change(0, (1 << 64) - 1)
    assert list_lacking(other, one, ROOT) == [1]


def test_memory_of_256_trees() -> None:
    assert TREE_BYTES * 256 < 2.2 * (1 << 20)


def test_keys_spread_evenly_over_leaves() -> None:
    """Keys of one partition share a prefix and are often sequential."""
    taken = [0] * LEAVES
    for number in range(64 * LEAVES):
        taken[leaf_of(b"\x00\x07\x00\x00\x00\x01key-%d\x00\x01" % number)] += 1
    assert min(taken) > 16
    assert max(taken) < 160
