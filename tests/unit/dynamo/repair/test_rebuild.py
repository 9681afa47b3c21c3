"""Source selection and paging in a rebuild after a disk loss."""

from itertools import count
from typing import Any

import pytest
from fakes.fixed_governor import CountedJob

from dynamo.config import TableConfig
from dynamo.messages.events import Send
from dynamo.messages.kv import REPLICA_PAGE, ReplicaPage, ReplicaScan
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.repair.recovery.image_merge import IMAGE_RETRY_MS, ImageMerge
from dynamo.repair.recovery.rebuild import (
    FULL_RETRY_MS,
    IDLE_SCANS_MAX,
    RETRY_MS,
    SCAN_TIMEOUT_MS,
    SCANS_MAX,
    Rebuild,
    Rebuilt,
)
from dynamo.repair.recovery.reverted_disks import RevertedDisks
from dynamo.ring.ring import Member, Ring
from dynamo.storage.memory.engine import MemoryEngine

NAMES = tuple(NodeId(f"n{number}") for number in range(1, 6))
ME = NAMES[0]
PAUSE_MS = 5.0
P0 = PartitionId(0)
ONE = TableConfig("one", TableId(1), 3, 2, 2)


class World:
    """Rebuild of n1 in a ring of which every partition lists n1, n2, … in this order."""

    def __init__(
        self, nodes: int, partitions: int, *tables: TableConfig, kind: type[Rebuild] = Rebuild
    ) -> None:
        names = NAMES[:nodes]
        members = tuple(Member(name, name, "", 1.0) for name in names)
        most = max(table.n for table in tables)
        ring = Ring(1, partitions, members, (names,) * partitions, most)
        missing = frozenset(PartitionId(number) for number in range(partitions))
        ids = count(4, 4)
        self.rebuild = kind(ME, ring, tables, missing, lambda: next(ids), lambda: self.has_room)
        self.rebuild.job, self.has_room = CountedJob(), True
        self.rebuild.on_copied = lambda partition, sources: None
        self.up = set(names[1:])
        self.now_ms = 0.0
        self.requests: list[tuple[NodeId, ReplicaScan]] = []

    def advance(self, ms: float = 0.0) -> None:
        self.now_ms += ms
        self._take(self.rebuild.advance(self.up, self.now_ms))

    def page(
        self, node: NodeId, *keys: bytes, last: bool = True, whole: bool = True
    ) -> list[Rebuilt]:
        """The node answers the newest scan that was asked of it."""
        id = next(scan.id for to, scan in reversed(self.requests) if to == node)
        items = tuple((ItemKey(key), b"record") for key in keys)
        page = ReplicaPage(REPLICA_PAGE, id, items, last, whole)
        effects = self.rebuild.page(node, page, self.now_ms)
        rebuilt = self._take(effects)
        self._take(self.rebuild.advance(self.up, self.now_ms))
        return rebuilt

    def sources(self, partition: int = 0) -> list[NodeId]:
        return [node for node, scan in self.requests if scan.partition == partition]

    def _take(self, effects: list[Any]) -> list[Rebuilt]:
        self.requests += [(e.to, e.message) for e in effects if isinstance(e, Send)]
        return [effect for effect in effects if isinstance(effect, Rebuilt)]


@pytest.mark.parametrize(
    ("n", "w", "sources"), [(3, 1, 2), (3, 2, 2), (3, 3, 1), (5, 2, 4), (5, 3, 3), (5, 5, 1)]
)
def test_copies_from_n_minus_w_plus_one_sources(n: int, w: int, sources: int) -> None:
    """N-W+1 of the co-owners, or all of them: W=1 promises nothing for a lost disk."""
    world = World(n, 1, TableConfig("one", TableId(1), n, 1, w))
    world.advance()
    for number in range(sources):
        assert world.rebuild.is_missing(P0)
        rebuilt = world.page(world.sources()[-1])
        assert rebuilt == ([Rebuilt(P0)] if number == sources - 1 else [])
    assert len(set(world.sources())) == sources
    assert not world.rebuild.missing()
    assert world.rebuild.deadline() is None


def test_every_table_gets_its_own_sources() -> None:
    """n4 and n5 own the wide table only: what the narrow one needs, n2 and n3 have."""
    narrow = TableConfig("narrow", TableId(1), 3, 2, 2)
    wide = TableConfig("wide", TableId(2), 5, 3, 3)
    world = World(5, 1, narrow, wide)
    world.up = {NodeId("n3"), NodeId("n4"), NodeId("n5")}
    world.advance()
    for name in ("n3", "n4", "n5"):
        assert world.page(NodeId(name)) == []
    assert world.rebuild.is_missing(P0)
    world.up.add(NodeId("n2"))
    world.advance(RETRY_MS)
    assert world.page(NodeId("n2")) == [Rebuilt(P0)]


def test_pages_follow_each_other_by_key() -> None:
    world = World(3, 1, ONE)
    world.advance()
    world.page(NodeId("n2"), b"a", b"b", last=False)
    world.advance(PAUSE_MS)
    world.page(NodeId("n2"), b"c", last=False)
    world.advance(PAUSE_MS)
    afters = [scan.after for _, scan in world.requests]
    assert afters == [b"", b"b", b"c"]
    assert world.sources() == ["n2", "n2", "n2"]


def test_the_next_page_waits_for_the_next_step() -> None:
    world = World(3, 1, ONE)
    world.advance()
    world.rebuild.job = CountedJob(checks=0)
    world.page(NodeId("n2"), b"a", last=False)
    assert (len(world.requests), world.rebuild.deadline()) == (1, world.now_ms)
    world.rebuild.job = CountedJob()
    world.advance()
    assert [scan.after for _, scan in world.requests] == [b"", b"a"]


def test_paused_scan_counts_toward_the_limit() -> None:
    world = World(3, SCANS_MAX + 1, ONE)
    world.advance()
    for _ in range(SCANS_MAX):
        world.page(NodeId("n2"), b"a", last=False)
    assert len({scan.partition for _, scan in world.requests}) == SCANS_MAX


def test_source_lost_during_a_pause_is_replaced() -> None:
    world = World(3, 1, ONE)
    world.advance()
    world.rebuild.job.checks = 0
    world.page(NodeId("n2"), b"a", last=False)
    world.up.remove(NodeId("n2"))
    world.rebuild.job = CountedJob()
    world.advance(PAUSE_MS)
    assert [(node, scan.after) for node, scan in world.requests] == [("n2", b""), ("n3", b"")]


def test_concurrent_scans_are_bounded() -> None:
    world = World(3, 8, ONE)
    world.advance()
    assert len(world.requests) == SCANS_MAX
    assert {scan.partition for _, scan in world.requests} == set(range(SCANS_MAX))


def test_rebuilding_source_does_not_count() -> None:
    world = World(3, 1, ONE)
    world.advance()
    world.page(NodeId("n2"), b"a", whole=False)
    world.page(NodeId("n3"), b"a")
    assert world.rebuild.is_missing(P0)


def test_source_rebuilding_at_an_early_page_does_not_count() -> None:
    """Records that it receives behind the cursor would be missed."""
    world = World(3, 1, ONE)
    world.advance()
    world.page(NodeId("n2"), b"a", last=False, whole=False)
    assert world.sources() == ["n2", "n3"], "n2 is left alone for a while"
    world.page(NodeId("n3"), b"a")
    assert world.rebuild.is_missing(P0)
    world.advance(RETRY_MS)
    assert world.requests[-1] == (NodeId("n2"), world.requests[-1][1]._replace(after=b""))


def test_rebuilding_source_is_retried_after_a_pause() -> None:
    """Two nodes that rebuild at once must not keep each other busy, nor starve each other."""
    world = World(3, 1, ONE)
    world.advance()
    world.page(NodeId("n2"), whole=False)
    assert world.sources() == ["n2", "n3"]
    world.page(NodeId("n3"))
    assert world.sources() == ["n2", "n3"], "n2 was asked a moment ago"
    assert world.rebuild.deadline() == world.now_ms + RETRY_MS
    world.advance(RETRY_MS)
    assert world.sources() == ["n2", "n3", "n2"]
    assert world.page(NodeId("n2")) == [Rebuilt(P0)]


def test_reconnected_source_is_scanned_from_the_start() -> None:
    world = World(3, 1, ONE)
    world.up = {NodeId("n2")}
    world.advance()
    world.page(NodeId("n2"), b"a", last=False)
    world.up = set()
    world.advance()
    world.up = {NodeId("n2")}
    world.advance()
    assert world.requests[-1][1].after == b""


@pytest.mark.parametrize("elapsed_ms", [0, PAUSE_MS], ids=["paused", "requested"])
def test_no_scan_continues_on_a_source_that_may_have_another_disk(elapsed_ms: float) -> None:
    """The link is back before the rebuild's next step."""
    world = World(3, 1, ONE)
    world.advance()
    world.rebuild.job.checks = 0
    world.page(NAMES[1], b"a", last=False)
    world.rebuild.job = CountedJob()
    if elapsed_ms:
        world.advance(elapsed_ms)
    world.rebuild.lost(NAMES[1], "reset", world.now_ms)
    world.requests.clear()
    world.advance(SCAN_TIMEOUT_MS + 1)
    assert [scan.after for _, scan in world.requests] == [b""]


def test_images_that_take_minutes_to_read_are_each_read_once() -> None:
    world, merged = World(5, 1, TableConfig("one", TableId(1), 5, 3, 3), kind=ImageMerge), []
    disks = RevertedDisks(
        ME, "b", MemoryEngine(), has_recovered=lambda: False, is_owner=lambda: True
    )
    disks.members.update(NAMES)
    disks.mergeable.update(NAMES)
    world.rebuild.attach(disks, has_strong_tables=True, has_consent=False, on_merged=merged.append)
    world.advance()
    for _ in NAMES[1:]:
        assert not merged
        world.now_ms += 2 * IMAGE_RETRY_MS
        world.page(world.sources()[-1], whole=False)
    assert merged == [P0]


def test_scan_times_out() -> None:
    world = World(3, 1, ONE)
    world.advance()
    world.advance(SCAN_TIMEOUT_MS)
    assert len(world.requests) == 1
    world.advance(1.0)
    assert len(world.requests) == 2


def test_retries_while_no_source_is_linked() -> None:
    world = World(3, 1, ONE)
    world.up = set()
    world.advance()
    assert not world.requests
    assert world.rebuild.deadline() == RETRY_MS


def test_unexpected_page_is_ignored() -> None:
    world = World(3, 1, ONE)
    world.advance()
    id = world.requests[0][1].id
    page = ReplicaPage(REPLICA_PAGE, id, (), True, True)
    assert not world.rebuild.waits_for(NodeId("n3"), id)
    assert world.rebuild.page(NodeId("n3"), page, 0.0) == []
    assert world.rebuild.waits_for(NodeId("n2"), id), "the right answer still counts"
    late = ReplicaPage(REPLICA_PAGE, id + 400, (), True, True)
    assert world.rebuild.page(NodeId("n2"), late, 0.0) == []


def test_missing_partitions_are_listed() -> None:
    world = World(3, 4, ONE)
    assert world.rebuild.missing_partitions() == (0, 1, 2, 3)
    assert world.rebuild.total == 4


def test_an_idle_node_copies_more_partitions_at_once() -> None:
    world = World(3, 16, ONE)
    world.rebuild.job.governor.has_clients = False
    world.advance()
    assert len(world.requests) == IDLE_SCANS_MAX


def test_a_scan_keeps_its_place_while_the_store_is_full() -> None:
    world = World(3, 1, ONE)
    world.advance()
    world.has_room = False
    world.page(NAMES[1], b"a", last=False)
    world.advance(SCAN_TIMEOUT_MS)
    assert len(world.requests) == 1
    world.has_room = True
    world.advance(FULL_RETRY_MS)
    assert [scan.after for _, scan in world.requests] == [b"", b"a"]


def test_a_source_that_takes_half_a_minute_per_page_is_read_once() -> None:
    world = World(3, 1, ONE)
    world.advance()
    for number in range(1, 250):
        waited_s = 0
        while waited_s < 30:
            assert world.now_ms < (number + 2) * 31_000
            sent = len(world.requests)
            world.advance(1000)
            waited_s = waited_s + 1 if len(world.requests) == sent else 0
        world.page(NAMES[1], b"%03d" % number, last=False)
    assert [scan.after for _, scan in world.requests[4:]] == [b"%03d" % n for n in range(1, 250)]


def test_a_late_page_is_requested_again_and_a_hung_source_is_passed_over() -> None:
    world = World(3, 1, ONE)
    world.advance()
    world.page(NAMES[1], b"a", last=False)
    for _ in range(82):
        world.advance(1000)
    asked = [(node, scan.after) for node, scan in world.requests[1:]]
    assert asked == [*[(NAMES[1], b"a")] * 4, (NAMES[2], b"")]
