"""The work of a new kernel does not grow with tables x partitions, nor with the stored hints."""

from cProfile import Profile

import pytest
from clusters.hint_holder import record_of
from clusters.membership_cluster import N1, N2, MembershipCluster

from dynamo.config import NODES_MAX
from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.plan import Join, Leave, plan_change
from dynamo.model.keys import item_key
from dynamo.repair.handoff import hints
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.testing.cluster.in_memory import CART


def count_calls_of_a_change(partitions: int, tables: int) -> int:
    """Count the Python calls of the two epochs of a ring change, on all nodes."""
    cluster = MembershipCluster(4, partitions)
    for number in range(tables):
        options = {"conflict_rule": "strong" if number % 2 else "lww"}
        assert cluster.admin(N1, "create table", f"t{number}", options).verdict == "won"
    with Profile() as profile:
        assert cluster.admin(N1, "weight", N2, 2.0).verdict == "won"
        cluster.pass_ms(1000)
    assert not cluster.cores[N1].topology.is_joint
    return sum(entry.callcount for entry in profile.getstats() if not isinstance(entry.code, str))


@pytest.mark.slow
def test_empty_tables_cost_the_same_with_more_partitions() -> None:
    few, many = (count_calls_of_a_change(q, 40) - count_calls_of_a_change(q, 0) for q in (16, 128))
    assert many < 2 * few


def test_hints_are_not_counted_again(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = MembershipCluster()
    cluster.stop(N2)
    before = cluster.cores[N1].kernel
    before.hints.take(hints.Hint(N2, item_key(0, CART, b"k", b""), record_of("x", 1)), b"", None)
    monkeypatch.setattr(hints.HintStore, "validate", lambda _: None)
    monkeypatch.delattr(hints, "_measure_usage")
    assert cluster.admin(N1, "alter table", "cart", {"r": 3}).verdict == "won"
    assert cluster.cores[N1].kernel is not before
    assert cluster.cores[N1].kernel.hints.count() == 1


def test_a_cluster_does_not_grow_beyond_the_limit_but_a_larger_one_can_change() -> None:
    members = [Member(f"n{at}", f"n{at}", "", 1.0) for at in range(NODES_MAX + 2)]
    with pytest.raises(InvalidRequest, match="101 nodes"):
        plan_change(Join(members[-1]), plan(members[:NODES_MAX], 1, 1).ring)
    assert len(plan_change(Leave("n0"), plan(members, 1, 1).ring).target.members) == NODES_MAX + 1
