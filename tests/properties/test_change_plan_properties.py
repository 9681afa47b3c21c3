"""Planned rings are balanced, spread over zones, and move the minimum number of replicas."""

from collections import Counter

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dynamo.membership.reconfiguration.plan import (
    ChangePlan,
    Join,
    Leave,
    MemberChange,
    Replace,
    Weight,
    plan_change,
)
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.placement import plan, shares_of, slots_of
from dynamo.ring.ring import Member, Ring

SETTINGS = settings(
    max_examples=30, deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
pytestmark = pytest.mark.slow


def even(size: int, zones: int) -> list[Member]:
    names = [NodeId(f"n{number}") for number in range(size)]
    return [Member(name, name, f"z{i % zones}", 1.0) for i, name in enumerate(names)]


@st.composite
def rings(draw: st.DrawFn) -> Ring:
    """A ring on which every change below is possible."""
    size, zones = draw(st.integers(4, 9)), draw(st.sampled_from([1, 2, 3]))
    return plan(even(size, zones), draw(st.sampled_from([32, 64])), 3).ring


@st.composite
def changes(draw: st.DrawFn, ring: Ring) -> MemberChange:
    new = Member(NodeId("new"), "new", draw(st.sampled_from(["z0", "z1"])), 1.0)
    old = draw(st.sampled_from([member.node for member in ring.members]))
    weight = draw(st.sampled_from([0.0, 0.5, 2.0]))
    return draw(st.sampled_from([Join(new), Leave(old), Replace(old, new), Weight(old, weight)]))


def sets(ring: Ring) -> list[frozenset[NodeId]]:
    lists = (ring.preference_list(PartitionId(p), ring.n_max) for p in range(ring.partitions))
    return [frozenset(nodes) for nodes in lists]


@SETTINGS
@given(st.data())
def test_plan_is_balanced_and_lists_every_move(data: st.DataObject) -> None:
    ring = data.draw(rings())
    planned = plan_change(data.draw(changes(ring)), ring)
    held, shares = slots_of(planned.target, 3), shares_of(planned.target, 3)
    assert all(abs(held[node] - shares[node]) <= 1 + 1e-6 for node in shares)
    planned.target.validate()
    _lists_every_difference(planned)


def _lists_every_difference(planned: ChangePlan) -> None:
    """Naive: apply the moves to the old owner sets and compare."""
    found = sets(planned.before)
    for move in planned.moves:
        found[move.partition] = found[move.partition] - set(move.losing) | set(move.gaining)
    assert found == sets(planned.target)
    assert len({move.partition for move in planned.moves}) == len(planned.moves)


@SETTINGS
@given(st.data())
def test_moves_are_minimal(data: st.DataObject) -> None:
    """With equal nodes in one zone, the minimum is the sum of the members' net gains."""
    ring = plan(even(data.draw(st.integers(4, 9)), 1), 64, 3).ring
    change = data.draw(changes(ring))
    planned = plan_change(change, ring)
    held, becomes = slots_of(ring, 3), slots_of(planned.target, 3)
    needed = sum(max(0, becomes.get(node, 0) - held.get(node, 0)) for node in becomes)
    assert planned.copies == needed
    if isinstance(change, Join):
        assert {node for move in planned.moves for node in move.gaining} == {"new"}
    if isinstance(change, Leave):
        assert {node for move in planned.moves for node in move.losing} == {change.node}


@SETTINGS
@given(st.data())
def test_join_then_leave_restores_balance(
    data: st.DataObject,
) -> None:
    ring = data.draw(rings())
    new = Member(NodeId("new"), "new", "z0", 1.0)
    joined = plan_change(Join(new), ring).target
    left = plan_change(Leave(new.node), joined)
    again, shares = slots_of(left.target, 3), shares_of(ring, 3)
    assert all(abs(again[node] - shares[node]) <= 1 + 1e-6 for node in shares)
    losers = Counter(node for move in left.moves for node in move.losing)
    assert losers[new.node] == slots_of(joined, 3)[new.node]


@SETTINGS
@given(st.data())
def test_zones_and_hosts_stay_distinct(data: st.DataObject) -> None:
    ring = plan(even(data.draw(st.integers(6, 9)), 3), 32, 3).ring
    target = plan_change(data.draw(changes(ring)), ring).target
    zone_of = {member.node: member.zone for member in target.members}
    zones = len({member.zone for member in target.members if member.weight > 0})
    for nodes in sets(target):
        assert len({zone_of[node] for node in nodes}) == min(zones, 3)
