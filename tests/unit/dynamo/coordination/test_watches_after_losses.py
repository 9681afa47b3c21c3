"""A stream that cannot read the logs that have a write reports the write or ends."""

from typing import Any

import pytest
from clusters import disk_cluster
from clusters.disk_cluster import SESSION, DiskCluster, done
from clusters.follower import Follower
from clusters.membership_cluster import CART, KEYS, N1, N2, N3, N4, N5, MembershipCluster

from dynamo.errors import Code
from dynamo.messages.stream import REPAIR_QUERY, WATCH, RepairQuery, Watch, WatchResponse
from dynamo.model.cursors import FormerLog, decode_cursor
from dynamo.model.keys import parse_item_key
from dynamo.model.types import NodeId
from dynamo.repair.anti_entropy import service
from dynamo.ring.history import FORMER_LOGS_MAX, RingHistory

N6, N7 = NodeId("n6"), NodeId("n7")
STRONG = 8


@pytest.fixture
def exposed(monkeypatch) -> Follower:
    """n1 and n2 have a write that has left their histories, and n3 has yet to be repaired."""
    monkeypatch.setattr(disk_cluster, "OPTIONS", disk_cluster.OPTIONS._replace(watch_writes_max=5))
    cluster = DiskCluster()
    follower = Follower(cluster)
    cluster.crash("n3")
    done(cluster.put("n1", b"missed", b"value"))
    for number in range(10):
        done(cluster.put("n1", b"other", b"%d" % number, table=SESSION))
    cluster.start("n3")
    assert follower.page("n3") == []
    return follower


def drain(follower: Follower) -> list[bytes]:
    return [key for _ in range(8) for key in follower.page("n1", 300)]


def replace_disk(cluster: DiskCluster, node: str) -> None:
    cluster.lose_disk(node)
    cluster.start(node)
    cluster.pass_ms(3000)


@pytest.mark.slow
def test_a_stream_ends_if_the_last_owner_is_lost_before_its_repair(exposed) -> None:
    replace_disk(exposed.cluster, "n3")
    assert exposed.ask("n1").code == Code.CURSOR_TOO_OLD


@pytest.mark.slow
def test_a_stream_survives_that_loss_after_the_repair(exposed) -> None:
    assert drain(exposed) == [b"missed"]
    replace_disk(exposed.cluster, "n3")
    done(exposed.cluster.put("n1", b"later", b"value"))
    assert drain(exposed) == [b"later"]


@pytest.mark.slow
def test_time_alone_does_not_count_as_a_repair(exposed) -> None:
    cluster = exposed.cluster
    cluster.crash("n3")
    cluster.pass_ms(60_000)
    assert drain(exposed) == []
    replace_disk(cluster, "n3")
    assert exposed.ask("n1").code == Code.CURSOR_TOO_OLD


@pytest.mark.slow
def test_a_forgotten_exposure_starts_another_repair(exposed, monkeypatch) -> None:
    monkeypatch.setattr(service, "EXPOSURES_MAX", 1)
    cluster = exposed.cluster
    for other in range(1, 8):
        exposed.page("n1", 300)
        cluster.feed_message("n3", RepairQuery(REPAIR_QUERY, 0, other), N1)
    assert decode_cursor(exposed.cursor).exposure
    drain(exposed)
    assert not decode_cursor(exposed.cursor).exposure


def ask(cluster: MembershipCluster, cursor: bytes, table: int = CART) -> Any:
    id = cluster.next_id()
    cluster.ask(N1, Watch(WATCH, id, 300, table, cursor))
    cluster.pass_ms(400)
    return cluster.answers[id]


def resume(cluster: MembershipCluster, cursor: bytes, table: int = CART) -> set[bytes] | Code:
    """Return the keys of the next few pages, or the code that ends the stream."""
    keys: set[bytes] = set()
    for _ in range(3):
        if not isinstance(answer := ask(cluster, cursor, table), WatchResponse):
            return answer.code
        cursor = answer.cursor
        keys |= {parse_item_key(key)[2] for key in answer.keys}
    return keys


def settle(cluster: MembershipCluster) -> None:
    cluster.pass_ms(10_000, 200)
    assert not cluster.cores[N1].topology.is_joint


def grow(cluster: MembershipCluster, *nodes: NodeId) -> bytes:
    """Add nodes, and write an item that all of them own. Return its key."""
    for node in nodes:
        cluster.add(node)
        cluster.join(N1, node)
        settle(cluster)
    ring = cluster.cores[N1].topology.ring
    keys = (b"%d" % number for number in range(1000))
    key = next(k for k in keys if {*nodes} <= {*ring.preference_list(cluster.place(k)[0], 3)})
    cluster.put_ok(N1, key, b"new")
    return key


def remove(cluster: MembershipCluster, *nodes: NodeId) -> None:
    for node in nodes:
        cluster.admin(N1, "leave", node)
        settle(cluster)
        cluster.stop(node)


@pytest.mark.compiled
@pytest.mark.slow
def test_a_saved_cursor_ends_if_all_owners_of_a_write_came_and_went() -> None:
    cluster = MembershipCluster(partitions=32)
    cursor = ask(cluster, b"").cursor
    grow(cluster, N4, N5, N6)
    remove(cluster, N4, N5, N6)
    assert resume(cluster, cursor) == Code.CURSOR_TOO_OLD


@pytest.mark.slow
def test_a_saved_cursor_survives_one_such_node() -> None:
    cluster = MembershipCluster(partitions=32)
    cursor = ask(cluster, b"").cursor
    key = grow(cluster, N4)
    remove(cluster, N4)
    assert resume(cluster, cursor) == {key}


def displace_an_owner(cluster: MembershipCluster, how: str) -> list[list[set[NodeId]]]:
    """Begin a change. Return the owners of each key before it, and then those after it."""
    if how == "join":
        cluster.add(N6)
        cluster.join(N1, N6)
    else:
        cluster.admin(N1, "weight", N1, 3.0)
    rings, partitions = cluster.cores[N1].topology.rings.both, [cluster.place(k)[0] for k in KEYS]
    return [[{*ring.preference_list(at, 3)} for at in partitions] for ring in rings]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["join", "weight"])
@pytest.mark.parametrize("polls_between", [0, 3])
def test_a_stream_ends_if_a_lagging_owner_is_displaced_and_the_others_leave(how, polls_between):
    cluster, rehearsal = (MembershipCluster(5, partitions=32, sloppy=False) for _ in range(2))
    key, (lagging,), (first, second) = next(
        (key, old - new, sorted(old & new))
        for key, old, new in zip(KEYS, *displace_an_owner(rehearsal, how), strict=True)
        if len(old - new) == 1 and N1 not in old
    )
    cursor = ask(cluster, b"").cursor
    cluster.stop(lagging)
    cluster.pass_ms(500)
    cluster.put_ok(first, key, b"new")
    displace_an_owner(cluster, how)
    settle(cluster)
    cluster.start(lagging)
    remove(cluster, first)
    cluster.stop(second)
    cluster.pass_ms(500)
    for _ in range(polls_between):
        page = ask(cluster, cursor)
        assert not page.keys
        cursor = page.cursor
    cluster.admin(N1, "leave", second)
    settle(cluster)
    assert cluster.read(N1, key) == (b"new",)
    assert resume(cluster, cursor) == Code.CURSOR_TOO_OLD


@pytest.mark.slow
def test_a_saved_cursor_ends_if_the_new_owners_of_a_write_were_all_rebuilt() -> None:
    cluster = MembershipCluster(partitions=32)
    cursor = ask(cluster, b"").cursor
    grow(cluster, N4, N5, N6)
    for node in (N4, N5, N6):
        cluster.lose_disk(node, cluster.cores[N1].topology)
        settle(cluster)
    assert resume(cluster, cursor) == Code.CURSOR_TOO_OLD


@pytest.mark.slow
def test_a_saved_strong_cursor_ends_if_a_majority_came_and_went() -> None:
    cluster = MembershipCluster(partitions=32)
    cursor = ask(cluster, b"", STRONG).cursor
    grow(cluster, N4, N5)
    assert resume(cluster, cursor, STRONG) == set()
    remove(cluster, N4, N5)
    assert resume(cluster, cursor, STRONG) == Code.CURSOR_TOO_OLD


@pytest.mark.slow
def test_a_saved_cursor_reads_the_joined_nodes_after_an_old_one_has_left() -> None:
    """The node that takes over from the old one does not report what it has copied."""
    cluster = MembershipCluster(founding=4, partitions=32)
    cursor = ask(cluster, b"").cursor
    first = grow(cluster, N5, N6)
    for key in KEYS:
        cluster.put_ok(N1, key, b"new")
    remove(cluster, N2)
    assert resume(cluster, cursor) == {first, *KEYS}


@pytest.mark.slow
def test_a_saved_cursor_survives_the_new_disk_of_one_joined_node() -> None:
    cluster = MembershipCluster(partitions=32)
    cursor = ask(cluster, b"").cursor
    keys = {grow(cluster, N4, N5, N6), grow(cluster, N7)}
    cluster.lose_disk(N7, cluster.cores[N1].topology)
    settle(cluster)
    assert resume(cluster, cursor) == keys


@pytest.mark.slow
def test_joins_do_not_expose_a_periodic_consumer() -> None:
    cluster = MembershipCluster(partitions=32)
    cursor = ask(cluster, b"").cursor
    grow(cluster, N4, N5)
    cursor = ask(cluster, ask(cluster, cursor).cursor).cursor
    key = grow(cluster, N6)
    assert resume(cluster, cursor) == {key}


@pytest.mark.slow
def test_an_epoch_has_no_former_logs_while_the_last_release_must_read_it() -> None:
    cluster = MembershipCluster(founding=4, old_release=(N2, N3))
    remove(cluster, N4)
    history = cluster.cores[N1].topology.history
    assert history.former is None
    assert len(history.to_value()) == 8


def test_the_history_keeps_the_latest_former_log_of_each_node() -> None:
    ring = MembershipCluster().cores[N1].topology.ring
    history = RingHistory(former=()).add_former([N1, N2], ring, 3).add_former(["n1+1"], ring, 5)
    assert history.former == (FormerLog(N2, "", 3), FormerLog("n1+1", "", 5))
    assert RingHistory.from_value(history.to_value()) == history
    many = [f"m{number}" for number in range(FORMER_LOGS_MAX)]
    assert [log.member for log in history.add_former(many, ring, 7).former] == many
