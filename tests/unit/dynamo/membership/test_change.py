"""The conditions for finalizing a ring change, and the reasons reported while it waits."""

from dataclasses import replace

import pytest

from dynamo.membership.reconfiguration.change import ProgressReport, Quorum, RingChange
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.membership.reconfiguration.plan import Join, Leave, Weight, plan_change
from dynamo.membership.topology import FORCED_STEP, Topology, begin_change, initial_topology
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member

OLD = tuple(NodeId(f"n{number}") for number in (1, 2, 3))
NEW = NodeId("n4")
PROPOSER = Voter(OLD[0], "life")
DEFAULT_QUORUMS = (Quorum(3, 2, 2),)


def member(name: NodeId) -> Member:
    return Member(name, name, "", 1.0)


def joining() -> Topology:
    first = initial_topology(plan([member(name) for name in OLD], 16, 3).ring)
    return begin_change(first, plan_change(Join(member(NEW)), first.ring).target, "join n4")


TOPOLOGY = joining()


def report(
    epoch: int = 2, lacking: tuple[PartitionId, ...] = (), why: str = "copying"
) -> ProgressReport:
    return ProgressReport(epoch, "life", dict.fromkeys(lacking, why))


def start_change(quorums: tuple[Quorum, ...] = DEFAULT_QUORUMS) -> RingChange:
    return RingChange(TOPOLOGY, quorums)


def test_only_partitions_whose_owners_change_are_moving() -> None:
    moving = start_change().moving()
    assert len(moving) == 12 == 16 * 3 // 4
    assert all(NEW in TOPOLOGY.owners(partition, 3)[1] for partition in moving)


def test_smaller_n_can_move_more_partitions() -> None:
    """Reordering the owners changes the single owner of an N = 1 table."""
    first, second, *rest = TOPOLOGY.ring.owners[0]
    swapped = replace(TOPOLOGY.ring, owners=((second, first, *rest), *TOPOLOGY.ring.owners[1:]))
    reordered = TOPOLOGY._replace(target=swapped)
    assert RingChange(reordered, DEFAULT_QUORUMS).moving() == ()
    assert RingChange(reordered, (*DEFAULT_QUORUMS, Quorum(1, 1, 1))).moving() == (0,)


def test_two_of_three_old_owners_must_hold_the_joint_epoch() -> None:
    change = start_change()
    first = change.moving()[0]
    assert change.partition_status(first) == ("holding", "2 more of n1, n2, n3 must hold epoch 2")
    change.record_progress(OLD[0], report())
    assert change.partition_status(first).reason == "1 more of n2, n3 must hold epoch 2"
    change.record_progress(OLD[1], report(epoch=1))
    assert change.partition_status(first).phase == "holding"
    change.record_progress(OLD[1], report())
    assert change.partition_status(first) == (
        "copying",
        "n4 has not reported that it holds epoch 2",
    )


def test_barrier_size_follows_the_smaller_quorum() -> None:
    change = start_change((Quorum(3, 1, 3),))
    for node in OLD[:2]:
        change.record_progress(node, report())
    assert change.partition_status(change.moving()[0]).reason == "1 more of n3 must hold epoch 2"


def test_non_overlapping_r_does_not_raise_the_barrier() -> None:
    """N/R/W 3/1/2: a dead old owner need not be waited for, so it can be replaced."""
    change = start_change((Quorum(3, 1, 2),))
    for node in OLD[:2]:
        change.record_progress(node, report())
    assert change.partition_status(change.moving()[0]).phase == "copying"


def test_copy_blocker_is_reported() -> None:
    change = start_change()
    for node in OLD:
        change.record_progress(node, report())
    waiting = change.moving()[:2]
    change.record_progress(
        NEW, report(lacking=waiting, why="1 of 2 sources copied; n2 is not linked")
    )
    assert change.partition_status(waiting[0]) == (
        "copying",
        "n4: 1 of 2 sources copied; n2 is not linked",
    )
    assert change.partition_status(change.moving()[2]).phase == "ready"
    assert not change.is_ready()
    change.record_progress(NEW, report())
    assert change.is_ready()
    assert change.finished().ring == TOPOLOGY.target.at(3)  # type: ignore[union-attr]


@pytest.mark.parametrize(("linked", "is_ready"), [("life", True), ("", True), ("another", False)])
def test_a_copy_does_not_count_once_its_disk_is_known_to_be_lost(linked, is_ready) -> None:
    change = start_change()
    for node in (*OLD, NEW):
        change.record_progress(node, report())
    change.drop_outdated_reports({NEW: linked})
    assert change.is_ready() == is_ready


def test_report_from_another_epoch_is_ignored() -> None:
    change = start_change()
    for node in OLD:
        change.record_progress(node, report())
    change.record_progress(NEW, report(epoch=1))
    assert not change.is_ready()


def test_an_unready_change_cannot_be_finished() -> None:
    with pytest.raises(AssertionError, match="before it was ready"):
        start_change().finished()


def test_progress_format() -> None:
    change = start_change()
    for node in OLD:
        change.record_progress(node, report())
    change.record_progress(NEW, report(lacking=change.moving()[:5], why="waits for its turn"))
    assert change.show() == [
        "epoch 2, join n4: 7 of 12 partitions are ready",
        "  5 wait: n4: waits for its turn",
    ]


def test_force_lists_losses_and_skips_epochs() -> None:
    change = start_change()
    change.record_progress(OLD[0], report())
    forced = change.forced(frozenset({OLD[2]}), PROPOSER)
    assert forced.topology.epoch == 3 + FORCED_STEP
    assert [voter.node for voter in forced.topology.voters] == ["n1", "n2"]
    assert forced.losses == (
        "12 partitions are holding: a coordinator that has not heard of the change may still "
        "read or write",
        "n3 loses its vote; data that only it stored is lost",
    )


def test_forcing_a_ready_change_loses_nothing() -> None:
    change = start_change()
    for node in (*OLD, NEW):
        change.record_progress(node, report())
    assert change.forced(frozenset(), PROPOSER).losses == ()


def test_a_change_that_moves_nothing_is_ready_at_once() -> None:
    first = initial_topology(plan([member(name) for name in OLD], 16, 3).ring)
    target = plan_change(Weight(OLD[0], 2.0), first.ring).target
    change = RingChange(begin_change(first, target, "weight"), DEFAULT_QUORUMS)
    assert change.moving() == ()
    assert change.is_ready()


def leaving(*, reported: bool = True) -> RingChange:
    """n4 leaves, all have copied; n4's own report may be missing."""
    first = initial_topology(plan([member(name) for name in (*OLD, NEW)], 16, 3).ring)
    change = RingChange(
        begin_change(first, plan_change(Leave(NEW), first.ring).target, "leave n4"), DEFAULT_QUORUMS
    )
    for name in OLD:
        change.record_progress(name, report())
    if reported:
        change.record_progress(NEW, report()._replace(hints=12))
    return change


def test_leaving_member_must_deliver_its_hints() -> None:
    change = leaving()
    assert not change.is_ready()
    assert change.show()[-1] == "  12 wait: n4 leaves and hands over its hints"
    forced = change.forced(frozenset(), PROPOSER).losses
    assert forced == ("n4 leaves and keeps 12 hints: writes may have fewer than W copies",)
    change.record_progress(NEW, report())
    assert change.is_ready()
    assert change.forced(frozenset(), PROPOSER).losses == ()


def test_hints_on_remaining_members_do_not_block() -> None:
    change = leaving()
    change.record_progress(NEW, report())
    change.record_progress(OLD[0], report()._replace(hints=12))
    assert change.is_ready()


def test_only_a_reachable_leaving_member_must_report() -> None:
    change = leaving(reported=False)
    assert not change.is_ready({*OLD, NEW})
    assert change.is_ready(set(OLD))
