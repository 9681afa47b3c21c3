"""A node's workers divide its replicas, and never change which nodes own a partition."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.plan import (
    Hosts,
    Join,
    Leave,
    Replace,
    Weight,
    Workers,
    describe_difference,
    plan_change,
)
from dynamo.model.workers import node_of
from dynamo.ring.hosts import Location
from dynamo.ring.joint import Rings
from dynamo.ring.placement import plan, slots_of
from dynamo.ring.regions import name_ring
from dynamo.ring.ring import Member, Ring
from dynamo.ring.workers import count_workers, merge_ring, merge_workers, split_node


def build_ring(counts, partitions=32, n=3):
    nodes = [Member(f"n{at}", f"n{at}", "", 1.0) for at in range(1, len(counts) + 1)]
    members = [each for pair in zip(nodes, counts, strict=True) for each in split_node(*pair)]
    return plan(members, partitions, n).ring


def assert_even(ring):
    slots = slots_of(ring, ring.n_max)
    for node in count_workers(ring.members):
        own = [count for worker, count in slots.items() if node_of(worker) == node]
        assert max(own) - min(own) <= 1


NODES = st.lists(
    st.tuples(st.integers(1, 6), st.integers(0, 3), st.sampled_from([0.0, 0.1, 1.0, 3.0])),
    min_size=1,
    max_size=5,
).filter(lambda nodes: any(weight for _, _, weight in nodes))


@pytest.mark.compiled
@pytest.mark.slow
@settings(max_examples=40)
@given(NODES, st.integers(1, 4), st.integers(1, 7))
def test_workers_never_change_which_nodes_own_a_partition(shapes, n, count):
    nodes = [
        Member(f"n{at}", f"h{host}", f"z{host % 2}", w) for at, (_, host, w) in enumerate(shapes)
    ]
    members = [
        w for node, shape in zip(nodes, shapes, strict=True) for w in split_node(node, shape[0])
    ]
    ring = plan(members, 16, n).ring
    assert merge_ring(ring) == plan(nodes, 16, n).ring
    assert Ring.from_value(ring.as_value()) == ring
    assert plan(members, 16, n, ring).ring.owners == ring.owners
    for partition in range(16):  # also for an N that is raised later
        owners = ring.preference_list(partition, 32)
        assert len({*map(node_of, owners)}) == len(owners) == ring.holders
    if count != shapes[0][0]:
        change = plan_change(Workers("n0", count), ring)
        assert merge_ring(change.target).owners == merge_ring(ring).owners
        assert_even(change.target)
        before, after = slots_of(ring, n), slots_of(change.target, n)
        assert change.copies == sum(max(after[each] - before.get(each, 0), 0) for each in after)


@pytest.mark.compiled
@pytest.mark.slow
def test_three_nodes_of_32_workers_fit_the_default_partitions():
    ring = build_ring([1, 1, 1], 256)
    for node in ("n1", "n2", "n3"):
        change = plan_change(Workers(node, 32), ring)
        ring = change.target
        assert not change.unsatisfied
    assert set(slots_of(ring, 3).values()) == {8}
    assert set(slots_of(ring, 1).values()) == {2, 3}
    assert len({frozenset(owners[:3]) for owners in ring.owners}) == 32


@pytest.mark.parametrize("has_regions", [False, True])
def test_member_commands_apply_to_all_workers_of_a_node(has_regions):
    ring = build_ring([3, 2, 1, 4])
    ring = name_ring(ring, "eu") if has_regions else ring
    new = Member("n5", "n5", "", 1.0)

    def apply(change):
        return plan_change(change, ring).target

    assert count_workers(apply(Leave("n4")).members) == {"n1": 3, "n2": 2, "n3": 1}
    assert count_workers(apply(Join(new, workers=5)).members)["n5"] == 5
    assert count_workers(apply(Replace("n4", new)).members)["n5"] == 4
    assert count_workers(apply(Replace("n4", new, workers=1)).members)["n5"] == 1
    assert merge_workers(apply(Weight("n1", 0.7)).members)[0].weight == 0.7
    moved = apply(Hosts((Location("n1", "rack"),)))
    assert Counter(member.host for member in moved.members)["rack"] == 3
    assert describe_difference(ring, apply(Leave("n4"))) == "leave n4"
    assert describe_difference(ring, apply(Workers("n1", 8))) == "workers of n1 = 8"
    assert len(plan_change(Leave("n4"), ring).show()) == 1 + 4
    assert_even(apply(Leave("n4")))


@pytest.mark.parametrize(
    "change", [Leave("n1+1"), Leave("n1"), Workers("n1", 0), Workers("n1", 257), Workers("n1", 4)]
)
def test_a_change_of_one_worker_or_that_leaves_too_few_nodes_is_refused(change):
    with pytest.raises(InvalidRequest):
        plan_change(change, build_ring([4, 4, 4]))


def test_a_ring_with_two_replicas_on_one_node_is_invalid():
    ring = build_ring([2, 1], 1, 2)
    with pytest.raises(InvalidRequest, match="two replicas on one node"):
        Ring(1, 1, ring.members, (("n1", "n1+1", "n2"),), 2).validate()
    with pytest.raises(InvalidRequest, match="one is missing"):
        plan([Member("n1+1", "h", "", 1.0)], 1, 1)


@pytest.mark.parametrize("change", [None, Workers("n1", 5), Leave("n5")])
def test_owners_and_fallbacks_of_a_write_are_on_distinct_nodes(change):
    ring = build_ring([3, 3, 3, 3, 3], 16)
    rings = Rings(ring, change and plan_change(change, ring).target.at(ring.epoch))
    for partition in range(16):
        owners = rings.owners(partition, 3)
        for me in rings.members:
            fallbacks = rings.fallbacks_for(me, partition, 3)
            nodes = [*{*map(node_of, owners)}, *map(node_of, fallbacks)]
            assert sorted(nodes) == ["n1", "n2", "n3", "n4", "n5"]
            if me in rings.fallbacks(partition, 3) and node_of(me) not in map(node_of, owners):
                assert me in fallbacks
