"""The active protocol version rises only when no member can be rolled back."""

import pytest
from clusters.membership_cluster import N1, N2, N3, N4, MembershipCluster

from dynamo.errors import CorruptData, IncompatiblePeer
from dynamo.membership.upgrade import ACTIVE_PROTOCOL, BOOTSTRAP_PROTOCOL
from dynamo.messages.events import Disconnect, PeerUp, Received, Send
from dynamo.messages.membership import FINALIZE_UPGRADE, ProtocolState
from dynamo.model.types import Instant
from dynamo.protocol import PROTOCOL_MAX, PROTOCOL_MIN, UNRECORDED_PROTOCOL


def active_versions(cluster):
    return {node.kernel.state.protocol for node in cluster.cores.values()}


def upgraded_cluster(*names):
    cluster = MembershipCluster(old_release=(N1, N2, N3))
    for name in names:
        cluster.stop(name)
        cluster.old_release.remove(name)
        cluster.start(name)
        cluster.settle()
    return cluster


def test_new_cluster_needs_no_finalize():
    assert active_versions(MembershipCluster()) == {PROTOCOL_MAX}


def test_cluster_bootstrapped_with_mixed_releases_stays_on_the_old_protocol():
    assert active_versions(MembershipCluster(old_release=(N2,))) == {PROTOCOL_MIN}


@pytest.mark.parametrize(("started", "expected"), [(2, PROTOCOL_MIN), (3, PROTOCOL_MAX)])
def test_a_majority_of_the_founders_starts_on_the_current_protocol(started, expected):
    cluster = MembershipCluster(4)
    for name in (N1, N2, N3, N4):
        cluster.stop(name)
        del cluster.stores[name]
    for name in (N1, N2, N3)[:started]:
        cluster.start(name)
    cluster.settle()
    assert active_versions(cluster) == {expected}


def test_a_new_store_announces_no_version_and_shuns_a_cluster_below_the_floor():
    cluster = MembershipCluster()
    for name in (N1, N2, N3):
        cluster.stop(name)
    cluster.lose_disk(N1)
    core, now = cluster.cores[N1], Instant(cluster.now_ms, 0)
    sent = [
        each.message for each in core.handle(PeerUp(N2, PROTOCOL_MIN), now) if type(each) is Send
    ]
    (state,) = [message for message in sent if type(message) is ProtocolState]
    assert state.active == UNRECORDED_PROTOCOL
    older = tuple(state._replace(active=PROTOCOL_MIN - 1))
    (refusal,) = [
        each for each in core.handle(Received(N2, [older]), now) if type(each) is Disconnect
    ]
    assert "dynamo upgrade finalize" in refusal.reason


def test_only_finalize_activates_the_new_protocol():
    cluster = upgraded_cluster(N1, N2, N3)
    cluster.lose_disk(N3)
    cluster.pass_ms(500)
    assert active_versions(cluster) == {PROTOCOL_MIN}
    for node in (N1, N2):
        assert cluster.admin(node, FINALIZE_UPGRADE).verdict == "won"
        assert active_versions(cluster) == {PROTOCOL_MAX}


@pytest.mark.parametrize("is_stopped", [False, True], ids=["old", "unreachable"])
def test_finalize_names_the_blocking_member(is_stopped):
    cluster = upgraded_cluster(N1, N2, N3) if is_stopped else upgraded_cluster(N1, N2)
    if is_stopped:
        cluster.stop(N3)
    answer = cluster.admin(N1, FINALIZE_UPGRADE)
    assert answer.verdict == "refused"
    assert N3 in answer.text
    assert active_versions(cluster) == {PROTOCOL_MIN}


def test_active_version_survives_restart_disk_loss_and_join():
    cluster = upgraded_cluster(N1, N2, N3)
    cluster.admin(N1, FINALIZE_UPGRADE)
    cluster.stop(N2)
    cluster.start(N2)
    assert active_versions(cluster) == {PROTOCOL_MAX}
    cluster.lose_disk(N3)
    cluster.pass_ms(1000)
    cluster.add(N4)
    assert cluster.join(N1, N4).verdict == "won"
    assert active_versions(cluster) == {PROTOCOL_MAX}


def test_old_peer_is_disconnected_after_finalize():
    cluster = MembershipCluster()
    cluster.stop(N3)
    effects = cluster.cores[N1].handle(PeerUp(N3, PROTOCOL_MIN), Instant(cluster.now_ms, 0))
    assert [effect.to for effect in effects if isinstance(effect, Disconnect)] == [N3]


def test_data_finalized_by_a_newer_release_is_refused():
    cluster = MembershipCluster()
    cluster.stop(N1)
    cluster.stores[N1].put_meta(ACTIVE_PROTOCOL, b"%d" % (PROTOCOL_MAX + 1))
    with pytest.raises(IncompatiblePeer):
        cluster.start(N1)


@pytest.mark.slow
def test_node_that_forgot_an_old_release_member_does_not_finalize():
    cluster = upgraded_cluster(N1, N2, N3)
    cluster.old_release.add(N4)
    cluster.add(N4)
    assert cluster.join(N1, N4).verdict == "won"
    cluster.pass_ms(2000)
    cluster.stop(N4)
    cluster.hold(N3)
    cluster.lose_disk(N3)
    cluster.settle()
    assert N4 not in cluster.cores[N3].topology.members
    assert cluster.admin(N3, FINALIZE_UPGRADE).verdict == "busy"
    assert active_versions(cluster) == {PROTOCOL_MIN}


def test_corrupt_bootstrap_version_does_not_prevent_a_start(monkeypatch):
    cluster = MembershipCluster()
    cluster.stop(N1)
    get_meta = cluster.stores[N1].get_meta

    def get_corrupt_meta(name):
        if name == BOOTSTRAP_PROTOCOL:
            raise CorruptData("checksum mismatch")
        return get_meta(name)

    monkeypatch.setattr(cluster.stores[N1], "get_meta", get_corrupt_meta)
    cluster.start(N1)
    assert active_versions(cluster) == {PROTOCOL_MAX}
