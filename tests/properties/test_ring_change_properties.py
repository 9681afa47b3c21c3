"""The conditions for finalizing a ring change are sufficient in a model of replicas as sets."""

from itertools import combinations

from hypothesis import given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.membership.reconfiguration.change import ProgressReport, Quorum, RingChange
from dynamo.membership.topology import Topology, begin_change, initial_topology
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member

SETTINGS = settings(max_examples=scale_examples(200), deadline=None, derandomize=True)
NAMES = tuple(NodeId(f"n{number}") for number in range(1, 8))


def member(name: NodeId) -> Member:
    return Member(name, name, "", 1.0)


def joint_of(before: tuple[NodeId, ...], after: tuple[NodeId, ...], n: int) -> Topology:
    first = initial_topology(plan([member(name) for name in before], 8, n).ring)
    target = plan([member(name) for name in after], 8, n, first.ring).ring
    return begin_change(first, target, "change")


@st.composite
def changes(draw: st.DrawFn) -> tuple[Topology, Quorum]:
    """Any change of members, even of all of them at once, for tables with R + W > N."""
    n = draw(st.integers(1, 4))
    some = st.lists(st.sampled_from(NAMES), min_size=n, max_size=6, unique=True).map(tuple)
    w = draw(st.integers(1, n))
    r = draw(st.integers(n - w + 1, n))
    return joint_of(draw(some), draw(some), n), Quorum(n, r, w)


@SETTINGS
@given(changes(), st.data())
def test_barrier_leaves_no_old_quorum(
    scenario: tuple[Topology, Quorum], data: st.DataObject
) -> None:
    """After `holding`, fewer than min(R, W) old owners still serve the previous epoch."""
    topology, quorum = scenario
    change = RingChange(topology, [quorum])
    holding = data.draw(st.sets(st.sampled_from(NAMES)))
    for node in sorted(holding):
        change.record_progress(node, ProgressReport(topology.epoch, "life", {}))
    for partition in change.moving():
        old, _ = topology.owners(partition, quorum.n)
        left = [node for node in old if node not in holding]
        possible = len(left) >= min(quorum.r, quorum.w)
        assert (change.partition_status(partition).phase == "holding") == possible


@SETTINGS
@given(changes(), st.data())
def test_every_acknowledged_write_has_w_new_owners_when_the_change_ends(
    scenario: tuple[Topology, Quorum], data: st.DataObject
) -> None:
    """A write on any W old owners, and every new owner having copied any N - W + 1 of them."""
    topology, (n, r, w, *_) = scenario
    for partition in RingChange(topology, [Quorum(n, r, w)]).moving():
        old, new = topology.owners(partition, n)
        written = data.draw(st.sampled_from(list(combinations(old, w))))
        knows = set(written) & set(new)
        for node in sorted(set(new) - set(old)):
            sources = data.draw(st.sampled_from(list(combinations(old, len(old) - w + 1))))
            assert set(sources) & set(written)
            knows.add(node)
        assert len(knows) >= w
        assert all(knows & set(read) for read in combinations(new, r))


@SETTINGS
@given(changes())
def test_change_is_ready_when_all_report_completion(
    scenario: tuple[Topology, Quorum],
) -> None:
    topology, quorum = scenario
    change = RingChange(topology, [quorum])
    for node in topology.members:
        change.record_progress(node, ProgressReport(topology.epoch, "life", {}))
    assert change.is_ready()
    assert change.finished().ring.epoch == topology.epoch + 1


@SETTINGS
@given(changes(), st.data())
def test_one_missing_partition_blocks_the_change(
    scenario: tuple[Topology, Quorum], data: st.DataObject
) -> None:
    topology, quorum = scenario
    change = RingChange(topology, [quorum])
    for node in topology.members:
        change.record_progress(node, ProgressReport(topology.epoch, "life", {}))
    gaining: list[tuple[PartitionId, NodeId]] = []
    for partition in change.moving():
        old, new = topology.owners(partition, quorum.n)
        gaining += [(partition, node) for node in new if node not in old]
    if gaining:
        partition, node = data.draw(st.sampled_from(gaining))
        change.record_progress(node, ProgressReport(topology.epoch, "life", {partition: "copying"}))
        assert not change.is_ready()
        assert change.partition_status(partition) == ("copying", f"{node}: copying")
