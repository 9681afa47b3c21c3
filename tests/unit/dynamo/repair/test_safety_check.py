"""The check for hints and former owners' records before tombstone GC."""

from dataclasses import replace

import pytest
from clusters.hint_holder import N1, N2, N3, N10, RING, TABLE, damage, key_of, record_of

from dynamo.config import TableConfig
from dynamo.coordination.identity import Identity
from dynamo.messages.anti_entropy import (
    GC_SAFETY_REQUEST,
    GC_SAFETY_RESPONSE,
    PLACES_AT_ONCE_MAX,
    GcSafetyRequest,
    GcSafetyResponse,
)
from dynamo.messages.events import Send
from dynamo.metrics import Metrics
from dynamo.model.types import Actor, NodeId, PartitionId
from dynamo.records.record import RetryWindow
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.repair.gc.safety_check import STEP_SEEKS, GcSafetyCheck
from dynamo.repair.gc.stable_vectors import ALL_DOTS
from dynamo.repair.handoff.hints import Hint, HintStore
from dynamo.ring.joint import Rings
from dynamo.storage.memory.engine import MemoryEngine

CHANGED = replace(RING, partitions=512, owners=RING.owners[:512], epoch=3)
"""n1 and n2 own every partition; n3 and n10 own none."""
P = PartitionId(3)
NAME = (P, 2)
ALL_UP = {N1, N2, N3, N10}


class World:
    """One member, its store in memory."""

    def __init__(self, me: NodeId, rings: Rings | None = None, sloppy: bool = True) -> None:
        rings = rings or Rings(CHANGED)
        self.store = MemoryEngine()
        table = TableConfig("cart", TABLE, 2, 1, 2, sloppy=sloppy)
        self.trees = MerkleStore(self.store, rings.ring, me, (table,))
        window = RetryWindow(64, 10_000)
        tables = {TABLE: table}
        self.hints = HintStore(
            me, rings, self.store, tables, window, 1 << 20, Metrics(), lambda _: None
        )
        self.identity = Identity(me, "b", 2, 0, 512)
        self.check = GcSafetyCheck(self.identity, rings, self.trees, self.hints, tables)

    def respond(
        self, epoch: int = 3, name: tuple[int, int] = NAME, *writers: str
    ) -> GcSafetyResponse:
        request = GcSafetyRequest(
            GC_SAFETY_REQUEST, 9, epoch, ((*name, tuple(map(Actor, writers))),)
        )
        (send,) = self.check.on_request(N1, request, 0.0)
        assert isinstance(send.message, GcSafetyResponse)
        return send.message


def test_empty_non_owner_confirms_with_its_dots() -> None:
    world = World(N3)
    issued = world.identity.next_dot(P).counter
    assert world.respond(3, NAME, "n3/a", "n1/a").places == (
        (*NAME, {"n3/a": ALL_DOTS, "n3/b": issued}),
    )


def test_leftover_record_or_hint_prevents_confirmation() -> None:
    world = World(N3)
    world.store.put(key_of(b"a"), record_of("x", 1), None)
    assert world.respond().places == ()
    assert world.respond(3, (P + 1, 2)).places, "another partition"
    damage(world.store, key_of(b"a"))
    assert world.respond().places == (), "a corrupt record counts"
    world.store.delete(key_of(b"a"), None)
    assert world.respond().places
    assert world.hints.take(Hint(N1, key_of(b"a"), record_of("x", 1)), b"", None)
    assert world.respond().places == ()
    assert world.respond(3, (P + 1, 2)).places


@pytest.mark.parametrize(
    ("me", "epoch", "name"),
    [(N2, 2, NAME), (N3, 2, NAME), (N3, 4, NAME), (N3, 3, (512, 2)), (N3, 3, (P, 3))],
    ids=["an owner", "an older ring", "a newer ring", "no such partition", "no such N"],
)
def test_wrong_epoch_or_tree_is_not_confirmed(
    me: NodeId, epoch: int, name: tuple[int, int]
) -> None:
    assert World(me).respond(epoch, name).places == ()


def test_no_confirmation_during_a_ring_change() -> None:
    assert World(N3, Rings(CHANGED, replace(CHANGED, owners=((N3, N2, N1, N10),) * 512))).respond(
        3
    ) == GcSafetyResponse(GC_SAFETY_RESPONSE, 9, ())


def test_cleared_when_all_confirm_in_one_round() -> None:
    owner = World(N1).check
    requests = owner.start_round({NAME: [Actor("n3/a")]}, ALL_UP, 7)
    request = GcSafetyRequest(GC_SAFETY_REQUEST, 7, 3, ((*NAME, (Actor("n3/a"),)),))
    assert requests == [Send(N10, request), Send(N2, request), Send(N3, request)]
    owner.on_response(N3, GcSafetyResponse(GC_SAFETY_RESPONSE, 7, ((*NAME, {Actor("n3/a"): 5}),)))
    assert owner.cleared() == {}
    owner.on_response(N10, GcSafetyResponse(GC_SAFETY_RESPONSE, 7, ((*NAME, {Actor("n10/a"): 6}),)))
    assert owner.cleared() == {}, "the other owner may keep a hint"
    owner.on_response(N2, GcSafetyResponse(GC_SAFETY_RESPONSE, 7, ((*NAME, {}),)))
    assert owner.cleared() == {NAME: {"n3/a": 5, "n10/a": 6}}
    owner.start_round({NAME: []}, ALL_UP, 8)
    assert owner.cleared() == {}


def test_unreachable_member_blocks_clearing() -> None:
    owner = World(N1).check
    assert [send.to for send in owner.start_round({NAME: []}, {N3}, 7)] == [N3]
    owner.on_response(N3, GcSafetyResponse(GC_SAFETY_RESPONSE, 7, ((*NAME, {}),)))
    assert owner.cleared() == {}


def test_large_requests_are_split() -> None:
    owner = World(N1).check
    names = {(PartitionId(p), 2): list[Actor]() for p in range(PLACES_AT_ONCE_MAX + 1)}
    requests = owner.start_round(names, {N3}, 7)
    assert [len(send.message.places) for send in requests] == [PLACES_AT_ONCE_MAX, 1]  # type: ignore[union-attr]


@pytest.mark.parametrize(("sloppy", "others"), [(False, []), (True, [N2, N10, N3])])
def test_first_ring_checks_only_sloppy_tables(sloppy: bool, others: list[NodeId]) -> None:
    first = Rings(replace(CHANGED, epoch=1))
    assert World(N1, first, sloppy).check.of(NAME) == others


def test_all_dots_of_removed_members_are_covered() -> None:
    writers = [Actor("n9/a"), Actor("n1/a"), Actor("n10/old")]
    assert World(N1).check.gone(writers) == {"n9/a": ALL_DOTS}


def test_owner_confirms_only_its_hints() -> None:
    """Its hints predate its ownership. Anti-entropy covers its records."""
    world = World(N2)
    world.store.put(key_of(b"a"), record_of("x", 1), None)
    assert world.respond().places == ((*NAME, {}),)
    assert world.hints.take(Hint(N1, key_of(b"a"), record_of("x", 1)), b"", None)
    assert world.respond().places == ()


def test_local_hint_blocks_clearing() -> None:
    world = World(N1)
    world.check.start_round({NAME: []}, ALL_UP, 7)
    for node in (N2, N3, N10):
        world.check.on_response(node, GcSafetyResponse(GC_SAFETY_RESPONSE, 7, ((*NAME, {}),)))
    assert world.check.cleared() == {NAME: {}}
    assert world.hints.take(Hint(N2, key_of(b"a"), record_of("x", 1)), b"", None)
    assert world.check.cleared() == {}


def test_a_long_request_is_answered_in_steps_with_what_is_stored_then() -> None:
    world, last = World(N3), PartitionId(511)
    places = tuple((partition, 2, ()) for partition in range(512))
    sent = world.check.on_request(N1, GcSafetyRequest(GC_SAFETY_REQUEST, 9, 3, places), 0.0)
    assert len(sent[0].message.places) <= STEP_SEEKS // 2
    world.trees.put(key_of(b"late", last), record_of("x", 1), None)
    while world.check.has_unanswered():
        sent += world.check.continue_answers(len(sent))
    assert [place[0] for send in sent for place in send.message.places] == [*range(last)]
