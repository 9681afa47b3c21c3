"""Every version of a strong item is found again: overwritten, undecided at first, or forgotten."""

from itertools import count
from typing import Any

import pytest
from kernel_cluster import CLIENT, KernelCluster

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
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, TableId
from dynamo.storage.memory import register_writes
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.strong import acceptor_store as acceptors
from dynamo.strong import register
from dynamo.strong.acceptor_store import Acceptors
from dynamo.strong.register import ANY_VERSION, encode_register

LEDGER, KEY = TableId(8), b"k"
NONE = (0, 0, "")


class Followed(KernelCluster):
    """Three nodes, writers of one strong item, and who follows it since it was written first."""

    def __init__(self) -> None:
        super().__init__()
        self.numbers = count(1000)
        self.changed("n1", b"1")
        self.cursor = self.watch("n1", b"").cursor
        self.changed("n1", b"2")

    def change(self, at: str, payload: bytes | None, ttl_ms: int = 0) -> int:
        id = next(self.numbers)
        change = ANY_VERSION, payload, self.operation(), False, ttl_ms
        self.hear(at, StrongPut(STRONG_PUT, id, 0, 0, LEDGER, KEY, b"", *change))
        return id

    def changed(self, at: str, *payloads: bytes | None) -> None:
        """All at once."""
        ids = [self.change(at, payload) for payload in payloads]
        self.settle()
        assert all(isinstance(self.answers[id], StrongResponse) for id in ids)

    def watch(self, at: str, cursor: bytes) -> WatchResponse:
        id = next(self.numbers)
        self.hear(at, Watch(WATCH, id, 200, LEDGER, cursor))
        self.pass_ms(250)
        answer = self.answers[id]
        assert isinstance(answer, WatchResponse)
        return answer

    def ask(self, at: str, known: Any = NONE) -> Any:
        """What came since, as far as owners have accepted anything."""
        marks, id = self.watch(at, self.cursor).marks, next(self.numbers)
        asked = self.cursor, known, marks[0]
        self.hear(at, StrongVersions(STRONG_VERSIONS, id, 0, 0, LEDGER, KEY, b"", *asked), CLIENT)
        self.pass_ms(300)
        return self.answers[id]

    def told(self, at: str) -> list[tuple[int, bytes | None]]:
        """The same, asked until there is no more."""
        told: list[tuple[int, bytes | None]] = []
        answer = self.ask(at)
        while True:
            assert isinstance(answer, VersionsResponse), answer
            told += answer.versions
            if not answer.left:
                return told
            answer = self.ask(at, answer.upto)


def test_every_version_is_told_whoever_is_asked_and_whatever_was_restarted() -> None:
    cluster = Followed()
    cluster.changed("n2", b"3", b"4", None)
    cluster.changed("n3", b"6")
    cluster.stop("n1")
    cluster.start("n1")
    cluster.crash("n2")
    cluster.start("n2")
    expected = [(2, b"2"), (3, b"3"), (4, b"4"), (5, None), (6, b"6")]
    assert all(cluster.told(node) == expected for node in ("n1", "n2", "n3"))


def test_owners_that_are_far_away_are_waited_for() -> None:
    cluster = Followed()
    marks, id = cluster.watch("n1", cluster.cursor).marks, next(cluster.numbers)
    for other in ("n2", "n3"):
        cluster.hold(other, "n1")
    asked = LEDGER, KEY, b"", cluster.cursor, NONE, marks[0]
    cluster.hear("n1", StrongVersions(STRONG_VERSIONS, id, 0, 0, *asked), CLIENT)
    cluster.pass_ms(250)
    assert id not in cluster.answers
    cluster.release()
    assert cluster.answers[id].versions == ((2, b"2"),)


def test_that_a_value_has_ended_is_told_as_its_deletion_would_be() -> None:
    cluster = Followed()
    cluster.change("n1", b"3", 1000)
    cluster.settle()
    cluster.now_ms += 2000
    cluster.changed("n2", b"5")
    assert cluster.told("n3") == [(2, b"2"), (3, b"3"), (4, None), (5, b"5")]


def test_what_one_owner_has_accepted_goes_with_the_next_change_until_that_is_decided() -> None:
    cluster = Followed()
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
    assert cluster.told("n3") == [(2, b"2"), (3, b"3"), (4, b"4")]


def test_what_is_open_is_decided_before_it_is_passed_over() -> None:
    """Somebody has said that he accepted it, and will not say so again."""
    cluster = Followed()
    for other in ("n2", "n3"):
        cluster.hold("n1", other)
    cluster.change("n1", b"3")
    cluster.settle()
    cluster.wires.clear()
    cluster.held.clear()
    assert cluster.told("n2") == [(2, b"2"), (3, b"3")]


def test_only_so_many_changes_go_with_one_round(monkeypatch: pytest.MonkeyPatch) -> None:
    for limit, most in (("STEPS_MAX", 2), ("STEPS_BYTES_MAX", 5)):
        with monkeypatch.context() as patch:
            patch.setattr(register, limit, most)
            cluster = Followed()
            cluster.sent.clear()
            payloads = [b"%d" % number for number in range(3, 13)]
            cluster.changed("n1", *payloads)
            assert cluster.sent["AcceptRequest"] >= 2 * 3
            assert [payload for _, payload in cluster.told("n1")] == [b"2", *payloads]


def test_a_long_way_is_told_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acceptors, "LINKS_BYTES_MAX", 400)
    cluster = Followed()
    for number in range(3, 20):
        cluster.changed("n1", b"%d" % number)
    assert cluster.ask("n1").left
    assert [number for number, _ in cluster.told("n1")] == [*range(2, 20)]


def test_what_is_not_remembered_any_more_is_said(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(register_writes, "REGISTERS_BYTES_MAX", 2000)
    cluster = Followed()
    for number in range(3, 20):
        cluster.changed("n1", b"%d" % number)
    answer = cluster.ask("n1")
    assert isinstance(answer, Failed)
    assert answer.code == Code.CURSOR_TOO_OLD


def test_who_takes_another_value_before_the_first_is_on_disk_has_not_voted_for_that() -> None:
    """It would have said that it has it, and could never show it."""
    store = MemoryEngine()
    owner = Acceptors(1, Actor("n1/a"), store, lambda _: "", [])
    ask = owner.handlers()[AcceptRequest]
    for counter in (1, 5):
        value = encode_register(register.Register(counter))
        ballot = (1, counter, f"p{counter}")
        asked = AcceptRequest(
            ACCEPT_REQUEST, counter, ItemKey(bytes(9)), ballot, value, counter + 1
        )
        assert ask(NodeId("n2"), asked, Instant(0.0, 0)) == []
    group = store.take_group()
    assert group is not None
    tokens: list[Any] = store.synced(group)
    said = [send.message for token in tokens for send in token.then(0.0)]
    assert [(message.kind, message.id) for message in said] == [(BALLOT_REJECTED, 1), (ACCEPTED, 5)]
