"""Planning of membership changes."""

from dataclasses import replace

import pytest

from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.plan import (
    Join,
    Leave,
    MemberChange,
    PartitionMove,
    Replace,
    Weight,
    describe_change,
    describe_difference,
    moves_between,
    plan_change,
)
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.placement import plan, slots_of
from dynamo.ring.ring import Member, Ring


def member(name: str, zone: str = "", weight: float = 1.0) -> Member:
    return Member(NodeId(name), name, zone, weight)


def ring_of(*names: str, partitions: int = 64, n: int = 3) -> Ring:
    return plan([member(name) for name in names], partitions, n).ring


THREE, FOUR = ring_of("n1", "n2", "n3"), ring_of("n1", "n2", "n3", "n4")


def test_a_fourth_node_takes_a_quarter_of_all_copies() -> None:
    planned = plan_change(Join(member("n4")), THREE)
    assert planned.copies == 48 == 64 * 3 // 4
    assert {node for move in planned.moves for node in move.gaining} == {"n4"}
    assert set(slots_of(planned.target, 3).values()) == {48}
    assert planned.target.epoch == THREE.epoch + 1


def test_move_lists_old_and_new_owners() -> None:
    planned = plan_change(Join(member("n4")), THREE)
    for move in planned.moves:
        assert move.before == THREE.preference_list(move.partition, 3)
        assert move.after == planned.target.preference_list(move.partition, 3)
        assert len(move.gaining) == len(move.losing) <= 1


def test_leave_moves_only_that_members_replicas() -> None:
    planned = plan_change(Leave(NodeId("n2")), FOUR)
    assert planned.copies == slots_of(FOUR, 3)[NodeId("n2")]
    assert {node for move in planned.moves for node in move.losing} == {"n2"}


def test_replacement_takes_the_dead_members_replicas() -> None:
    planned = plan_change(Replace(NodeId("n2"), member("n9")), FOUR)
    assert planned.copies == slots_of(FOUR, 3)[NodeId("n2")]
    assert {node for move in planned.moves for node in move.gaining} == {"n9"}
    assert {node for move in planned.moves for node in move.losing} == {"n2"}


def test_weight_zero_drains() -> None:
    planned = plan_change(Weight(NodeId("n4"), 0.0), FOUR)
    assert slots_of(planned.target, 3)[NodeId("n4")] == 0
    assert planned.target.holders == 3


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (Join(member("n1")), "a member already"),
        (Leave(NodeId("n7")), "unknown member n7; the members are n1, n2, n3"),
        (Leave(NodeId("n1")), "leaves 2 members that hold data, fewer than the 3"),
        (Weight(NodeId("n1"), 0.0), "fewer than the 3"),
        (Weight(NodeId("n1"), 1.0), "the weight 1 already"),
        (Replace(NodeId("n1"), member("n2")), "a member already"),
        (Replace(NodeId("n7"), member("n8")), "unknown member n7"),
        (Join(member("n4", weight=-1.0)), "the weight -1"),
        (Join(member("")), "no name"),
    ],
    ids=lambda value: value if isinstance(value, str) else describe_change(value),
)
def test_invalid_change_is_refused(change: MemberChange, reason: str) -> None:
    with pytest.raises(InvalidRequest, match=reason):
        plan_change(change, THREE)


def test_unmet_constraints_are_reported() -> None:
    zoned = plan([member("n1", "a"), member("n2", "b"), member("n3", "c")], 64, 3).ring
    planned = plan_change(Replace(NodeId("n3"), member("n4", "a")), zoned)
    assert "n = 3, but there are only 2 zones" in planned.unsatisfied


def test_plan_format() -> None:
    assert plan_change(Join(member("n4")), THREE).show() == [
        "join n4 (host n4, weight 1): 48 of 192 copies move, in 48 of 64 partitions",
        "  n1              64 -> 48    takes 0, gives 16",
        "  n2              64 -> 48    takes 0, gives 16",
        "  n3              64 -> 48    takes 0, gives 16",
        "  n4               0 -> 48    takes 48, gives 0",
    ]


def test_reordering_is_a_move_without_copies() -> None:
    """A table of a smaller N has another owner then, though the three owners are the same."""
    first, second, *rest = THREE.owners[0]
    swapped = replace(THREE, owners=((second, first, *rest), *THREE.owners[1:]))
    (move,) = moves_between(THREE, swapped)
    assert move == PartitionMove(PartitionId(0), (first, second, *rest), (second, first, *rest))
    assert move.gaining == move.losing == ()


def test_equal_rings_need_no_move() -> None:
    assert moves_between(THREE, THREE) == ()


def test_replacing_a_joining_node_equals_a_direct_join() -> None:
    target = plan_change(Join(member("n4")), THREE).target
    again = plan_change(Replace(NodeId("n4"), member("n5")), THREE, target)
    assert again.target == plan_change(Join(member("n5")), THREE).target
    assert again.before == THREE
    assert {node for move in again.moves for node in move.gaining} == {"n5"}


def test_old_member_can_be_replaced_during_a_change() -> None:
    target = plan_change(Join(member("n4")), THREE).target
    again = plan_change(Replace(NodeId("n2"), member("n5")), THREE, target)
    assert {each.node for each in again.target.members} == {"n1", "n3", "n4", "n5"}
    assert {node for move in again.moves for node in move.losing} >= {"n2"}


@pytest.mark.parametrize(
    ("dead", "replacement", "reason"),
    [
        ("n2", "n9", "unknown member n2; the members are n1, n3, n4"),
        ("n3", "n2", "n2 is a member already"),
        ("n3", "n4", "n4 is a member already"),
    ],
)
def test_invalid_replacement_during_a_change_is_refused(
    dead: str, replacement: str, reason: str
) -> None:
    target = plan_change(Leave(NodeId("n2")), FOUR).target
    with pytest.raises(InvalidRequest, match=reason):
        plan_change(Replace(NodeId(dead), member(replacement)), FOUR, target)


@pytest.mark.parametrize(
    "change",
    [
        Join(member("n9", "b")),
        Leave(NodeId("n2")),
        Replace(NodeId("n2"), member("n9", weight=2)),
        Weight(NodeId("n3"), 0.5),
    ],
    ids=describe_change,
)
def test_ring_difference_describes_the_change(change: MemberChange) -> None:
    assert describe_difference(FOUR, plan_change(change, FOUR).target) == describe_change(change)


def test_ring_difference_lists_several_changes() -> None:
    after = ring_of("n1", "n5", "n6")
    assert describe_difference(ring_of("n1", "n2", "n3"), after) == (
        "replace n2 by n5 (host n5, weight 1), replace n3 by n6 (host n6, weight 1)"
    )
