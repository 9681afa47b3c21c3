"""A node's side of continuous backups: leases, holds and pages."""

from typing import Any

import pytest

from dynamo.config import TableConfig
from dynamo.messages.archive import (
    FOLLOW_LOG,
    HOLD,
    HOLD_MS,
    MARK,
    MARK_LOG,
    READ_LOG,
    RENEW,
    REPORT_TRIAL,
    RESUME,
    FollowLog,
    MarkLog,
    ReadLog,
    ReportTrial,
)
from dynamo.model.keys import item_key
from dynamo.model.types import Instant
from dynamo.repair.backup.archive import (
    ARCHIVES_MAX,
    DELAYED_MAX,
    HELD,
    LEASE_MS,
    ArchiveService,
)
from dynamo.repair.backup.offers import LEASES_MAX
from dynamo.repair.handoff.hints import hint_key
from dynamo.storage.memory.engine import MemoryEngine

ORDERS = TableConfig("tx.orders", 1, conflict_rule="strong")


class Node:
    def __init__(self, store: MemoryEngine | None = None) -> None:
        self.store, self.now_ms = store or MemoryEngine(), 0.0
        self.service = ArchiveService(self.store, "n1/a", "log", 1, int, bytes, bool)

    def send(self, message: Any, client: int = 1) -> Any:
        now = Instant(self.now_ms, 0)
        sent = [*self.service.handlers()[type(message)](client, message, now)]
        while group := self.store.take_group():
            sent += [each for token in self.store.synced(group) for each in token.then(0)]
        return sent[0].message

    def follow(self, archiver: str = "a", client: int = 1, archive: str = "s3://b") -> Any:
        return self.send(FollowLog(FOLLOW_LOG, 1, archive, archiver), client)

    def mark(self, step: int, archiver: str = "a", client: int = 1) -> Any:
        return self.send(MarkLog(MARK_LOG, 1, "s3://b", archiver, step, "", 0, -1), client)


def test_the_oldest_running_archiver_has_the_lease() -> None:
    node = Node()
    assert node.follow("b", 2).archiver == "b"
    assert node.follow("c", 3).archiver == "b"
    assert node.follow("a", 1).archiver == node.mark(RENEW, "b", 2).archiver == "a"
    node.now_ms += LEASE_MS
    assert node.mark(RENEW, "c", 3).archiver == ""
    assert node.follow("c", 3).archiver == "c"


def test_archives_are_bounded_and_survive_a_restart() -> None:
    node = Node()
    for number in range(ARCHIVES_MAX):
        assert node.follow(archive=str(number)).archiver == "a"
    assert "dynamo backup stop" in repr(node.follow(archive="one more"))
    assert len(Node(node.store).service.status(0)["archives"]) == ARCHIVES_MAX


def test_trial_results_are_bounded_and_become_overdue_also_after_a_restart() -> None:
    node = Node()
    for number in range(ARCHIVES_MAX):
        node.send(ReportTrial(REPORT_TRIAL, 1, str(number), "damaged" * number, 1000))
    assert "dynamo backup stop" in repr(node.send(ReportTrial(REPORT_TRIAL, 1, "more", "", 1)))
    for service in (node.service, Node(node.store).service):
        assert service.status(0)["trials"]["1"] == {"failure": "damaged", "is_overdue": False}
        assert service.status(1001)["trials"]["0"] == {"failure": "", "is_overdue": True}


def test_only_recent_leases_are_continued() -> None:
    node, offers = Node(), []
    for client in range(LEASES_MAX + 1):
        node.follow(client=client)
        offers.append(node.mark(MARK, client=client))
    node = Node(node.store)
    reads = [ReadLog(READ_LOG, 1, each.stream, each.position, each.position, ()) for each in offers]
    assert [node.send(read).reaches for read in reads] == [False] + [True] * LEASES_MAX
    assert not node.send(reads[1]._replace(until_group=offers[2].position)).reaches


@pytest.mark.parametrize("end", ["resume", "timeout", "overflow", "disconnect"])
def test_a_hold_that_ends_early_is_reported(end: str) -> None:
    node, resumed = Node(), []
    node.follow()
    node.mark(HOLD)
    assert node.service.holds(ORDERS) == HELD
    assert not node.service.holds(TableConfig("stock", 2, conflict_rule="strong"))
    delayed = DELAYED_MAX + 1 if end == "overflow" else 3
    for number in range(delayed):
        assert not resumed
        node.service.delay(HELD, lambda number=number: resumed.append(number) or [])
    if end == "disconnect":
        node.service.client_disconnected(1)
    node.service.advance(set(), HOLD_MS if end == "timeout" else 0)
    assert node.mark(RESUME).was_held == (end == "resume")
    assert resumed == [*range(delayed)]


def test_a_page_has_last_records_and_removed_ones_but_no_metadata_or_other_tables() -> None:
    node, key, other = Node(), item_key(0, 1, b"k", b""), item_key(0, 2, b"k", b"")
    hint, start = hint_key("n2", key), node.follow().position
    for value in (b"1", b"2"):
        for each in (key, hint, other):
            node.store.put(each, value, None)
        node.store.put_meta("secret", value)
        node.mark(RENEW)
        node.store.delete(hint, None)
        node.mark(RENEW)
    page = node.send(ReadLog(READ_LOG, 1, "log", start, node.mark(RENEW).position, (1,)))
    assert sorted(page.items) == [(key, b"2"), (hint, b"1"), (hint, b"2")]
    assert not node.send(ReadLog(READ_LOG, 1, "another disk", start, page.upto, ())).reaches
