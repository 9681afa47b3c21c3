"""The version history of a strong item."""

from itertools import count
from typing import Any

import pytest
from clusters import disk_cluster
from clusters.disk_cluster import CLIENT, DiskCluster
from clusters.membership_cluster import N1, MembershipCluster

from dynamo.errors import Code
from dynamo.messages.kv import Failed
from dynamo.messages.stream import WATCH, Watch, WatchResponse
from dynamo.messages.strong import (
    ACCEPT_REQUEST,
    ACCEPTED,
    BALLOT_REJECTED,
    STRONG_PUT,
    AcceptRequest,
    StrongPut,
    StrongResponse,
)
from dynamo.messages.versions import STRONG_VERSIONS, StrongVersions, VersionsResponse
from dynamo.model.cursors import decode_cursor, encode_cursor, node_of
from dynamo.model.types import Actor, Instant, NodeId, TableId
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.strong import acceptor_store, register
from dynamo.strong.acceptor_store import AcceptorStore
from dynamo.strong.gc.floors import Floors
from dynamo.strong.register import ANY_VERSION, encode_register

LEDGER, KEY = TableId(8), b"k"
NONE = (0, 0, "")


class WatchedCluster(DiskCluster):
    """Three nodes, one strong item, and a cursor after its first version."""

    def __init__(self) -> None:
        super().__init__()
        self.numbers = count(1000)
        self.commit("n1", b"1")
        self.cursor = self.watch("n1", b"").cursor
        self.commit("n1", b"2")

    def change(self, at: str, payload: bytes | None, ttl_ms: int = 0) -> int:
        id = next(self.numbers)
        change = ANY_VERSION, payload, self.operation(), False, ttl_ms
        self.feed_message(at, StrongPut(STRONG_PUT, id, 0, 0, LEDGER, KEY, b"", *change))
        return id

    def commit(self, at: str, *payloads: bytes | None) -> None:
        """Write the payloads concurrently and wait for them."""
        ids = [self.change(at, payload) for payload in payloads]
        self.settle()
        assert all(isinstance(self.answers[id], StrongResponse) for id in ids)

    def watch(self, at: str, cursor: bytes) -> WatchResponse:
        id = next(self.numbers)
        self.feed_message(at, Watch(WATCH, id, 200, LEDGER, cursor))
        self.pass_ms(250)
        answer = self.answers[id]
        assert isinstance(answer, WatchResponse)
        return answer

    def ask(self, at: str, known: Any = NONE) -> Any:
        """Request one page of versions after the cursor."""
        marks, id = self.watch(at, self.cursor).marks, next(self.numbers)
        request = self.cursor, known, marks[0]
        self.feed_message(
            at, StrongVersions(STRONG_VERSIONS, id, 0, 0, LEDGER, KEY, b"", *request), CLIENT
        )
        self.pass_ms(300)
        return self.answers[id]

    def follow(self, at: str) -> list[tuple[int, bytes | None]]:
        """Return the versions after the cursor, and move the cursor past them."""
        page = self.watch(at, self.cursor)
        versions = list(self.ask(at).versions) if page.keys else []
        self.cursor = page.cursor
        return versions + self.follow(at) if page.left else versions

    def drop_position(self, node: str, *, is_named: bool) -> None:
        """Give the cursor a position that the node cannot resume, or none, as if it was down."""
        cursor = decode_cursor(self.cursor)
        numbers = {actor: at for actor, at in cursor.numbers.items() if node_of(actor) != node}
        if is_named:
            numbers = dict.fromkeys(cursor.numbers, 1 << 50) | numbers
        self.cursor = encode_cursor(cursor._replace(numbers=numbers))

    def history(self, at: str) -> list[tuple[int, bytes | None]]:
        """Return all versions after the cursor."""
        history: list[tuple[int, bytes | None]] = []
        answer = self.ask(at)
        while True:
            assert isinstance(answer, VersionsResponse), answer
            history += answer.versions
            if not answer.left:
                return history
            answer = self.ask(at, answer.upto)


def test_history_is_complete_after_restarts() -> None:
    cluster = WatchedCluster()
    cluster.commit("n2", b"3", b"4", None)
    cluster.commit("n3", b"6")
    cluster.stop("n1")
    cluster.start("n1")
    cluster.crash("n2")
    cluster.start("n2")
    expected = [(2, b"2"), (3, b"3"), (4, b"4"), (5, None), (6, b"6")]
    assert all(cluster.history(node) == expected for node in ("n1", "n2", "n3"))


def test_slow_owners_are_awaited() -> None:
    cluster = WatchedCluster()
    marks, id = cluster.watch("n1", cluster.cursor).marks, next(cluster.numbers)
    for other in ("n2", "n3"):
        cluster.hold(other, "n1")
    request = LEDGER, KEY, b"", cluster.cursor, NONE, marks[0]
    cluster.feed_message("n1", StrongVersions(STRONG_VERSIONS, id, 0, 0, *request), CLIENT)
    cluster.pass_ms(250)
    assert id not in cluster.answers
    cluster.release()
    assert cluster.answers[id].versions == ((2, b"2"),)


def test_expiry_appears_as_a_delete() -> None:
    cluster = WatchedCluster()
    cluster.change("n1", b"3", 1000)
    cluster.settle()
    cluster.now_ms += 2000
    cluster.commit("n2", b"5")
    assert cluster.history("n3") == [(2, b"2"), (3, b"3"), (4, None), (5, b"5")]


def test_minority_value_is_carried_by_the_next_change() -> None:
    cluster = WatchedCluster()
    for other in ("n2", "n3"):
        cluster.hold("n1", other)
    cluster.change("n1", b"3")
    cluster.settle()
    cluster.wires.clear()
    cluster.held.clear()
    cluster.hold("n3", "n2")  # so n2 hears of it from the only one that has it
    cluster.change("n2", b"4")
    cluster.settle()
    cluster.release()
    cluster.lose_disk("n1")
    assert cluster.history("n3") == [(2, b"2"), (3, b"3"), (4, b"4")]


def test_undecided_value_is_settled() -> None:
    """The watch reports an accepted value only once."""
    cluster = WatchedCluster()
    for other in ("n2", "n3"):
        cluster.hold("n1", other)
    cluster.change("n1", b"3")
    cluster.settle()
    cluster.wires.clear()
    cluster.held.clear()
    assert cluster.history("n2") == [(2, b"2"), (3, b"3")]


@pytest.mark.parametrize("is_named", [True, False])
def test_a_write_under_way_at_a_rejoining_owner_is_delivered(is_named: bool) -> None:
    """Only n1 has the write when it skips to the end of its log. n2 decides it, and is lost."""
    cluster = WatchedCluster()
    cluster.commit("n1", b"3")
    assert cluster.follow("n3") == [(2, b"2"), (3, b"3")]
    cluster.hold("n1", "n2")
    cluster.hold("n1", "n3")
    cluster.change("n1", b"4")
    cluster.settle()
    cluster.wires = [wire for wire in cluster.wires if wire.to != "n3"]
    cluster.held.remove(("n1", "n3"))
    cluster.drop_position("n1", is_named=is_named)
    delivered = cluster.follow("n3")
    cluster.release()
    cluster.pass_ms(300)
    cluster.lose_disk("n2")
    cluster.commit("n1", b"5")
    assert dict(delivered + cluster.follow("n3")) == {4: b"4", 5: b"5"}


@pytest.mark.parametrize("is_named", [True, False])
def test_a_rejoining_owner_repeats_no_version(is_named: bool) -> None:
    cluster = WatchedCluster()
    assert cluster.follow("n3") == [(2, b"2")]
    cluster.drop_position("n1", is_named=is_named)
    assert cluster.follow("n3") == []
    assert cluster.watch("n3", cluster.cursor).keys == ()
    assert cluster.watch("n3", b"").keys == (), "a new stream starts after these writes"


def test_changes_per_round_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    for limit, most in (("STEPS_MAX", 2), ("STEPS_BYTES_MAX", 5)):
        with monkeypatch.context() as patch:
            patch.setattr(register, limit, most)
            cluster = WatchedCluster()
            cluster.sent.clear()
            payloads = [b"%d" % number for number in range(3, 13)]
            cluster.commit("n1", *payloads)
            assert cluster.sent["AcceptRequest"] >= 2 * 3
            assert [payload for _, payload in cluster.history("n1")] == [b"2", *payloads]


@pytest.mark.compiled
@pytest.mark.slow
def test_long_history_is_paged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acceptor_store, "LINKS_BYTES_MAX", 400)
    cluster = WatchedCluster()
    for number in range(3, 20):
        cluster.commit("n1", b"%d" % number)
    assert cluster.ask("n1").left
    assert [number for number, _ in cluster.history("n1")] == [*range(2, 20)]


def test_evicted_history_reports_cursor_too_old(monkeypatch: pytest.MonkeyPatch) -> None:
    options = disk_cluster.OPTIONS._replace(watch_bytes_max=2000)
    monkeypatch.setattr(disk_cluster, "OPTIONS", options)
    cluster = WatchedCluster()
    for number in range(3, 20):
        cluster.commit("n1", b"%d" % number)
    answer = cluster.ask("n1")
    assert isinstance(answer, Failed)
    assert answer.code == Code.CURSOR_TOO_OLD


def test_value_replaced_before_the_sync_is_not_acknowledged() -> None:
    """It could never return the replaced value from its log."""
    store = MemoryEngine()
    state = MembershipCluster().cores[N1].kernel.state
    owner = AcceptorStore(
        state,
        Actor("n1/a"),
        store,
        lambda _: "",
        [],
        Floors(store, bool),
        on_accept=lambda *_: None,
        admit_prepares=lambda source, requests, now_ms: requests,
    )
    ask = owner.handlers()[AcceptRequest]
    for counter in (1, 5):
        value = encode_register(register.Register(counter))
        ballot = (1, counter, f"p{counter}")
        request = AcceptRequest(
            ACCEPT_REQUEST, counter, state.place(LEDGER, b"k", b"")[1], ballot, value, counter + 1
        )
        assert ask(NodeId("n2"), request, Instant(0.0, 0)) == []
    group = store.take_group()
    assert group is not None
    tokens: list[Any] = store.synced(group)
    responses = [send.message for token in tokens for send in token.then(0.0)]
    assert [(message.kind, message.id) for message in responses] == [
        (BALLOT_REJECTED, 1),
        (ACCEPTED, 5),
    ]
