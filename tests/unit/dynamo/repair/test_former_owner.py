"""A former owner deletes records only after all owners have them durably."""

from collections.abc import Callable
from dataclasses import replace

import pytest
from clusters.hint_holder import N1, N2, N3, N10, RING, TABLE, damage, key_of, record_of
from fakes.fixed_governor import FixedGovernor

from dynamo.config import TableConfig
from dynamo.coordination.request_ids import FORMER_OWNER_HANDOFF, RequestIds
from dynamo.kernel.scheduler import Scheduler
from dynamo.limits import NodeLimits
from dynamo.messages.events import Send
from dynamo.messages.kv import REPLICA_GET, REPLICA_PUT, ReplicaGet, ReplicaPut
from dynamo.metrics import Metrics
from dynamo.model.keys import register_key
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.ports import MEMORY_FULL
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.repair.handoff import former_owner
from dynamo.repair.handoff.former_owner import (
    PAGE_ROWS_MAX,
    PAUSE_MS,
    RESPONSE_TIMEOUT_MS,
    RETRY_MS,
    FormerOwnerHandoff,
)
from dynamo.repair.recovery.boot import FORGOT
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Ring
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.strong.gc.former_owner import RegisterCleanup
from dynamo.util.timers import Alarm

FOUNDED = replace(RING, partitions=64, owners=RING.owners[:64])
CHANGED = replace(FOUNDED, epoch=3)
"""Every partition is n1's and n2's."""
UP = {N1, N2, N10}
INTERVAL_MS = 60_000.0
A, B, C = (key_of(name) for name in (b"a", b"b", b"c"))
OURS = record_of("x", 1)


class World:
    """The handoff on n3."""

    def __init__(self, me: NodeId = N3, ring: Ring = CHANGED, target: Ring | None = None) -> None:
        self.store, self.metrics, self.now_ms = MemoryEngine(), Metrics(), 1000.0
        self.forgot: list[PartitionId] = []
        self.trees = MerkleStore(self.store, ring, me, (TableConfig("cart", TABLE, 2, 1, 2),))
        self.handoff = FormerOwnerHandoff(
            me,
            Rings(ring, target),
            self.trees,
            FORMER_OWNER_HANDOFF,
            RequestIds(FORMER_OWNER_HANDOFF, 0).next,
            INTERVAL_MS,
            self.metrics,
            self.forgot.append,
        )

    def hold(self, *keys: ItemKey, record: bytes = OURS) -> None:
        for key in keys:
            self.trees.put(key, record, None)

    def holds(self, *keys: ItemKey) -> list[bool]:
        return [self.trees.held(key) is not None for key in keys]

    def advance(self, ms: float = 0.0, up: set[NodeId] = UP) -> list[Send]:
        """Advance time and return the messages sent."""
        self.now_ms += ms
        sent = self.handoff.advance(up, self.now_ms)
        self.handoff.validate()
        return [effect for effect in sent if isinstance(effect, Send)]

    def first_requests(self) -> list[Send]:
        """Advance until the first page is sent."""
        for _ in range(100):
            if sent := self.advance(PAUSE_MS):
                return sent
        raise AssertionError("nothing is asked")

    def answer(self, sent: list[Send], how: Callable[[Send], list[object]]) -> list[Send]:
        """Respond to each message and return the follow-up messages."""
        return [more for send in sent for more in how(send) if isinstance(more, Send)]

    def same(self, send: Send) -> list[object]:
        return [*self.handoff.same(owner_of(send), id_of(send), self.now_ms)]

    def differs(self, send: Send) -> list[object]:
        return [*self.handoff.answered(owner_of(send), id_of(send), b"other", self.now_ms)]

    def finish(self, barrier: Send) -> None:
        """Acknowledge the first owner's barrier and complete the second owner."""
        again = [send for send in self.stored(barrier) if isinstance(send, Send)]
        (last,) = self.answer(again, self.same)
        self.stored(last)

    def stored(self, send: Send) -> list[object]:
        return [*self.handoff.acknowledged(owner_of(send), id_of(send), None, True, self.now_ms)]


def id_of(send: Send) -> int:
    message = send.message
    assert isinstance(message, ReplicaGet | ReplicaPut)
    return message.id


def owner_of(send: Send) -> NodeId:
    assert isinstance(send.to, str)
    return NodeId(send.to)


def keys_of(sent: list[Send]) -> list[ItemKey]:
    return [send.message.key for send in sent]  # type: ignore[union-attr]


def test_page_is_deleted_after_all_barriers() -> None:
    world = World()
    world.hold(A, B, C)
    sent = world.first_requests()
    assert {send.to for send in sent} == {N1}
    assert sent[0].message == ReplicaGet(REPLICA_GET, id_of(sent[0]), A, OURS[:8])
    assert keys_of(sent) == [A, B, C]
    (barrier,) = world.answer(sent, world.same)
    assert barrier.message == ReplicaPut(REPLICA_PUT, id_of(barrier), C, OURS, b"")
    assert world.holds(A, B, C) == [True] * 3, "it may not be durable there"
    again = [send for send in world.stored(barrier) if isinstance(send, Send)]
    assert {send.to for send in again} == {N2}, "the other owner"
    assert keys_of(again) == [A, B, C]
    (barrier,) = world.answer(again, world.same)
    assert world.holds(A, B, C) == [True] * 3
    assert world.stored(barrier) == []
    assert world.holds(A, B, C) == [False] * 3
    assert world.metrics.unowned_records_dropped == 3
    assert world.forgot == [3]
    assert world.store.get_meta(FORGOT)


def test_corrupt_records_are_deleted_last() -> None:
    world = World()
    world.hold(A, B)
    damage(world.store, A)
    sent = world.first_requests()
    assert keys_of(sent) == [B]
    (barrier,) = world.answer(sent, world.same)
    assert world.store.damaged_keys, "there was something else to hand over first"
    world.finish(barrier)
    world.advance(INTERVAL_MS)
    for _ in range(100):
        world.advance(PAUSE_MS)
    assert not world.store.damaged_keys
    assert world.metrics.unowned_records_dropped == 2


def test_differing_record_is_sent_first() -> None:
    world = World()
    world.hold(A, B)
    one, other = world.first_requests()
    assert world.differs(one) == []
    (put,) = world.same(other)
    assert isinstance(put, Send)
    assert put.message == ReplicaPut(REPLICA_PUT, id_of(put), A, OURS, b"")
    (barrier,) = world.stored(put)
    assert isinstance(barrier, Send)
    world.finish(barrier)
    assert world.holds(A, B) == [False, False]


def test_changed_record_waits_for_the_next_pass() -> None:
    world = World()
    world.hold(A, B)
    (barrier,) = world.answer(world.first_requests(), world.same)
    world.hold(A, record=record_of("x", 2))
    world.finish(barrier)
    assert world.holds(A, B) == [True, False]
    for _ in range(10):
        assert world.advance(PAUSE_MS) == [], "the pass is over"
    world.now_ms += INTERVAL_MS
    assert keys_of(world.first_requests()) == [A]


@pytest.mark.parametrize("how", ["refused", "lost", "silent"])
def test_failed_page_is_retried(how: str) -> None:
    world = World()
    world.hold(A, B)
    sent = world.first_requests()
    world.same(sent[0])
    if how == "refused":
        world.handoff.refused(N1, id_of(sent[1]), "rebuilding", world.now_ms)
    elif how == "lost":
        world.handoff.lost(N1, "killed", world.now_ms)
    else:
        world.advance(RESPONSE_TIMEOUT_MS + 1)
    world.same(sent[1])
    assert world.holds(A, B) == [True, True]
    assert world.advance(RETRY_MS / 2) == []
    world.now_ms += RETRY_MS
    assert keys_of(world.first_requests()) == [A, B], "from the start"


def test_unreachable_owner_blocks_handoff() -> None:
    world = World()
    world.hold(A)
    for _ in range(100):
        assert world.advance(PAUSE_MS, {N1, N10}) == []
    assert world.holds(A) == [True]


def test_a_full_store_waits_for_room() -> None:
    world = World()
    world.hold(A)
    world.store.refusal = lambda: MEMORY_FULL  # type: ignore[method-assign]
    for _ in range(100):
        assert world.advance(RETRY_MS) == []


def test_page_is_bounded_in_count_and_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    keys = [key_of(b"%04d" % number) for number in range(PAGE_ROWS_MAX + 6)]
    world.hold(*keys)
    sent = world.first_requests()
    assert keys_of(sent) == keys[:PAGE_ROWS_MAX]
    (barrier,) = world.answer(sent, world.same)
    world.finish(barrier)
    monkeypatch.setattr(former_owner, "PAGE_BYTES_MAX", 2 * len(OURS))
    assert keys_of(world.first_requests()) == keys[PAGE_ROWS_MAX : PAGE_ROWS_MAX + 2]


@pytest.mark.parametrize(
    ("me", "ring", "target"),
    [(N1, CHANGED, None), (N3, FOUNDED, None), (N3, CHANGED, CHANGED)],
    ids=["an owner", "a ring that never changed", "while a change is under way"],
)
def test_no_handoff_unless_a_former_owner(me: NodeId, ring: Ring, target: Ring | None) -> None:
    world = World(me, ring, target)
    world.hold(A)
    for _ in range(100):
        assert world.advance(PAUSE_MS) == []
    assert world.holds(A) == [True]


def test_the_lag_grows_until_the_owners_have_the_records() -> None:
    world = World()
    world.hold(A)
    for _ in range(61):
        assert not world.advance(RETRY_MS, up={N1})
    assert world.handoff.status(world.now_ms) == {"former_owner_lag_ms": 60_000}
    (barrier,) = world.answer(world.first_requests(), world.same)
    world.finish(barrier)
    world.advance(RETRY_MS)
    assert world.handoff.status(world.now_ms) == {"former_owner_lag_ms": 0}


def test_the_cleanup_of_moved_registers_reports_its_lag_until_it_ends() -> None:
    store, table = MemoryEngine(), TableConfig("ledger", TABLE, 2, conflict_rule="strong")
    for number in range(1600):
        store.put(register_key(key_of(b"%d" % number)), b"register", None)
    cleanup, lags_ms = RegisterCleanup(N3, Rings(CHANGED), (table,), store), []
    while (now_ms := cleanup.deadline()) is not None:
        cleanup.advance(UP, now_ms)
        lags_ms.append(cleanup.status(now_ms)["former_register_lag_ms"])
    assert 2000 <= max(lags_ms) < 2200
    assert lags_ms[-1] == 0
    assert not store.scan(ItemKey(b""), ItemKey(b"\xff" * 8), 1)


@pytest.mark.parametrize(("delete_ms", "rows_per_s"), [(0.01, 700), (1.0, 120)])
def test_the_cleanup_of_moved_registers_keeps_pace_within_the_lowest_share(
    delete_ms: float, rows_per_s: int
) -> None:
    """Cheap deletes are as fast as on an idle node, and slow ones take an eighth of the time."""
    store = MemoryEngine()
    rows = 1600
    for number in range(rows):
        store.put(register_key(key_of(b"%d" % number)), b"register", None)

    def count_left() -> int:
        return len(store.scan(ItemKey(b""), ItemKey(b"\xff" * 8), rows))

    governor = FixedGovernor(NodeLimits.background_share_min)
    governor.read_clock_ms = lambda: (rows - count_left()) * delete_ms
    table = TableConfig("ledger", TABLE, 2, conflict_rule="strong")
    cleanup = RegisterCleanup(N3, Rings(CHANGED), (table,), store)
    scheduler = Scheduler([cleanup], Alarm(), governor)
    now_ms = 0.0
    while cleanup.deadline() is not None:
        now_ms = scheduler.deadline() or 0.0
        scheduler.advance(UP, now_ms)
    assert count_left() == 0
    assert rows * delete_ms <= cleanup.pace.share_min * now_ms
    assert now_ms <= 1000 * rows / rows_per_s


def test_a_finished_handoff_reads_nothing_until_a_late_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, seeks = World(), []
    for _ in range(100):
        world.advance(PAUSE_MS)
    assert world.handoff.has_finished()
    scan_keys = world.store.scan_keys
    monkeypatch.setattr(world.store, "scan_keys", lambda *at: seeks.append(at) or scan_keys(*at))
    for _ in range(5):
        assert not world.advance(INTERVAL_MS)
    assert not seeks
    world.hold(A)
    assert world.advance(INTERVAL_MS) or world.first_requests()


def test_passes_repeat_for_a_corrupt_record_that_the_store_could_not_list() -> None:
    """The list of damaged keys is bounded, and the record would block tombstone GC."""
    world = World()
    world.hold(A)
    damage(world.store, A)
    listed, world.store.damaged_keys = world.store.damaged_keys, {}
    for _ in range(100):
        world.advance(PAUSE_MS)
    assert world.handoff.has_finished()
    world.store.damaged_keys.update(listed)
    world.advance(INTERVAL_MS)
    for _ in range(100):
        world.advance(PAUSE_MS)
    assert world.metrics.unowned_records_dropped == 1
