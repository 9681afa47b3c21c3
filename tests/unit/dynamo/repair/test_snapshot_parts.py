"""A node that tells what it holds at one moment, and one that takes what another cluster held."""

from collections.abc import Iterable
from typing import Any

import pytest
from kernel_world import KernelWorld, sent
from records import item, record

from dynamo.coordination.decisions import HANDOFF, PUTS, STRAYS, TAG_BITS
from dynamo.errors import Code
from dynamo.messages.events import ClientGone, Disconnect, PeerUp
from dynamo.messages.kv import REPLICA_PUT, Failed, ReplicaPut, ReplicaRefused, ReplicaStored
from dynamo.messages.snapshot import (
    BEGIN_RESTORE,
    BEGIN_SNAPSHOT,
    DIGESTS_REQUEST,
    END_RESTORE,
    PUT_RESTORED,
    READ_SNAPSHOT,
    BeginRestore,
    BeginSnapshot,
    DigestsRequest,
    DigestsResponse,
    EndRestore,
    PutRestored,
    ReadSnapshot,
    Restored,
    SnapshotBegun,
    SnapshotPage,
)
from dynamo.model.types import Actor, ItemKey, NodeId
from dynamo.repair.backup.snapshot import (
    BEGINNING,
    IDLE_MS,
    PAGE_BYTES_MAX,
    PAGE_ITEMS_MAX,
    READS_MAX,
    Snapshots,
)

END = ItemKey(b"\xff" * 6)
READ = ReadSnapshot(READ_SNAPSHOT, 2, ItemKey(b""), END)
BEGIN = BeginSnapshot(BEGIN_SNAPSHOT, 1)


def keys(count: int) -> list[ItemKey]:
    return sorted(item(256, b"%d" % number) for number in range(count))


@pytest.fixture
def world() -> KernelWorld:
    return KernelWorld()


def fill(world: KernelWorld, places: Iterable[ItemKey], payload: bytes = b"value") -> None:
    for place in places:
        world.store.put(place, record(1, payload), None)


def part(world: KernelWorld) -> Snapshots:
    (found,) = [p for p in world.kernel._background._parts if isinstance(p, Snapshots)]
    return found


def page(world: KernelWorld, after: bytes = b"") -> Any:
    (answer,) = sent(world.hear(7, READ._replace(after=ItemKey(after))), SnapshotPage)
    return answer


def refusal(effects: list[Any]) -> int:
    (answer,) = sent(effects, Failed)
    return int(answer.code)


def test_pages_are_of_one_moment_and_have_bounds(world: KernelWorld) -> None:
    places = keys(PAGE_ITEMS_MAX + 10)
    fill(world, places)
    (begun,) = sent(world.hear(7, BEGIN), SnapshotBegun)
    assert (begun.epoch, begun.actor, begun.lacking, begun.hinted) == (1, "n1/a", 0, ())
    fill(world, keys(1000), b"later")
    first = page(world)
    assert ([key for key, _ in first.items], first.last) == (places[:PAGE_ITEMS_MAX], False)
    rest = page(world, places[PAGE_ITEMS_MAX - 1])
    assert ([key for key, _ in rest.items], rest.last) == (places[PAGE_ITEMS_MAX:], True)
    assert {data for _, data in (*first.items, *rest.items)} == {record(1)}


def test_a_page_has_a_bound_in_bytes(world: KernelWorld) -> None:
    fill(world, keys(5), bytes(PAGE_BYTES_MAX // 3))
    world.hear(7, BEGIN)
    assert [len(page(world).items), page(world).last] == [2, False]
    fill(world, keys(1), bytes(2 * PAGE_BYTES_MAX))
    world.hear(7, BEGIN)
    assert len(page(world, keys(1)[0][:6]).items) == 1


def test_one_client_at_a_time_reads_until_it_has_gone(world: KernelWorld) -> None:
    world.hear(7, BEGIN)
    assert refusal(world.hear(8, BEGIN)) == Code.OVERLOADED
    assert refusal(world.hear(8, READ)) == Code.NOT_SERVING
    world.feed(ClientGone(7))
    assert sent(world.hear(8, BEGIN), SnapshotBegun)
    world.pass_ms(IDLE_MS - 1)
    page_ = world.hear(8, READ)
    assert sent(page_, SnapshotPage)
    world.pass_ms(IDLE_MS)
    assert refusal(world.hear(8, READ)) == Code.NOT_SERVING
    world.hear(7, BEGIN)
    assert sent(world.hear(7, READ._replace(until=ItemKey(b""))), SnapshotPage)
    assert refusal(world.hear(7, READ)) == Code.NOT_SERVING


def test_pages_wait_while_clients_need_the_node(world: KernelWorld) -> None:
    world.hear(7, BEGIN)
    part(world).pace(0.5)
    assert len(sent(world.hear(7, READ), SnapshotPage)) == 1
    refused = [effect for _ in range(READS_MAX + 1) for effect in world.hear(7, READ)]
    assert refusal(refused) == Code.NOT_SERVING
    assert len(sent(world.pass_ms(4), SnapshotPage)) == 1
    assert not world.pass_ms(3)


@pytest.mark.parametrize("tag", [HANDOFF, STRAYS, PUTS])
def test_what_others_would_drop_then_is_taken_only_once_all_have_begun(
    world: KernelWorld, tag: int
) -> None:
    """Hints, and records of former owners: they might be in no node's part."""
    n2 = NodeId("n2")
    world.feed(PeerUp(n2))
    put = ReplicaPut(REPLICA_PUT, 1 << TAG_BITS | tag, keys(1)[0], record(1), b"")
    world.hear(7, BEGIN)
    refused = sent(world.hear(n2, put), ReplicaRefused)
    assert [told.cause for told in refused] == ([] if tag == PUTS else [BEGINNING])
    page(world)
    world.hear(n2, put)
    assert sent(world.persist(), ReplicaStored)


BEGIN_NEW = BeginRestore(BEGIN_RESTORE, 3, b"this", (Actor("n1/older"),))


def test_a_copied_directory_takes_no_snapshot_of_where_it_comes_from(world: KernelWorld) -> None:
    """It would issue dots that name other values there, and both would count as replaced."""
    copied = BEGIN_NEW._replace(writers=(Actor("n2/a"), Actor("n1/a")))
    assert refusal(world.hear(7, copied)) == Code.INVALID_REQUEST


def test_only_a_new_node_takes_a_snapshot_and_only_one(world: KernelWorld) -> None:
    (place,) = keys(1)
    put = PutRestored(PUT_RESTORED, 4, 1, ((place, record(1)),))
    assert refusal(world.hear(7, put)) == Code.INVALID_REQUEST
    assert not world.hear(7, BEGIN_NEW)
    assert sent(world.persist(), Restored)
    assert not world.hear(7, put)
    assert sent(world.persist(), Restored)
    assert world.store.get(place) == record(1)
    assert refusal(world.hear(7, put._replace(epoch=2))) == Code.WRONG_RING
    assert refusal(world.hear(7, BEGIN_NEW._replace(snapshot=b"other"))) == Code.INVALID_REQUEST
    assert not world.hear(7, BEGIN_NEW), "the same one goes on"
    world.hear(7, EndRestore(END_RESTORE, 5))
    assert refusal(world.hear(7, put)) == Code.INVALID_REQUEST
    assert refusal(world.hear(7, BEGIN_NEW._replace(snapshot=b"other"))) == Code.INVALID_REQUEST


def test_who_has_all_of_a_snapshot_says_so(world: KernelWorld) -> None:
    """A restore that was cut off at its very end is known by that."""
    put = PutRestored(PUT_RESTORED, 4, 1, ((keys(1)[0], record(1)),))
    world.hear(7, BEGIN_NEW, put)
    assert [told.whole for told in sent(world.persist(), Restored)] == [False, False]
    world.hear(7, EndRestore(END_RESTORE, 5))
    assert [told.whole for told in sent(world.persist(), Restored)] == [True]
    (told,) = sent(world.hear(7, BEGIN_NEW), Restored)
    assert told.whole


def test_who_was_asked_and_then_given_nothing_is_a_node_as_any_other(world: KernelWorld) -> None:
    """The others may have refused: then it would keep its tombstones for ever."""
    world.hear(7, BEGIN_NEW)
    assert not world.kernel.status()["restoring"]
    assert not world.hear(7, BEGIN_NEW._replace(snapshot=b"other")), "it may take another one"
    fill(world, keys(1))
    assert refusal(world.hear(7, BEGIN_NEW)) == Code.INVALID_REQUEST


def test_a_restore_goes_on_where_only_other_owners_brought_records(world: KernelWorld) -> None:
    """It was cut off before this node was sent any, and they have compared themselves since."""
    world.hear(7, BEGIN_NEW)
    fill(world, keys(1))
    assert not world.hear(7, BEGIN_NEW)


@pytest.mark.parametrize(
    "wrong", [(b"\x00\x00" + keys(1)[0][2:], record(1)), (keys(1)[0], b"x" * 40), (b"x" * 9, b"")]
)
def test_who_sends_what_is_no_record_of_this_node_is_disconnected(
    world: KernelWorld, wrong: tuple[ItemKey, bytes]
) -> None:
    world.hear(7, BEGIN_NEW)
    (effect,) = world.hear(7, PutRestored(PUT_RESTORED, 4, 1, (wrong,)))
    assert isinstance(effect, Disconnect)


def test_a_full_store_asks_for_patience() -> None:
    world = KernelWorld(memory_bytes_max=1000)
    world.hear(7, BEGIN_NEW)
    for number, place in enumerate(keys(9)):
        effects = world.hear(7, PutRestored(PUT_RESTORED, number, 1, ((place, record(1)),)))
    assert refusal(effects) == Code.OVERLOADED


def test_digests_tell_what_is_held(world: KernelWorld) -> None:
    def ask() -> dict[tuple[int, int], int]:
        (told,) = sent(world.hear(7, DigestsRequest(DIGESTS_REQUEST, 9)), DigestsResponse)
        return {(partition, n): digest for partition, n, digest in told.digests if digest}

    while world.kernel.status()["trees_growing"]:
        world.pass_ms(1000)
    assert ask() == {}
    world.hear(7, BEGIN_NEW, PutRestored(PUT_RESTORED, 4, 1, ((keys(1)[0], record(1)),)))
    ((place, _),) = ask().items()
    assert place == (int.from_bytes(keys(1)[0][:2], "big"), 3)
