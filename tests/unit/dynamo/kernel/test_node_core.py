"""Ring changes end to end in the core: joins, leaves, barriers, restarts, cancelled and forced."""

import pytest
from clusters.membership_cluster import (
    CLIENT,
    KEYS,
    N1,
    N2,
    N3,
    N4,
    N5,
    MembershipCluster,
    address_of,
    is_ring_error,
    joining_cluster,
    populated_cluster,
)

from dynamo.membership.reconfiguration.codec import encode_message
from dynamo.membership.reconfiguration.paxos import Decided, Voter
from dynamo.membership.topology import FORCED_STEP, initial_topology, with_voter
from dynamo.messages.events import Received
from dynamo.messages.kv import FAILED, REPLICA_PUT, ReplicaPut
from dynamo.messages.membership import EPOCH_MESSAGE, EpochMessage
from dynamo.model.types import Actor, ItemKey
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member

FOURTH = Member(N4, "n4", "", 1.0)


def moving_key(cluster: MembershipCluster) -> bytes:
    """Return a key whose partition n4 gains."""
    rings = cluster.cores[N1].kernel.state.rings
    return next(key for key in KEYS if rings.is_moving(cluster.place(key)[0], 3))


@pytest.mark.compiled
@pytest.mark.slow
def test_a_node_joins_and_everything_is_readable_through_it() -> None:
    cluster = joining_cluster()
    assert set(cluster.epochs().values()) == {2}
    cluster.pass_ms(2000)
    assert set(cluster.epochs().values()) == {3}
    ring = cluster.cores[N4].topology.ring
    assert [member.node for member in ring.members] == [N1, N2, N3, N4]
    assert len(ring.primaries_of(N4, 3)) == 12
    for key in KEYS:
        assert cluster.read(N4, key) == (b"old",)
        partition, item = cluster.place(key)
        if N4 in ring.preference_list(partition, 3):
            assert cluster.stores[N4].get(item) is not None


@pytest.mark.compiled
@pytest.mark.slow
def test_writes_and_reads_continue_during_a_transfer() -> None:
    cluster = joining_cluster()
    for number, key in enumerate(KEYS):
        node = (N1, N2, N3, N4)[number % 4]
        cluster.put_ok(node, key, b"new")
    for key in KEYS:
        assert b"new" in cluster.read(N3, key)
    cluster.pass_ms(2000)
    for key in KEYS:
        assert b"new" in cluster.read(N4, key)


@pytest.mark.compiled
@pytest.mark.slow
def test_a_member_leaves() -> None:
    cluster = joining_cluster()
    cluster.pass_ms(2000)
    answer = cluster.admin(N1, "leave", N2)
    assert answer is not None
    assert answer.verdict == "won"
    cluster.pass_ms(2000)
    assert set(cluster.epochs().values()) == {5}
    assert cluster.cores[N1].topology.members == (N1, N3, N4)
    for key in KEYS:
        assert cluster.read(N1, key) == (b"old",)
    # A removed node owns nothing and forwards requests.
    assert cluster.read(N2, KEYS[0]) == (b"old",)


@pytest.mark.compiled
@pytest.mark.slow
def test_a_removed_member_is_dropped_from_the_flapping_set() -> None:
    cluster = joining_cluster()
    cluster.pass_ms(2000)
    cluster.admin(N1, "leave", N2)
    for name in (N1, N3, N4):
        kernel = cluster.cores[name].kernel
        kernel.state.peers.held.add(N2)
        kernel.swim._detector._peers[N2].held_until_ms = float("inf")
    cluster.pass_ms(2000)
    assert set(cluster.epochs().values()) == {5}
    for name in (N1, N3, N4):
        assert not cluster.cores[name].kernel.state.peers.held


@pytest.mark.compiled
@pytest.mark.slow
def test_failure_detector_state_survives_a_ring_change() -> None:
    cluster = populated_cluster()
    cluster.pass_ms(1000)
    cluster.stop(N3)
    cluster.pass_ms(8000)
    before = cluster.cores[N1].kernel.status()["members"]
    assert before[N3]["state"] == "dead"
    answer = cluster.join(N2, N4)
    assert answer is not None
    assert answer.verdict == "won"
    after = cluster.cores[N1].kernel.status()["members"]
    assert after[N3] == before[N3]
    cluster.pass_ms(100)
    after = cluster.cores[N1].kernel.status()["members"]
    assert after[N4]["state"] == "alive", "and a joining node is watched from now on"


def test_during_a_change_a_write_needs_both_sides() -> None:
    """With n4 and another node down, a strict write has one of the new owners."""
    cluster = joining_cluster()
    key = moving_key(cluster)
    cluster.stop(N4)
    cluster.put_ok(N1, key, b"three old owners are two of either side")
    _, new = cluster.cores[N1].topology.owners(cluster.place(key)[0], 3)
    cluster.stop(N3 if N3 in new else N2)
    answer = cluster.ask(N1, cluster.put_message(key, b"x")._replace(strict=True))
    assert answer.kind == FAILED
    assert answer.needed == 3


def test_an_epoch_change_fails_puts_in_flight() -> None:
    cluster = populated_cluster()
    cluster.hold(N2)
    cluster.hold(N3)
    put = cluster.put(N1, KEYS[0], b"waits for an acknowledgement")
    assert put is None
    topology_before = cluster.cores[N1].topology
    # Drop the held replica writes, so the put is still open when the epoch changes.
    waiting = {name: cluster.held.pop(name) for name in (N2, N3)}
    answer = cluster.join(N2, N4)
    assert answer is not None
    assert answer.verdict == "won"
    assert cluster.cores[N1].topology.epoch == topology_before.epoch + 1
    (result,) = [
        message for message in cluster.answers.values() if is_ring_error(message, unknown=True)
    ]
    assert result.id == max(id for id in cluster.answers if id < answer.id)
    assert waiting


def test_a_stale_coordinator_is_refused_and_learns_the_epoch() -> None:
    cluster = populated_cluster()
    cluster.hold(N3)
    answer = cluster.join(N1, N4)
    assert answer is not None
    assert answer.verdict == "won"
    assert cluster.epochs() == {N1: 2, N2: 2, N3: 1, N4: 2}
    # n3 coordinates by the old ring; the replicas refuse and send it the new one.
    cluster.put(N3, moving_key(cluster), b"by the old ring")
    assert cluster.epochs()[N3] == 1
    cluster.release(N3)
    assert cluster.epochs()[N3] == 2
    assert [message for message in cluster.answers.values() if is_ring_error(message, unknown=True)]


@pytest.mark.compiled
@pytest.mark.slow
def test_one_of_two_concurrent_joins_wins() -> None:
    cluster = populated_cluster()
    cluster.add(N5)
    fields = {node: (node, "", "", 1.0, *address_of(node)) for node in (N4, N5)}
    for node in (N1, N2, N3):
        cluster.hold(node)
    assert cluster.admin(N1, "join", *fields[N4]) is None
    assert cluster.admin(N2, "join", *fields[N5]) is None
    for node in (N1, N2, N3):
        cluster.release(node)
    cluster.pass_ms(3000)
    results = [message for message in cluster.answers.values() if hasattr(message, "verdict")]
    assert sorted(message.verdict for message in results) == ["lost", "won"]
    assert len({message.text.partition(": ")[2] for message in results}) == 1
    assert len(cluster.cores[N1].topology.members) == 4


@pytest.mark.compiled
@pytest.mark.slow
def test_a_joining_node_resumes_transfers_after_a_restart() -> None:
    cluster = joining_cluster()
    transfers = cluster.cores[N4].kernel.status()["transfers"]
    cluster.pass_ms(1)
    cluster.stop(N4)
    cluster.start(N4, cluster.first)
    again = cluster.cores[N4].kernel.status()["transfers"]
    assert again["copied"] >= transfers["copied"]
    assert again["of"] == 12
    cluster.settle()
    cluster.pass_ms(2000)
    assert set(cluster.epochs().values()) == {3}
    for key in KEYS:
        assert cluster.read(N4, key) == (b"old",)


def count_unowned_records(cluster: MembershipCluster) -> int:
    ring = cluster.cores[N1].topology.ring
    return sum(
        cluster.stores[name].get(item) is not None
        for key in KEYS
        for partition, item in (cluster.place(key),)
        for name in cluster.cores
        if name not in ring.preference_list(partition, 3)
    )


@pytest.mark.compiled
@pytest.mark.slow
def test_former_owners_drop_their_records() -> None:
    cluster = joining_cluster()
    cluster.pass_ms(5000)
    assert set(cluster.epochs().values()) == {3}
    assert count_unowned_records(cluster) == 0
    metrics = [cluster.cores[name].kernel.state.metrics for name in (N1, N2, N3)]
    assert sum(each.unowned_records_dropped for each in metrics) > 20
    for key in KEYS:
        assert cluster.read(N1, key) == (b"old",)


@pytest.mark.compiled
@pytest.mark.slow
def test_a_former_owner_hands_off_the_only_copy() -> None:
    """Such as the last copy of a sloppy write whose hint was lost with a disk."""
    cluster = joining_cluster()
    cluster.pass_ms(1000)
    assert set(cluster.epochs().values()) == {3}
    ring = cluster.cores[N1].topology.ring
    orphan, item = next(
        (key, cluster.place(key)[1])
        for key in (b"orphan-%d" % number for number in range(100))
        if N1 not in ring.preference_list(cluster.place(key)[0], 3)
    )
    record = cluster.stores[N1].get(cluster.place(KEYS[0])[1])
    assert record is not None
    put = ReplicaPut(REPLICA_PUT, 8, item, record, b"")
    cluster.feed(N1, Received(N2, (tuple(put),)))
    cluster.settle()
    assert cluster.read(N4, orphan) == (), "no owner knows it"
    cluster.pass_ms(cluster.config.timing.exchange_interval_ms + 5000, 1000)
    assert cluster.read(N4, orphan) == (b"old",)
    assert cluster.stores[N1].get(item) is None


def test_a_join_of_a_down_node_waits_and_can_be_cancelled() -> None:
    cluster = populated_cluster()
    del cluster.cores[N4]
    assert cluster.join(N1, N4) is not None
    cluster.pass_ms(2000)
    change = cluster.cores[N1].kernel.status()["change"]
    assert change["partitions"] == 12
    assert change["ready"] == 0
    assert [*change["waiting"]] == ["n4 has not reported that it holds epoch 2"]
    answer = cluster.admin(N3, "cancel")
    assert answer is not None
    assert answer.verdict == "won"
    assert cluster.epochs() == {N1: 3, N2: 3, N3: 3}
    assert cluster.cores[N1].topology.members == (N1, N2, N3)
    cluster.put_ok(N1, KEYS[0], b"goes on")


@pytest.mark.compiled
@pytest.mark.slow
def test_forcing_a_change_removes_the_lost_voters() -> None:
    cluster = joining_cluster()
    cluster.stop(N3)
    cluster.stop(N2)
    answer = cluster.admin(N1, "force", N2, N3)
    assert answer is not None
    assert answer.epoch == 2 + FORCED_STEP
    cluster.pass_ms(1000)
    assert cluster.epochs() == {N1: 3 + FORCED_STEP, N4: 3 + FORCED_STEP}
    assert not cluster.cores[N4].kernel.missing(), "n4 has copied from n1"
    assert [voter.node for voter in cluster.cores[N1].topology.voters] == [N1, N4]


@pytest.mark.parametrize(
    "key", [b"\x00\x01\x55\x00\x00\x01k\x00\x01", b"\xff\x01\x00\x00\x00\x01k\x00\x01"]
)
def test_read_repair_skips_a_corrupt_key(key: bytes) -> None:
    """A flipped byte in an LMDB key can name a table or partition that does not exist."""
    cluster = populated_cluster()
    repairs = cluster.cores[N1].kernel.components.read_repair
    repairs.request(ItemKey(key), cluster.now_ms)
    cluster.pass_ms(1000)
    assert repairs.queued() == 0
    cluster.put_ok(N1, KEYS[0], b"goes on")


@pytest.mark.compiled
@pytest.mark.slow
def test_a_node_regains_its_vote_after_disk_loss() -> None:
    cluster = populated_cluster()
    for name in (N1, N2, N3):
        cluster.lose_disk(name)
        cluster.pass_ms(3000)
        cluster.settle()
        assert cluster.cores[name].kernel.missing_partitions() == 0
    topologies = {cluster.cores[name].topology for name in (N1, N2, N3)}
    (topology,) = topologies
    assert topology.epoch == 4
    assert [voter.incarnation for voter in topology.voters] == ["b", "b", "b"]
    rings = cluster.cores[N1].kernel.state.rings
    assert rings.never_changed, "ownership never changed, so tombstone GC continues"
    answer = cluster.join(N1, N4)
    assert answer is not None
    assert answer.verdict == "won"
    for key in KEYS:
        assert cluster.read(N1, key) == (b"old",)


@pytest.mark.compiled
@pytest.mark.slow
def test_a_new_incarnation_prefers_the_current_ring_to_its_config() -> None:
    cluster = populated_cluster()
    ring = cluster.cores[N1].topology.ring
    members = [m._replace(weight=3.0 if m.node == N2 else 1.0) for m in (*ring.members, FOURTH)]
    edited = initial_topology(plan(members, ring.partitions, 3).ring)
    assert edited.ring.owners != ring.owners
    cluster.lose_disk(N2, edited)
    cluster.pass_ms(6000)
    topology = cluster.cores[N2].topology
    assert topology == cluster.cores[N1].topology
    assert topology.ring == ring.at(topology.epoch)
    assert topology.voters[1] == ("n2", "b")
    for key in KEYS:
        assert cluster.read(N2, key) == (b"old",)


@pytest.mark.compiled
@pytest.mark.slow
def test_disk_loss_epochs_do_not_bar_clients() -> None:
    cluster = populated_cluster()
    for name in (N1, N2):
        cluster.lose_disk(name)
        cluster.pass_ms(3000)
    assert cluster.cores[N3].topology.epoch == 3
    assert not any(
        cluster.cores[name].reconfiguration.needs_epoch_check(CLIENT) for name in (N1, N2, N3)
    )


def test_an_unsynced_stable_vector_becomes_durable_in_the_next_epoch() -> None:
    cluster = populated_cluster()
    kernel = cluster.cores[N1].kernel
    name = next(iter(kernel.components.repair.trees.names()))
    kernel.components.repair.stable_vectors.take(name, {Actor("n9/a"): 7})
    topology = with_voter(cluster.cores[N1].topology, Voter(N2, "b"))
    message = EpochMessage(
        EPOCH_MESSAGE, *encode_message(Decided(topology.epoch, topology.encoded()))
    )
    cluster.feed(N1, Received(N2, (tuple(message),)))
    successor = cluster.cores[N1].kernel
    settled = successor.components.repair.stable_vectors
    assert successor is not kernel
    assert settled.taken(name) == {"n9/a": 7}
    assert settled.durable(name) == {}
    cluster.settle()
    assert settled.durable(name) == {"n9/a": 7}


@pytest.mark.compiled
@pytest.mark.slow
def test_votes_are_regained_during_a_stalled_join() -> None:
    cluster = populated_cluster()
    del cluster.cores[N4]
    assert cluster.join(N1, N4) is not None
    for name in (N2, N3):
        cluster.lose_disk(name)
        cluster.pass_ms(3000)
        cluster.settle()
    assert cluster.epochs() == {N1: 5, N2: 5, N3: 5}
    assert cluster.cores[N1].topology.change.startswith("pending: join n4")
    answer = cluster.admin(N3, "cancel")
    assert answer is not None
    assert answer.verdict == "won"


@pytest.mark.compiled
@pytest.mark.slow
def test_force_recovers_from_the_loss_of_most_voters() -> None:
    cluster = populated_cluster()
    cluster.stop(N3)
    cluster.lose_disk(N2)
    cluster.pass_ms(9000)
    assert cluster.epochs() == {N1: 1, N2: 1, N4: 1}
    answer = cluster.admin(N1, "force", N2, N3)
    assert answer is not None
    assert answer.text == "epoch 1001 is decided: forced: disks of n2, n3 given up"
    cluster.pass_ms(3000)
    assert cluster.cores[N1].topology.epoch == 1002
    assert [voter.node for voter in cluster.cores[N1].topology.voters] == [N1, N2]


@pytest.mark.compiled
@pytest.mark.slow
def test_force_lets_a_rebuild_finish_from_the_remaining_copies() -> None:
    cluster = populated_cluster()
    del cluster.cores[N4]
    for name in (N2, N3):
        cluster.lose_disk(name)
    cluster.pass_ms(9000)
    assert all(cluster.cores[name].kernel.missing_partitions() for name in (N2, N3))
    assert cluster.admin(N1, "force", N2, N3) is not None
    cluster.pass_ms(9000)
    cluster.settle()
    assert [voter.node for voter in cluster.cores[N3].topology.voters] == [N1, N2, N3]
    for name in (N2, N3):
        assert not cluster.cores[name].kernel.missing_partitions()
        assert [cluster.read(name, key) for key in KEYS] == [(b"old",)] * len(KEYS)
    cluster.lose_disk(N2)
    cluster.stop(N3)
    cluster.pass_ms(9000)
    assert cluster.cores[N2].kernel.missing_partitions(), "another loss has not been given up"


@pytest.mark.compiled
@pytest.mark.slow
def test_a_node_wrongly_declared_lost_regains_its_vote() -> None:
    cluster = populated_cluster()
    assert cluster.admin(N2, "force", N1, N2, N3) is not None
    cluster.pass_ms(3000)
    topology = cluster.cores[N2].topology
    assert topology.epoch == 1 + FORCED_STEP + 2, "n1 and n3, one after the other"
    assert [voter.node for voter in topology.voters] == [N1, N2, N3]


def test_conflicting_commands_are_refused() -> None:
    cluster = joining_cluster()
    for fields, reason in (
        (("join", N5, "", "", 1.0, *address_of(N5)), "a change is under way (join n4"),
        (("cancel",), "planned on epoch 1, but 2 is current"),
    ):
        answer = cluster.admin(N1, *fields, epoch=1 if fields == ("cancel",) else 0)
        assert answer is not None
        assert answer.verdict == "refused"
        assert answer.text.startswith(reason)


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        (("cancel",), "no change is under way"),
        (("force",), "no change is under way"),
        (("force", "n22"), "unknown member n22; the voters are n1, n2, n3"),
        (("leave", N4), "unknown member n4"),
        (("leave", N1), "leave n1 leaves 2 members that hold data"),
        (("leave",), "unknown command 'leave' with 0 fields"),
        (("dance", N1), "unknown command 'dance'"),
        (("join", N4, "", "", 1.0, "", 0), "a joining node needs an address and a port"),
        (("join", N4, "", "", "heavy", "h", 1), "a joining node needs a name, a host, a zone"),
        (("join", "", "", "", 1.0, "h", 1), "the joining node"),
        (("join", N1, "", "", 1.0, "h", 1), "n1 is a member already"),
        (("join", N4, "", "", 1.0, "127.0.0.1", 7401), "n2 already uses 127.0.0.1:7401"),
        (("replace", N3, N4, "", "", 1.0, "127.0.0.1", 7401), "n2 already uses 127.0.0.1:7401"),
        (("weight", N1, 1.0), "n1 has the weight 1 already"),
    ],
    ids=str,
)
def test_invalid_admin_commands_are_refused(fields: tuple[object, ...], reason: str) -> None:
    answer = MembershipCluster().admin(N1, *fields)  # type: ignore[arg-type]
    assert answer is not None
    assert answer.verdict == "refused"
    assert answer.text.startswith(reason)


@pytest.mark.compiled
@pytest.mark.slow
def test_a_replacement_can_reuse_the_dead_nodes_address() -> None:
    cluster = populated_cluster()
    cluster.stop(N3)
    answer = cluster.admin(N1, "replace", N3, N4, "", "", 1.0, "127.0.0.1", 7402)
    assert answer is None or answer.verdict == "won"


@pytest.mark.slow
def test_a_new_disk_is_rebuilding_until_it_has_its_vote(monkeypatch) -> None:
    """The vote restarts the rebuild, so the next node must not be replaced before."""
    cluster = MembershipCluster()
    with monkeypatch.context() as patched:
        patched.setattr(
            type(cluster.cores[N3].reconfiguration._epochs), "_on_promise", lambda *_: []
        )
        cluster.lose_disk(N3)
        cluster.pass_ms(1000)
        status = cluster.cores[N3].kernel.status()
        assert (status["state"], status["partitions_missing"]) == ("rebuilding", 0)
        cluster.partition_network(N1)
        assert cluster.cores[N3].kernel.status()["state"] == "serving", "no vote can be decided"
    cluster.partition_network()
    cluster.pass_ms(5000)
    status = cluster.cores[N3].kernel.status()
    assert (status["state"], status.get("waits_for_vote")) == ("serving", None)
