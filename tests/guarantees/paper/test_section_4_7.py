"""The Dynamo paper, section 4.7: anti-entropy with Merkle trees."""

from clusters.anti_entropy_replicas import AntiEntropyReplicas

from dynamo.merkle.tree import LEAVES, ROOT, leaf_of
from dynamo.messages.passes import SUMMARIES, ComparePass, PassDiffers, PulledItems, PullItems
from dynamo.repair.passes.pages import unpack_leaves

KEYS = [b"key-%d" % number for number in range(400)]


def start_replicas(nodes: int = 2, n: int = 0) -> AntiEntropyReplicas:
    world = AntiEntropyReplicas(nodes, n=n)
    world.put_everywhere(KEYS)
    world.grow()
    return world


def test_4_7_replicas_converge_without_reads_or_hints() -> None:
    world = start_replicas(3)
    for number, key in enumerate(KEYS[:60]):
        world.put(f"n{1 + number % 3}", key, 2)
    world.link()
    world.pass_until_in_sync()
    assert world.held("n1") == world.held("n2") == world.held("n3")


def test_4_7_equal_roots_end_the_comparison() -> None:
    world = start_replicas()
    world.link()
    world.pass_until_in_sync()
    requests = [m for _, _, m in world.seen_messages if isinstance(m, ComparePass) and m.nodes]
    assert {node for message in requests for _, _, node, _ in message.nodes} == {ROOT}
    assert all(not m.nodes for _, _, m in world.seen_messages if isinstance(m, PassDiffers))


def test_4_7_only_differing_branches_are_compared() -> None:
    world = start_replicas()
    world.put("n1", KEYS[3], 2)
    world.link()
    world.pass_until_in_sync()
    differing = [
        node for _, _, m in world.seen_messages if isinstance(m, PassDiffers) for node in m.nodes
    ]
    assert 0 < len(differing) < 12, "one path from the root, in each direction"
    listed = [
        key for _, _, m in world.seen_messages if isinstance(m, PulledItems) for key, _ in m.items
    ]
    assert world.key(KEYS[3]) in listed
    assert len(listed) < len(KEYS) / 10


def test_4_7_comparison_descends_to_the_differing_leaves() -> None:
    world = start_replicas()
    out_of_sync = KEYS[5:25]
    for key in out_of_sync:
        world.put("n2", key, 2)
    world.link()
    world.pass_until_in_sync()
    lists = [m for _, _, m in world.seen_messages if isinstance(m, PullItems)]
    found = {(m.partition, leaf) for m in lists for leaf in unpack_leaves(m.leaves)}
    assert found == {(world.tree_of(key)[0], leaf_of(world.key(key))) for key in out_of_sync}
    assert len(found) < LEAVES


def test_4_7_node_has_one_tree_per_owned_partition() -> None:
    world = start_replicas(5, n=3)
    for name, owner in world.owners.items():
        hosted = {(partition, 3) for partition in world.ring.primaries_of(name, 3)}
        assert set(owner.trees.names()) == hosted


def test_4_7_nodes_compare_only_shared_partitions() -> None:
    world = start_replicas(5, n=3)
    for key in KEYS[:60]:
        world.put(world.ring.preference_list(*world.tree_of(key))[0], key, 2)
    world.link()
    world.pass_until_in_sync()
    for source, to, message in world.seen_messages:
        if isinstance(message, ComparePass) and message.wanted != SUMMARIES:
            for partition, n, _, _ in message.nodes:
                assert {source, to} <= set(world.ring.preference_list(partition, n))


def test_4_7_write_rehashes_only_its_path_to_the_root() -> None:
    """Partitions are fixed, so the paper's cost of rehashing ranges on a join does not arise."""
    world = start_replicas()
    tree = world["n1"].trees.tree(world.tree_of(KEYS[0]))
    assert tree is not None
    before = [tree.hash(node) for node in range(1057)]
    world.put("n1", KEYS[0], 2)
    assert sum(tree.hash(node) != hash for node, hash in enumerate(before)) == 3
