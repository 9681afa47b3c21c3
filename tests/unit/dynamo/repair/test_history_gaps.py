"""History gaps close only after all members, and then the owners, have confirmed."""

from clusters.hint_holder import N1, N2, N3, N10, key_of, record_of

from dynamo.config import TableConfig
from dynamo.coordination.request_ids import GAP_COMPACTION, TAG_MASK, RequestIds
from dynamo.messages.events import Broadcast
from dynamo.messages.kv import ReplicaGet
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.ports import NO_HINT
from dynamo.records.codec import DIGEST_BYTES
from dynamo.repair.gc.history_gaps import OPEN_MAX, TIMEOUT_MS, GapCompaction
from dynamo.repair.handoff.hints import READDRESSING, LocalCopies
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Member, Ring

N11 = NodeId("n11")
ORDER = (N1, N2, N10, N3, N11)
MEMBERS = tuple(Member(node, node, "", 1.0) for node in ORDER)
RING = Ring(1, 64, MEMBERS, (ORDER,) * 64, 3)
"""Every partition is n1's, n2's and n10's."""
KEY, RECORD = key_of(b"a"), record_of("n1/x", 1)
CART = TableId(1)


class World:
    """Gap compaction on n1."""

    def __init__(self, rings: Rings | None = None, sloppy: bool = True, n: int = 3) -> None:
        self.up = {N2, N3, N10, N11}
        self.closed: list[ItemKey] = []
        self.local_copy: bytes | None = RECORD
        tables = {CART: TableConfig("cart", CART, n, 1, n, sloppy=sloppy)}
        self.compaction = GapCompaction(
            N1,
            rings or Rings(RING),
            tables,
            GAP_COMPACTION,
            RequestIds(GAP_COMPACTION, 0).next,
            self.up,
            lambda key: LocalCopies(self.local_copy),
            lambda key, record: self.closed.append(key),
        )

    def begin(self, key: ItemKey = KEY) -> list[Broadcast]:
        sent = self.compaction.begin(key, RECORD, 0.0)
        self.compaction.validate()
        return sent

    def no_hint(self, node: NodeId, request: Broadcast) -> list[Broadcast]:
        return self.compaction.refused(node, id_of(request), NO_HINT, 0.0)

    def same(self, node: NodeId, request: Broadcast) -> list[Broadcast]:
        return self.compaction.same(node, id_of(request), 0.0)

    def pass_first_round(self) -> Broadcast:
        """Confirm the first round and return the second round's request."""
        (request,) = self.begin()
        for owner in (N2, N10):
            assert not self.same(owner, request)
        assert not self.no_hint(N3, request)
        (again,) = self.no_hint(N11, request)
        self.compaction.validate()
        return again


def id_of(request: Broadcast) -> int:
    assert isinstance(request.message, ReplicaGet)
    return request.message.id


def test_members_confirm_and_then_owners() -> None:
    world = World()
    (request,) = world.begin()
    assert request.to == (N10, N11, N2, N3)
    assert isinstance(request.message, ReplicaGet)
    assert request.message.known == RECORD[:DIGEST_BYTES]
    assert id_of(request) & TAG_MASK == GAP_COMPACTION
    for owner in (N2, N10):
        assert not world.same(owner, request)
    assert not world.no_hint(N11, request)
    (again,) = world.no_hint(N3, request)
    assert again.to == (N10, N2)
    assert not world.same(N2, again)
    assert not world.closed
    assert not world.same(N10, again)
    assert world.closed == [KEY]


def test_identical_hint_confirms() -> None:
    world = World()
    (request,) = world.begin()
    for node in (N2, N3, N10):
        world.same(node, request)
    assert world.no_hint(N11, request), "the owners are asked"


def test_single_owner_needs_one_round() -> None:
    world = World(n=1)
    (request,) = world.begin()
    for node in (N2, N3, N10, N11):
        assert not world.no_hint(node, request)
    assert world.closed == [KEY]


def test_local_hint_blocks_closing() -> None:
    world, more = World(), record_of("n1/y", 1)
    world.local_copy = more
    assert not world.begin()
    assert not world.closed
    world.local_copy = RECORD
    again = world.pass_first_round()
    world.local_copy = more
    for owner in (N2, N10):
        world.same(owner, again)
    assert not world.closed


def test_one_check_per_record() -> None:
    world = World()
    assert world.begin()
    assert not world.begin()


def test_other_version_on_a_fallback_aborts() -> None:
    world = World()
    (request,) = world.begin()
    world.no_hint(N11, request)
    assert not world.compaction.answered(N3, id_of(request), b"another", 0.0)
    assert not world.no_hint(N3, request), "it is given up"


def test_other_version_on_an_owner_aborts() -> None:
    world = World()
    again = world.pass_first_round()
    world.same(N2, again)
    world.compaction.answered(N10, id_of(again), b"another", 0.0)
    assert not world.closed


def test_readdressing_member_aborts() -> None:
    world = World()
    (request,) = world.begin()
    world.compaction.refused(N3, id_of(request), READDRESSING, 0.0)
    assert not world.no_hint(N11, request)


def test_owner_refusal_aborts() -> None:
    world = World()
    again = world.pass_first_round()
    world.same(N2, again)
    world.compaction.refused(N10, id_of(again), NO_HINT, 0.0)
    assert not world.closed


def test_link_loss_aborts() -> None:
    for lost in (N3, N2):
        world = World()
        (request,) = world.begin()
        world.compaction.lost(lost, "link lost", 0.0)
        assert not world.no_hint(N11, request)
        assert not world.no_hint(N3, request)
        assert not world.closed


def test_a_silent_member_ends_the_check() -> None:
    world = World()
    again = world.pass_first_round()
    world.same(N2, again)
    world.compaction.advance(world.up, TIMEOUT_MS)
    world.same(N10, again)
    assert not world.closed
    assert world.begin()


def test_unreachable_member_prevents_the_check() -> None:
    for unreachable in (N2, N3):
        world = World()
        world.up.remove(unreachable)
        assert not world.begin()
        assert not world.closed


def test_strict_table_on_the_first_ring_closes_at_once() -> None:
    world = World(sloppy=False)
    assert not world.begin()
    assert world.closed == [KEY]


def test_strict_table_is_checked_after_a_ring_change() -> None:
    assert World(Rings(RING, moved=True), sloppy=False).begin()


def test_nothing_is_closed_during_a_change() -> None:
    world = World(Rings(RING, RING))
    assert not world.begin()
    assert not world.closed


def test_open_checks_are_bounded() -> None:
    world = World()
    keys = [key_of(b"%d" % number) for number in range(OPEN_MAX + 5)]
    assert sum(bool(world.begin(key)) for key in keys) == OPEN_MAX
