"""Handoff: a window per owner, acknowledged before it is removed, and again after every trouble."""

from dataclasses import replace
from itertools import count

import pytest
from hints_world import N1, N2, N3, N10, NOW, RING, HintsWorld, key_of, record_of

from dynamo.messages.events import Send
from dynamo.messages.kv import HINT_PUT, HintPut, ReplicaPut
from dynamo.model.types import ItemKey, NodeId
from dynamo.repair.handoff.delivery import (
    AGAIN_MS,
    PAUSE_MS,
    QUICK_MS,
    SILENCE_MS,
    WINDOW_BYTES_MAX,
    WINDOW_MAX,
    WINDOW_MIN,
    Handoff,
)
from dynamo.ring.joint import Rings

TAG = 4


class Returning:
    """Hints for n1 and n2, and what is sent to them."""

    def __init__(self, hints: int = 0, size: int = 1) -> None:
        self.kept = HintsWorld(1 << 30)
        for number in range(hints):
            self.kept.keep(N1, key_of(b"%05d" % number), record_of("a1", 1, bytes(size)))
        self.up: set[NodeId] = set()
        self.absorbed: list[ItemKey] = []
        self.now_ms = 1000.0
        self.begin(self.kept.rings)

    def begin(self, rings: Rings) -> None:
        """The node serves these rings from now on."""
        self.kept.rings = rings
        self.kept.hints = self.kept.opened()
        ids = count(8 + TAG, 8)
        take = lambda key, record: self.absorbed.append(key)  # noqa: E731
        self.handoff = Handoff(self.kept.hints, TAG, lambda: next(ids), self.up, take)
        self.sent: list[tuple[NodeId, ReplicaPut]] = []

    def comes(self, node: NodeId) -> None:
        self.up.add(node)
        self.advance()

    def advance(self, ms: float = 0.0) -> int:
        """Time passes; how many hints were sent at its end."""
        self.now_ms += ms
        return self._take(self.handoff.advance(self.up, self.now_ms))

    def answer(self, node: NodeId = N1, ms: float = 1.0) -> int:
        """The oldest hint under way is durable there; how many were sent thereupon."""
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

    def read_through(self) -> None:
        """Until all hints were looked at."""
        self.advance()
        while self.kept.hints.misaddressed():
            due = self.handoff.deadline()
            assert due is not None
            self.advance(due - self.now_ms)

    @property
    def left(self) -> int:
        return sum(kept.hints for kept in self.kept.hints.kept().values())


def test_all_hints_go_to_their_owner_and_to_nobody_else() -> None:
    world = Returning(hints=100)
    world.comes(N2)
    assert world.sent == []
    world.comes(N1)
    keys = set()
    while world.sent:
        keys.add(world.sent[0][1].key)
        world.answer()
    assert len(keys) == 100
    assert world.left == 0
    assert world.handoff.deadline() is None


def test_a_hint_stays_until_its_owner_has_it() -> None:
    world = Returning(hints=1)
    world.comes(N1)
    assert world.left == 1
    world.answer()
    assert world.left == 0


def test_quick_answers_widen_the_window_and_slow_ones_halve_it() -> None:
    world = Returning(hints=2000)
    world.comes(N1)
    assert world.handoff.in_flight() == WINDOW_MIN
    for _ in range(1500):
        world.answer(ms=0.1)
    wide = world.handoff.in_flight()
    assert WINDOW_MIN < wide <= WINDOW_MAX
    world.now_ms += QUICK_MS
    for _ in range(wide):
        world.answer(ms=0.1)
    assert world.handoff.in_flight() == wide // 2, "one cut for all that were under way"


def test_a_slower_pace_uses_a_share_of_the_window() -> None:
    world = Returning(hints=500)
    world.comes(N1)
    for _ in range(400):
        world.answer(ms=0.1)
    wide = world.handoff.in_flight()
    assert wide > 8
    world.handoff.pace(1 / 8)
    while world.answer(ms=0.1) == 0:
        pass
    assert world.handoff.in_flight() == wide // 8
    world.handoff.pace(1 / 32)
    while world.answer(ms=0.1) == 0:
        pass
    assert world.handoff.in_flight() == 1, "it never stops"
    world.handoff.pace(1.0)
    world.answer(ms=0.1)
    assert world.handoff.in_flight() >= wide


def test_a_window_has_a_bound_in_number_and_in_bytes() -> None:
    many = Returning(hints=3000)
    many.comes(N1)
    for _ in range(2500):
        many.answer(ms=0.0)
        assert many.handoff.in_flight() <= WINDOW_MAX
    heavy = Returning(hints=20, size=WINDOW_BYTES_MAX // 2)
    heavy.comes(N1)
    assert heavy.handoff.in_flight() == 2
    huge = Returning(hints=3, size=2 * WINDOW_BYTES_MAX)
    huge.comes(N1)
    assert huge.handoff.in_flight() == 1, "one is always under way"


def test_after_a_refusal_it_pauses_and_begins_again() -> None:
    world = Returning(hints=3)
    world.comes(N1)
    (_, first), *others = world.sent
    world.handoff.refused(N1, first.id, "memory full", world.now_ms)
    world.sent = list(others)
    for _ in others:
        assert world.answer() == 0, "nothing new while it has no room"
    assert world.left == 1
    assert world.advance(PAUSE_MS - 10) == 0
    assert world.handoff.deadline() == pytest.approx(1000.0 + PAUSE_MS)
    assert world.advance(20) == 1
    world.answer()
    assert world.left == 0


def test_a_lost_owner_gets_everything_again_when_it_is_back() -> None:
    world = Returning(hints=3)
    world.comes(N1)
    world.up.discard(N1)
    world.handoff.lost(N1, "link lost", world.now_ms)
    late = [put.id for _, put in world.sent]
    assert not world.handoff.acknowledged(N1, late[0], None, True, world.now_ms)
    assert (world.left, world.handoff.deadline()) == (3, None)
    world.sent.clear()
    world.comes(N1)
    assert len(world.sent) == 3


def test_what_a_silent_owner_does_not_acknowledge_is_sent_again() -> None:
    world = Returning(hints=3)
    world.comes(N1)
    world.sent.clear()
    assert world.handoff.deadline() == 1000.0 + SILENCE_MS
    assert world.advance(SILENCE_MS) == 0
    assert world.advance(PAUSE_MS) == 3


def test_a_hint_kept_for_an_owner_that_is_up_follows_soon() -> None:
    world = Returning()
    world.comes(N1)
    hint = HintPut(HINT_PUT, 4, key_of(b"a"), record_of("a1", 1), b"", N1)
    assert world.handoff.keep(N2, hint, NOW) == []
    assert world.handoff.deadline() == NOW.monotonic_ms + AGAIN_MS
    assert world.advance(AGAIN_MS) == 1


def test_one_kept_behind_the_pass_is_found_by_the_next() -> None:
    world = Returning(hints=2)
    world.comes(N1)
    world.kept.keep(N1, key_of(b"00000"), record_of("b1", 1))
    world.answer()
    world.answer()
    assert world.left == 1, "more was merged into it while it was under way"
    assert world.advance(AGAIN_MS) == 1
    world.answer()
    assert world.left == 0


def test_its_status_tells_for_whom_how_much_is_kept() -> None:
    world = Returning(hints=5)
    world.kept.keep(N2, key_of(b"a"), record_of("a1", 1))
    world.comes(N1)
    status = world.handoff.status(0.0)
    assert status["hints"] == {N1: 5, N2: 1}
    assert status["hints_bytes"] == world.kept.hints.bytes_held() > 0
    assert status["hints_under_way"] == WINDOW_MIN


def rings(old: tuple[NodeId, ...], new: tuple[NodeId, ...] = ()) -> Rings:
    """The rings of a later epoch: the owners of everything, and who they will be."""
    ring = replace(RING, epoch=2, owners=((*old, N3),) * RING.partitions)
    target = replace(ring, owners=((*new, N3),) * RING.partitions) if new else None
    return Rings(ring, target)


def kept_for(world: Returning) -> dict[NodeId, int]:
    return {owner: kept.hints for owner, kept in world.kept.hints.kept().items()}


def test_what_is_kept_for_one_that_left_goes_to_the_present_owners() -> None:
    world = Returning(hints=40)
    members = tuple(member for member in RING.members if member.node != N1)
    owners = ((N2, N3, N10),) * RING.partitions
    world.begin(Rings(replace(RING, epoch=2, members=members, owners=owners)))
    world.read_through()
    assert kept_for(world) == {N2: 40}
    assert len(world.absorbed) == 40
    world.comes(N2)
    assert world.sent


def test_what_is_kept_for_a_former_owner_goes_to_the_present_ones() -> None:
    """Found by seed 161 of a run with joins, leaves and lost disks: a hint went to a member that
    was no owner of the item any more, and nobody asks that one."""
    world = Returning(hints=40)
    world.up.add(N1)
    world.begin(rings((N2, N10)))
    world.read_through()
    assert kept_for(world) == {N2: 40, N10: 40}
    assert not world.sent, "nothing went to the former owner"


def test_while_a_change_is_under_way_the_coming_owners_get_it_too() -> None:
    """The old owner may have been copied before its hint came; and the change may be taken back."""
    world = Returning(hints=40)
    world.begin(rings((N1, N2), (N10, N2)))
    world.read_through()
    assert kept_for(world) == {N1: 40, N2: 40, N10: 40}
    world.begin(rings((N1, N2)))
    world.read_through()
    assert kept_for(world) == {N1: 40, N2: 40}, "it was taken back"


def test_what_is_kept_for_an_owner_that_stays_stays() -> None:
    world = Returning(hints=40)
    world.begin(rings((N1, N2), (N1, N10)))
    world.read_through()
    assert kept_for(world) == {N1: 40}
    world.comes(N1)
    assert world.sent


def test_hints_of_a_table_that_cluster_yml_names_no_more_stay_as_they_are() -> None:
    world = Returning(hints=40)
    world.kept.tables = {}
    world.begin(rings((N2, N10)))
    world.read_through()
    assert kept_for(world) == {N1: 40}
