"""Replacing a node that dies during a ring change, without cancelling the change."""

import pytest
from clusters.membership_cluster import (
    KEYS,
    N1,
    N2,
    N3,
    N4,
    N5,
    MembershipCluster,
    address_of,
    joining_cluster,
    populated_cluster,
)

from dynamo.membership.reconfiguration.change import HANDOVER_MS
from dynamo.messages.membership import AdminResponse
from dynamo.model.types import NodeId

COPY_MS = 2000.0


def replace_member(cluster: MembershipCluster, dead: NodeId, new_member: NodeId) -> AdminResponse:
    """An operator's `member commit replace`, decided."""
    answer = cluster.admin(N1, "replace", dead, new_member, "", "", 1.0, *address_of(new_member))
    assert answer is not None
    return answer


def transfer_progress(cluster: MembershipCluster, node: NodeId) -> dict[str, int]:
    progress: dict[str, int] = cluster.cores[node].kernel.status()["transfers"]
    return progress


@pytest.mark.compiled
@pytest.mark.slow
def test_dead_joining_node_is_replaced() -> None:
    cluster = joining_cluster()
    while transfer_progress(cluster, N4)["copied"] < 3:
        cluster.pass_ms(5, 5)
    assert transfer_progress(cluster, N4)["of"] > 3, "it died half way"
    cluster.stop(N4)
    for key in KEYS:
        cluster.put_ok(N2, key, b"without n4")
    cluster.add(N5)
    answer = replace_member(cluster, N4, N5)
    assert (answer.verdict, answer.epoch) == ("won", 3)
    assert answer.text == "epoch 3 is decided: join n5 (host n5, weight 1)"
    topology = cluster.cores[N1].topology
    assert topology.is_joint
    assert topology.members == (N1, N2, N3, N5)
    assert [at[0] for at in topology.addresses] == [N1, N2, N3, N5], "and no trace of n4"
    cluster.pass_ms(COPY_MS)
    assert cluster.epochs() == dict.fromkeys((N1, N2, N3, N5), 4)
    for key in KEYS:
        assert b"without n4" in cluster.read(N5, key)


@pytest.mark.compiled
@pytest.mark.slow
def test_retargeting_checks_the_copies_again() -> None:
    cluster = joining_cluster()
    cluster.pass_ms(COPY_MS)  # four members
    cluster.add(N5)
    cluster.hold(N3)  # so that the change does not end
    answer = cluster.admin(N1, "leave", N1)
    assert answer is not None
    assert answer.verdict == "won"
    cluster.pass_ms(COPY_MS)
    before = transfer_progress(cluster, N2)
    assert before["copied"] > 0
    # A write of this epoch may count in all but n2, which so would not have it.
    assert replace_member(cluster, N3, N5).verdict == "won"
    assert len(cluster.cores[N2].reconfiguration.lacking()) == transfer_progress(cluster, N2)["of"]
    assert transfer_progress(cluster, N2)["copied"] > 0
    cluster.stop(N3)
    cluster.pass_ms(COPY_MS + HANDOVER_MS)
    assert cluster.cores[N2].topology.members == (N2, N4, N5)
    assert not cluster.cores[N2].topology.is_joint


@pytest.mark.slow
def test_old_member_is_replaced_during_a_join() -> None:
    cluster = joining_cluster()
    cluster.stop(N3)
    cluster.add(N5)
    assert replace_member(cluster, N3, N5).verdict == "won"
    cluster.pass_ms(COPY_MS + HANDOVER_MS)
    assert cluster.cores[N1].topology.members == (N1, N2, N4, N5)
    for key in KEYS:
        assert cluster.read(N5, key) == (b"old",)


@pytest.mark.compiled
@pytest.mark.slow
def test_replacement_with_a_stale_ring_copies_from_later_members() -> None:
    """n4 announces its epoch once, before n5 knows that n4 is a member."""
    cluster = joining_cluster()
    cluster.pass_ms(COPY_MS)
    cluster.stop(N3)
    assert replace_member(cluster, N3, N5).verdict == "won"
    cluster.start(N5, cluster.first)
    cluster.settle()
    assert cluster.cores[N5].reconfiguration.holds(N4)
    assert not cluster.cores[N5].reconfiguration.needs_epoch_check(N4), (
        "nor does it refuse what n4 asks"
    )
    cluster.pass_ms(COPY_MS)
    assert cluster.epochs() == dict.fromkeys((N1, N2, N4, N5), 5)
    for key in KEYS:
        assert cluster.read(N5, key) == (b"old",)


@pytest.mark.parametrize(
    ("dead", "new_member", "reason"),
    [
        (N5, NodeId("n6"), "unknown member n5; the members are n1, n2, n3, n4"),
        (N4, N2, "n2 is a member already"),
        (N4, N4, "n4 is a member already"),
    ],
)
def test_only_target_members_can_be_replaced(dead: NodeId, new_member: NodeId, reason: str) -> None:
    answer = replace_member(joining_cluster(), dead, new_member)
    assert answer.verdict == "refused"
    assert answer.text.startswith(reason)


@pytest.mark.compiled
@pytest.mark.slow
def test_replaced_node_rejoins_with_an_empty_store() -> None:
    cluster = populated_cluster()
    cluster.join(N2, N4)
    cluster.add(N5)
    assert replace_member(cluster, N4, N5).verdict == "won"
    cluster.pass_ms(COPY_MS)
    former = cluster.stores[N4]
    assert cluster.join(N1, N4) is not None
    cluster.pass_ms(COPY_MS)
    assert cluster.cores[N1].topology.members == (N1, N2, N3, N4, N5)
    assert cluster.stores[N4] is not former, "with an empty store"
    for key in KEYS:
        assert cluster.read(N4, key) == (b"old",)
