"""Hint delivery: send windows, retries and readdressing."""

from dataclasses import replace
from itertools import count
from random import Random

import pytest
from clusters.hint_holder import N1, N2, N3, N10, NOW, RING, HintHolder, key_of, record_of
from fakes.fixed_governor import CountedJob

from dynamo.messages.events import Send
from dynamo.messages.kv import HINT_PUT, HintPut, ReplicaPut
from dynamo.model.types import ItemKey, NodeId
from dynamo.repair.handoff.delivery import (
    ACK_TIMEOUT_MS,
    FAST_ACK_MS,
    NEXT_SCAN_MS,
    PAUSE_MS,
    WINDOW_BYTES_MAX,
    WINDOW_MAX,
    WINDOW_MIN,
    HintDelivery,
)
from dynamo.ring.joint import Rings

TAG = 4


class DeliveryHarness:
    """Hints for n1, which arrive while its co-owner n2 is linked, and what is sent to them."""

    def __init__(self, hints: int = 0, size: int = 1) -> None:
        self.kept = HintHolder(1 << 30)
        self.up: set[NodeId] = set()
        self.absorbed: list[ItemKey] = []
        self.now_ms = 1000.0
        self.begin(self.kept.rings)
        self.connect(N2)
        for number in range(hints):
            self.kept.keep(N1, key_of(b"%05d" % number), record_of("a1", 1, bytes(size)))

    def begin(self, rings: Rings) -> None:
        """The node serves these rings from now on."""
        self.kept.rings = rings
        self.kept.hints = self.kept.opened()
        ids = count(8 + TAG, 8)
        take = lambda key, record: self.absorbed.append(key)  # noqa: E731
        self.handoff = HintDelivery(self.kept.hints, TAG, lambda: next(ids), self.up, take, {})
        self.sent: list[tuple[NodeId, ReplicaPut]] = []

    def connect(self, node: NodeId) -> None:
        self.up.add(node)
        self.advance()

    def disconnect(self, node: NodeId) -> None:
        self.up.discard(node)
        self.handoff.lost(node, "link lost", self.now_ms)

    def advance(self, ms: float = 0.0) -> int:
        """Advance time and return the number of hints sent."""
        self.now_ms += ms
        return self._take(self.handoff.advance(self.up, self.now_ms))

    def acknowledge(self, node: NodeId = N1, ms: float = 1.0) -> int:
        """Acknowledge the oldest hint in flight and return the number sent in response."""
        self.now_ms += ms
        number = next(i for i, (to, _) in enumerate(self.sent) if to == node)
        _, put = self.sent.pop(number)
        effects = self.handoff.acknowledged(node, put.id, None, True, self.now_ms)
        return self._take(effects)

    def _take(self, effects: list[object]) -> int:
        for effect in effects:
            assert isinstance(effect, Send)
            assert isinstance(effect.message, ReplicaPut)
            self.sent.append((NodeId(str(effect.to)), effect.message))
        self.handoff.validate()
        self.kept.validate()
        return len(effects)

    def readdress_all(self) -> None:
        self.advance()
        while self.kept.hints.needs_readdressing():
            due = self.handoff.deadline()
            assert due is not None
            self.advance(due - self.now_ms)

    @property
    def left(self) -> int:
        return sum(kept.hints for kept in self.kept.hints.kept().values())


def test_hints_go_only_to_their_owner() -> None:
    world = DeliveryHarness(hints=100)
    world.connect(N2)
    assert world.sent == []
    world.connect(N1)
    keys = set()
    while world.sent:
        keys.add(world.sent[0][1].key)
        world.acknowledge()
    assert len(keys) == 100
    assert world.left == 0
    assert world.handoff.deadline() is None


def test_hint_stays_until_acknowledged() -> None:
    world = DeliveryHarness(hints=1)
    world.connect(N1)
    assert world.left == 1
    world.acknowledge()
    assert world.left == 0


@pytest.mark.compiled
@pytest.mark.slow
def test_window_follows_aimd() -> None:
    world = DeliveryHarness(hints=2000)
    world.connect(N1)
    assert world.handoff.in_flight() == WINDOW_MIN
    for _ in range(1500):
        world.acknowledge(ms=0.1)
    wide = world.handoff.in_flight()
    assert WINDOW_MIN < wide <= WINDOW_MAX
    world.now_ms += FAST_ACK_MS
    for _ in range(wide):
        world.acknowledge(ms=0.1)
    assert world.handoff.in_flight() == wide // 2, "one cut for all that were under way"


@pytest.mark.compiled
@pytest.mark.slow
def test_throttle_scales_the_window() -> None:
    world = DeliveryHarness(hints=500)
    world.connect(N1)
    for _ in range(400):
        world.acknowledge(ms=0.1)
    wide = world.handoff.in_flight()
    assert wide > 8
    world.handoff.job = CountedJob(1 / 8)
    while world.acknowledge(ms=0.1) == 0:
        pass
    assert world.handoff.in_flight() == wide // 8
    world.handoff.job = CountedJob(1 / 32)
    assert world.acknowledge(ms=0.1) >= 1, "it keeps its lowest share"
    world.handoff.job = CountedJob(1.0)
    world.acknowledge(ms=0.1)
    assert world.handoff.in_flight() >= wide


@pytest.mark.compiled
@pytest.mark.slow
def test_window_is_bounded_in_count_and_bytes() -> None:
    many = DeliveryHarness(hints=3000)
    many.connect(N1)
    for _ in range(2500):
        many.acknowledge(ms=0.0)
        assert many.handoff.in_flight() <= WINDOW_MAX
    heavy = DeliveryHarness(hints=20, size=WINDOW_BYTES_MAX // 2)
    heavy.connect(N1)
    assert heavy.handoff.in_flight() == 2
    huge = DeliveryHarness(hints=3, size=2 * WINDOW_BYTES_MAX)
    huge.connect(N1)
    assert huge.handoff.in_flight() == 1, "one is always under way"


def test_refusal_pauses_and_restarts() -> None:
    world = DeliveryHarness(hints=3)
    world.connect(N1)
    (_, first), *others = world.sent
    world.handoff.refused(N1, first.id, "memory full", world.now_ms)
    world.sent = list(others)
    for _ in others:
        assert world.acknowledge() == 0, "nothing new while it has no room"
    assert world.left == 1
    assert world.advance(PAUSE_MS - 10) == 0
    assert world.handoff.deadline() == pytest.approx(1000.0 + PAUSE_MS)
    assert world.advance(20) == 1
    world.acknowledge()
    assert world.left == 0


def test_reconnect_resends_everything() -> None:
    world = DeliveryHarness(hints=3)
    world.connect(N1)
    world.disconnect(N1)
    late = [put.id for _, put in world.sent]
    assert not world.handoff.acknowledged(N1, late[0], None, True, world.now_ms)
    assert (world.left, world.handoff.deadline()) == (3, None)
    world.sent.clear()
    world.connect(N1)
    assert len(world.sent) == 3


def test_timeout_resends() -> None:
    world = DeliveryHarness(hints=3)
    world.connect(N1)
    world.sent.clear()
    assert world.handoff.deadline() == 1000.0 + ACK_TIMEOUT_MS
    assert world.advance(ACK_TIMEOUT_MS) == 0
    assert world.advance(PAUSE_MS) == 3


def test_hint_for_a_linked_owner_is_delivered_soon() -> None:
    world = DeliveryHarness()
    world.connect(N1)
    hint = HintPut(HINT_PUT, 4, key_of(b"a"), record_of("a1", 1), b"", N1)
    assert world.handoff.keep(N2, hint, NOW) == []
    assert world.handoff.deadline() == NOW.monotonic_ms + NEXT_SCAN_MS
    assert world.advance(NEXT_SCAN_MS) == 1


def test_hint_changed_in_flight_is_sent_again() -> None:
    world = DeliveryHarness(hints=2)
    world.connect(N1)
    world.kept.keep(N1, key_of(b"00000"), record_of("b1", 1))
    world.acknowledge()
    world.acknowledge()
    assert world.left == 1, "more was merged into it while it was under way"
    assert world.advance(NEXT_SCAN_MS) == 1
    world.acknowledge()
    assert world.left == 0


def test_status_reports_hints_per_owner() -> None:
    world = DeliveryHarness(hints=5)
    world.disconnect(N2)
    world.kept.keep(N2, key_of(b"a"), record_of("a1", 1))
    world.connect(N1)
    status = world.handoff.status(0.0)
    assert status["hints"] == {N1: 5, N2: 1}
    assert status["hints_bytes"] == world.kept.hints.bytes_held() > 0
    assert status["hints_under_way"] == WINDOW_MIN


def rings(old: tuple[NodeId, ...], new: tuple[NodeId, ...] = ()) -> Rings:
    """Return rings in which `old`, and after the change `new`, own every partition."""
    ring = replace(RING, epoch=2, owners=((*old, N3),) * RING.partitions)
    target = replace(ring, owners=((*new, N3),) * RING.partitions) if new else None
    return Rings(ring, target)


def hint_counts(world: DeliveryHarness) -> dict[NodeId, int]:
    return {owner: kept.hints for owner, kept in world.kept.hints.kept().items()}


def deliver_after_a_co_owners_absence() -> DeliveryHarness:
    """Return the state after n1 has acknowledged the only hint."""
    world = DeliveryHarness(hints=1)
    world.disconnect(N2)
    world.connect(N2)
    world.connect(N1)
    world.acknowledge()
    assert ([node for node, _ in world.sent], hint_counts(world)) == ([N2], {N1: 1})
    return world


def test_a_co_owner_that_was_away_gets_the_hint_before_it_is_deleted() -> None:
    world = deliver_after_a_co_owners_absence()
    world.acknowledge(N2)
    assert (world.left, world.handoff.deadline()) == (0, None)


def test_a_holder_that_is_a_co_owner_stores_the_hint_before_deleting_it() -> None:
    world = DeliveryHarness(hints=1)
    world.begin(Rings(replace(RING, epoch=2, owners=((N1, N3, N2, N10),) * RING.partitions)))
    world.readdress_all()
    world.connect(N1)
    world.acknowledge()
    assert (world.absorbed, world.left) == ([key_of(b"00000")], 0)


@pytest.mark.parametrize("fault", ["refusal", "timeout", "lost link"])
def test_a_hint_is_kept_for_a_co_owner_that_does_not_store_it(fault: str) -> None:
    world = deliver_after_a_co_owners_absence()
    _, put = world.sent.pop()
    if fault == "refusal":
        world.handoff.refused(N2, put.id, "disk full", world.now_ms)
    elif fault == "timeout":
        world.advance(ACK_TIMEOUT_MS)
    else:
        world.disconnect(N2)
    world.advance(PAUSE_MS)
    world.acknowledge()
    assert hint_counts(world) == {N2: 1}
    assert (world.handoff.deadline() is None) == (fault == "lost link")
    world.connect(N2)
    world.advance(NEXT_SCAN_MS)
    world.acknowledge(N2)
    assert (world.left, world.sent) == (0, [])


def test_hints_for_a_removed_member_are_readdressed() -> None:
    world = DeliveryHarness(hints=40)
    members = tuple(member for member in RING.members if member.node != N1)
    owners = ((N2, N3, N10),) * RING.partitions
    world.begin(Rings(replace(RING, epoch=2, members=members, owners=owners)))
    world.readdress_all()
    assert hint_counts(world) == {N2: 40}
    assert len(world.absorbed) == 40
    world.connect(N2)
    assert world.sent


def test_hints_for_a_former_owner_are_readdressed() -> None:
    world = DeliveryHarness(hints=40)
    world.up = {N1}
    world.begin(rings((N2, N10)))
    world.readdress_all()
    assert hint_counts(world) == {N2: 40, N10: 40}
    assert not world.sent, "nothing went to the former owner"


@pytest.mark.compiled
@pytest.mark.slow
def test_hints_are_copied_to_future_owners() -> None:
    """The old owner may have been copied before the hint arrives, or the change be cancelled."""
    world = DeliveryHarness(hints=40)
    world.begin(rings((N1, N2), (N10, N2)))
    world.readdress_all()
    assert hint_counts(world) == {N1: 40, N2: 40, N10: 40}
    world.begin(rings((N1, N2)))
    world.readdress_all()
    assert hint_counts(world) == {N1: 40, N2: 40}, "after the cancellation"


def test_hints_for_a_remaining_owner_are_unchanged() -> None:
    world = DeliveryHarness(hints=40)
    world.begin(rings((N1, N2), (N1, N10)))
    world.readdress_all()
    assert hint_counts(world) == {N1: 40}
    world.connect(N1)
    assert world.sent


def test_hints_of_an_unknown_table_are_not_readdressed() -> None:
    world = DeliveryHarness(hints=40)
    world.kept.tables = {}
    world.begin(rings((N2, N10)))
    world.readdress_all()
    assert hint_counts(world) == {N1: 40}


@pytest.mark.slow
def test_throttled_delivery_keeps_pace_with_a_steady_stream_of_hints() -> None:
    """5,000 hints a second arrive for an owner that acknowledges within a millisecond."""
    world, rng, record = DeliveryHarness(), Random(1), record_of("a1", 1)
    world.kept.validate = lambda: None  # type: ignore[method-assign]
    world.handoff.job = CountedJob(HintDelivery.pace.share_min)
    world.connect(N1)
    for _ in range(4000):
        for _ in range(5):
            put = HintPut(HINT_PUT, 4, key_of(rng.randbytes(8)), record, b"", N1)
            assert not world.handoff.keep(N2, put, NOW._replace(monotonic_ms=world.now_ms))
        for _ in range(len(world.sent)):
            world.acknowledge(ms=0)
        world.advance(1)
        assert world.left < 3500
        assert world.handoff.status(world.now_ms)["hint_lag_ms"] < 2500
