"""Change streams across crashes, restarts, disk loss, hints and log truncation."""

from typing import Any

import msgpack
import pytest
from clusters import disk_cluster
from clusters.disk_cluster import CART, SESSION, DiskCluster, done, small
from clusters.follower import Follower

from dynamo.coordination.reads import watch
from dynamo.errors import Code
from dynamo.messages.events import ClientGone
from dynamo.messages.kv import Failed
from dynamo.messages.stream import WATCH, ChangesResponse, Watch, WatchResponse
from dynamo.model.cursors import Cursor, decode_cursor, encode_cursor, wrap_cursor
from dynamo.model.types import Actor, TableId
from dynamo.replica import change_reader
from dynamo.testing.cluster.in_memory import CLIENT


def put(cluster: DiskCluster, at: str, *keys: bytes, value: bytes = b"value") -> None:
    for key in keys:
        done(cluster.put(at, key, value))


def test_any_node_reports_each_write_once() -> None:
    cluster = DiskCluster()
    follower = Follower(cluster)
    put(cluster, "n1", b"a", b"b")
    put(cluster, "n2", b"c")
    cluster.put("n1", b"of another table", b"value", table=SESSION)
    assert sorted(follower.page("n2")) == [b"a", b"b", b"c"]
    assert follower.page("n3") == []
    put(cluster, "n3", b"b", value=b"newer")
    assert follower.page("n3") == [b"b"]
    assert b"newer" in follower.shown[b"b"]


def test_a_deletion_is_a_change() -> None:
    cluster = DiskCluster()
    context = done(cluster.put("n1", b"a", b"value"))
    follower = Follower(cluster)
    done(cluster.put("n1", b"a", None, context))
    assert follower.page("n1") == [b"a"]
    assert follower.shown == {b"a": []}


def test_a_write_completes_a_long_poll() -> None:
    cluster = DiskCluster()
    follower = Follower(cluster)
    id = follower.begin("n1", 2000)
    cluster.pass_ms(1000)
    assert id not in cluster.answers
    put(cluster, "n2", b"a")
    cluster.pass_ms(50)
    assert len(cluster.answers[id].keys) == 1
    id = follower.begin("n1", 0)
    cluster.pass_ms(50)
    assert id in cluster.answers


def test_a_silent_member_delays_a_page_only_briefly() -> None:
    cluster = DiskCluster()
    id = Follower(cluster).begin("n1", 5000)
    cluster.hold("n3", "n1")
    put(cluster, "n2", b"a")
    cluster.pass_ms(watch.ANSWER_MS)
    assert id not in cluster.answers
    cluster.pass_ms(50)
    assert len(cluster.answers[id].keys) == 1


def test_an_answer_to_the_long_poll_counts_after_the_member_is_asked_again() -> None:
    cluster = DiskCluster()
    id = Follower(cluster).begin("n1", 5000)
    cluster.hold("n3", "n1")
    put(cluster, "n2", b"a")
    cluster.hold("n1", "n3")
    cluster.pass_ms(50)
    assert id not in cluster.answers
    cluster.held.remove(("n3", "n1"))
    cluster.settle()
    assert len(cluster.answers[id].keys) == 1


def test_a_member_crash_does_not_end_a_long_poll() -> None:
    cluster = DiskCluster()
    id = Follower(cluster).begin("n1", 5000)
    cluster.crash("n3")
    cluster.pass_ms(500)
    assert id not in cluster.answers
    put(cluster, "n2", b"a")
    cluster.pass_ms(50)
    assert len(cluster.answers[id].keys) == 1


def test_a_coordinator_crash_loses_no_change() -> None:
    cluster = DiskCluster()
    follower = Follower(cluster)
    id = follower.begin("n1", 2000)
    put(cluster, "n1", b"a")
    cluster.crash("n1")
    assert id not in cluster.answers
    put(cluster, "n2", b"b")
    assert sorted(follower.page("n2")) == [b"a", b"b"]
    put(cluster, "n3", b"c")
    cluster.start("n1")
    put(cluster, "n1", b"d")
    assert {b"c", b"d"} <= set(follower.page("n3"))


@pytest.mark.parametrize("clean", [True, False])
def test_a_cursor_outlives_a_restart_of_all_nodes(clean: bool) -> None:
    cluster = DiskCluster()
    put(cluster, "n1", *(b"old-%d" % number for number in range(50)))
    follower = Follower(cluster)
    put(cluster, "n1", b"a")
    for node in ("n1", "n2", "n3"):
        (cluster.stop if clean else cluster.crash)(node)
    for node in ("n1", "n2", "n3"):
        cluster.start(node)
    put(cluster, "n2", b"b")
    assert sorted(follower.page("n3")) == [b"a", b"b"]


@pytest.mark.compiled
@pytest.mark.slow
def test_a_rebuilt_node_rejoins_the_stream_without_reporting_copies() -> None:
    cluster = DiskCluster()
    put(cluster, "n1", *(b"old-%d" % number for number in range(20)))
    follower = Follower(cluster)
    put(cluster, "n1", b"a")
    cluster.lose_disk("n3")
    cluster.start("n3")
    assert follower.page("n3") == [b"a"]
    cluster.pass_ms(3000)
    assert follower.page("n3", 500) == []
    for node in ("n1", "n2"):
        cluster.lose_disk(node)
        cluster.start(node)
        cluster.pass_ms(3000)
        put(cluster, node, node.encode())
        assert follower.page(node) == [node.encode()]


@pytest.mark.compiled
@pytest.mark.slow
def test_a_strong_cursor_expires_when_only_one_owner_covers_it() -> None:
    cluster = DiskCluster()
    weak, strong = Follower(cluster), Follower(cluster, table=TableId(8))
    for node in ("n1", "n2"):
        cluster.lose_disk(node)
        cluster.start(node)
        cluster.pass_ms(3000)
    assert weak.page("n3") == []
    answer = strong.ask("n3")
    assert isinstance(answer, Failed)
    assert answer.code == Code.CURSOR_TOO_OLD


@pytest.mark.compiled
@pytest.mark.slow
def test_a_hinted_write_is_reported_after_handoff() -> None:
    config = small(5)
    cluster = DiskCluster(5, config)
    follower = Follower(cluster)
    owners = cluster.ring.owners[cluster.place(b"a")[0]][:3]
    away, others = owners[:2], [node for node in cluster.machines if node not in owners[:2]]
    for node in away:
        cluster.crash(node)
    put(cluster, owners[2], b"a")
    answer = follower.ask(others[-1])
    assert isinstance(answer, WatchResponse)
    follower.cursor = answer.cursor  # One owner cannot serve the quorum read of the value.
    for node in away:
        cluster.start(node)
    cluster.pass_ms(3000)
    assert follower.page(others[0]) == [b"a"]
    assert follower.shown == {b"a": [b"value"]}


def test_starting_a_stream_needs_a_quorum() -> None:
    """Otherwise a write that this one owner missed could be lost to the stream."""
    cluster = DiskCluster()
    for node in ("n2", "n3"):
        cluster.hold(node, "n1")
    id = cluster.next_id()
    cluster.feed_message("n1", Watch(WATCH, id, 0, CART, b""))
    cluster.pass_ms(250)
    assert cluster.answers[id].code == Code.NOT_SERVING


def test_a_cursor_expires_when_the_log_is_truncated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_cluster, "OPTIONS", disk_cluster.OPTIONS._replace(watch_writes_max=5))
    cluster = DiskCluster()
    follower = Follower(cluster)
    put(cluster, "n1", *(b"%d" % number for number in range(10)))
    answer: Any = follower.ask("n1")
    assert isinstance(answer, Failed)
    assert answer.code == Code.CURSOR_TOO_OLD


def test_refusals() -> None:
    cluster = DiskCluster()
    follower = Follower(cluster)
    for cursor, table, code in (
        (follower.cursor[:-1], CART, Code.INVALID_REQUEST),
        (wrap_cursor(msgpack.packb([7])), CART, Code.INVALID_REQUEST),
        (encode_cursor(decode_cursor(follower.cursor)._replace(epoch=99)), CART, Code.WRONG_RING),
        (encode_cursor(Cursor({Actor("n1/lost"): 7}, epoch=99)), CART, Code.CURSOR_TOO_OLD),
        (b"", 99, Code.UNKNOWN_TABLE),
    ):
        id = cluster.next_id()
        cluster.feed_message("n1", Watch(WATCH, id, 0, table, cursor))  # type: ignore[arg-type]
        cluster.settle()
        assert cluster.answers[id].code == code


def test_watches_per_coordinator_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = DiskCluster()
    follower = Follower(cluster)
    monkeypatch.setattr(watch, "WATCHES_MAX", 2)
    ids = [follower.begin("n1", 1000) for _ in range(3)]
    assert [id in cluster.answers for id in ids] == [False, False, True]
    assert cluster.answers[ids[2]].code == Code.OVERLOADED


def test_a_disconnected_client_frees_its_watch(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = DiskCluster()
    follower = Follower(cluster)
    monkeypatch.setattr(watch, "WATCHES_MAX", 1)
    abandoned = follower.begin("n1", 1000)
    cluster.feed("n1", ClientGone(CLIENT))
    assert isinstance(follower.ask("n1", 1000), WatchResponse)
    assert abandoned not in cluster.answers


def test_long_polls_per_member_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = DiskCluster()
    follower = Follower(cluster)
    monkeypatch.setattr(change_reader, "WAITING_MAX", 1)
    cluster.sent.clear()
    first, second = follower.begin("n1", 1000), follower.begin("n2", 1000)
    assert cluster.sent[ChangesResponse.__name__] == 2  # The local one is not sent.
    cluster.pass_ms(900)
    assert not {first, second} & cluster.answers.keys()  # Prevents a busy loop in the client.
    cluster.pass_ms(300)
    assert isinstance(cluster.answers[second], WatchResponse)


def test_polls_at_one_position_share_a_log_read(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = DiskCluster()
    follower = Follower(cluster)
    ids = [follower.begin("n1", 1000) for _ in range(20)]
    asked, answer = [], change_reader.ChangeReader._read_changes
    look = change_reader.ChangeReader
    monkeypatch.setattr(look, "_read_changes", lambda *a: asked.append(a) or answer(*a))
    cluster.pass_ms(100)
    assert 0 < len(asked) <= 3 * 10  # Once per node per 10 ms.
    put(cluster, "n3", b"a")
    cluster.pass_ms(50)
    assert all(len(cluster.answers[id].keys) == 1 for id in ids)


def test_idle_log_is_rarely_read_and_a_write_is_reported_at_once(monkeypatch) -> None:
    cluster = DiskCluster()
    id = Follower(cluster).begin("n1", 5000)
    reads, read = [], change_reader.ChangeReader._read_changes
    reader = change_reader.ChangeReader
    monkeypatch.setattr(reader, "_read_changes", lambda *a: reads.append(a) or read(*a))
    for _ in range(200):
        cluster.pass_ms(5)
    assert 0 < len(reads) <= 3 * 12
    put(cluster, "n3", b"a")
    cluster.pass_ms(50)
    assert len(cluster.answers[id].keys) == 1
