"""The policy across restarts, lost disks and partitions."""

from clusters.guarded_cluster import N1, N2, N3, GuardedCluster, login, make_key

from dynamo.errors import Code, CorruptData
from dynamo.messages.events import Received
from dynamo.messages.security import (
    POLICY_COMMAND,
    SIGNING_KEY_REQUEST,
    SigningKeyRequest,
)
from dynamo.security.replication import COMMANDS_MAX, CONFIRM_MS, POLICY
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.testing.cluster.in_memory import CLIENT

ALICE = make_key()


def with_alice(nodes: int = 3) -> GuardedCluster:
    cluster = GuardedCluster(nodes)
    cluster.add_user("alice", ("read", "cart", b""))
    cluster.run("create key", "alice", ALICE.reveal())
    return cluster


def holders(cluster: GuardedCluster) -> set[str]:
    """Return the nodes that accept alice's key."""
    refusals = (Code.UNAUTHENTICATED, Code.NOT_SERVING)
    return {at for at in cluster.cores if cluster.read(login(key=ALICE), at=at) not in refusals}


def test_an_acknowledged_change_is_in_effect_everywhere() -> None:
    cluster = with_alice()
    assert holders(cluster) == {N1, N2, N3}
    assert cluster.command("revoke key", ALICE.id, at=N2).result == {"unconfirmed": ()}
    assert holders(cluster) == set()


def test_a_change_is_acknowledged_only_once_all_connected_members_persisted_it() -> None:
    cluster = with_alice()
    cluster.feed_message(N1, (POLICY_COMMAND, 999, "revoke key", (ALICE.id,)))
    for node in (N1, N2, N3):
        assert 999 not in cluster.answers
        cluster.persist_node(node)
        cluster.deliver()
    assert cluster.answers[999].verdict == "done"


def test_a_restarted_node_serves_only_admins_until_it_has_caught_up() -> None:
    cluster = with_alice()
    cluster.stop_node(N3, "stopped")
    assert cluster.command("revoke key", ALICE.id).result == {"unconfirmed": (N3,)}
    cluster.restart(N3)
    session = login(key=ALICE)
    assert cluster.read(session, at=N3) is Code.NOT_SERVING
    cluster.guards[N3].authenticate(login("root"))
    cluster.link(N2, N3)
    cluster.settle()
    assert cluster.read(session, at=N3) is Code.UNAUTHENTICATED


def test_a_node_with_an_empty_disk_gets_the_policy_from_a_peer() -> None:
    cluster = with_alice()
    cluster.restart(N1, wipe=True)
    assert cluster.read(login(key=ALICE)) is Code.NOT_SERVING
    cluster.link_all()
    cluster.settle()
    assert holders(cluster) == {N1, N2, N3}


def test_two_empty_nodes_do_not_tell_each_other_that_there_are_no_users() -> None:
    cluster = with_alice()
    cluster.restart(N2, wipe=True)
    cluster.restart(N3, wipe=True)
    cluster.link(N2, N3)
    cluster.settle()
    assert cluster.read(login(key=ALICE), at=N2) is Code.NOT_SERVING
    lookup = SigningKeyRequest(SIGNING_KEY_REQUEST, 0, ALICE.id, "scope")
    assert cluster.request(login("root"), lookup, N2).verdict == "busy"
    cluster.link(N1, N2)
    cluster.settle()
    assert holders(cluster) == {N1, N2, N3}


def test_a_cluster_without_users_says_that_a_key_is_unknown() -> None:
    cluster = GuardedCluster(3)
    cluster.stop_node(N3, "stopped")
    assert cluster.read(login(key=ALICE)) is Code.UNAUTHENTICATED


def test_a_corrupt_policy_is_replaced_by_a_peers() -> None:
    class CorruptStore(MemoryEngine):
        def get_meta(self, name: str) -> bytes | None:
            if name == POLICY or name.startswith("audit"):
                raise CorruptData(name)
            return super().get_meta(name)

    cluster = with_alice()
    cluster.stores[N2] = CorruptStore()
    cluster.restart(N2)
    assert cluster.cores[N2].policies.was_corrupt
    cluster.link_all()
    cluster.settle()
    assert holders(cluster) == {N1, N2, N3}


def test_a_single_node_keeps_its_policy() -> None:
    cluster = with_alice(1)
    cluster.restart(N1)
    assert holders(cluster) == {N1}


def test_a_change_spreads_around_a_broken_link() -> None:
    cluster = with_alice()
    cluster.unlink(N1, N3, "cut")
    cluster.run("revoke key", ALICE.id)
    assert holders(cluster) == set()


def test_both_sides_of_a_partition_keep_their_changes() -> None:
    cluster = with_alice()
    cluster.unlink(N1, N2, "cut")
    cluster.unlink(N1, N3, "cut")
    assert cluster.command("drop user", "alice").verdict == "open"
    assert holders(cluster) == {N2, N3}
    cluster.run("create key", "alice", make_key(2).reveal(), at=N2)
    bob = ("create user", "bob", ("alice",))
    cluster.run(*bob, at=N2)
    cluster.link_all()
    cluster.settle()
    assert holders(cluster) == set()
    assert cluster.read(login("bob")) is None
    assert cluster.read(login(key=make_key(2))) is Code.UNAUTHENTICATED
    cluster.run("create user", "alice", ())
    assert cluster.read(login(key=make_key(2))) is Code.UNAUTHENTICATED


def test_open_commands_are_bounded_and_time_out() -> None:
    cluster = GuardedCluster(3)
    frame = [(POLICY_COMMAND, id, "create role", (f"r{id}",)) for id in range(COMMANDS_MAX + 1)]
    cluster.feed(N1, Received(CLIENT, frame))
    cluster.persist()
    cluster.wires.clear()
    assert {id: each.verdict for id, each in cluster.answers.items()} == {COMMANDS_MAX: "busy"}
    cluster.now_ms += CONFIRM_MS
    cluster.fire_timers()
    assert {cluster.answers[id].verdict for id in range(COMMANDS_MAX)} == {"open"}
