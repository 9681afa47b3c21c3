"""The node's side of snapshots and restores."""

from collections.abc import Iterable
from itertools import count
from typing import Any

import pytest
from clusters.single_node import SingleNode, sent
from fakes.fixed_governor import FixedGovernor
from samples.records import item, record

from dynamo.coordination.request_ids import FORMER_OWNER_HANDOFF, HANDOFF, PUTS, TAG_BITS
from dynamo.errors import Code
from dynamo.messages.events import ClientGone, Disconnect, PeerUp
from dynamo.messages.kv import REPLICA_PUT, Failed, ReplicaPut, ReplicaRefused, ReplicaStored
from dynamo.messages.snapshot import (
    BEGIN_RESTORE,
    BEGIN_SNAPSHOT,
    DIGESTS_REQUEST,
    FETCH_SNAPSHOT,
    JOIN_SNAPSHOT,
    PUT_RESTORED,
    READ_SNAPSHOT,
    BeginRestore,
    BeginSnapshot,
    DigestsRequest,
    DigestsResponse,
    FetchSnapshot,
    JoinSnapshot,
    PutRestored,
    ReadSnapshot,
    Restored,
    SnapshotBegun,
    SnapshotPage,
)
from dynamo.model.restores import Restore, Restores
from dynamo.model.types import Actor, ItemKey, NodeId
from dynamo.repair.backup.pages import PAGE_BYTES_MAX, PAGE_ITEMS_MAX
from dynamo.repair.backup.restore import RestoreService
from dynamo.repair.backup.snapshot import (
    BEGINNING,
    IDLE_MS,
    READS_MAX,
    SnapshotService,
)
from dynamo.storage.memory.engine import MemoryEngine

END = ItemKey(b"\xff" * 6)
READ = ReadSnapshot(READ_SNAPSHOT, 2, ItemKey(b""), END)
BEGIN = BeginSnapshot(BEGIN_SNAPSHOT, 1)


def keys(count: int) -> list[ItemKey]:
    return sorted(item(256, b"%d" % number) for number in range(count))


@pytest.fixture
def world() -> SingleNode:
    return SingleNode()


def fill(world: SingleNode, item_keys: Iterable[ItemKey], payload: bytes = b"value") -> None:
    for key in item_keys:
        world.store.put(key, record(1, payload), None)


def snapshot_service(world: SingleNode) -> SnapshotService:
    (found,) = [
        p for p in world.kernel.components.scheduler.components if isinstance(p, SnapshotService)
    ]
    return found


def page(world: SingleNode, after: bytes = b"") -> Any:
    (answer,) = sent(world.feed_message(7, READ._replace(after=ItemKey(after))), SnapshotPage)
    return answer


def refusal(effects: list[Any]) -> int:
    (answer,) = sent(effects, Failed)
    return int(answer.code)


def test_pages_are_point_in_time_and_bounded(world: SingleNode) -> None:
    item_keys = keys(PAGE_ITEMS_MAX + 10)
    fill(world, item_keys)
    (begun,) = sent(world.feed_message(7, BEGIN), SnapshotBegun)
    assert (begun.epoch, begun.actor, begun.lacking, begun.hinted) == (1, "n1/a", 0, ())
    fill(world, keys(1000), b"later")
    first = page(world)
    assert ([key for key, _ in first.items], first.last) == (item_keys[:PAGE_ITEMS_MAX], False)
    rest = page(world, item_keys[PAGE_ITEMS_MAX - 1])
    assert ([key for key, _ in rest.items], rest.last) == (item_keys[PAGE_ITEMS_MAX:], True)
    assert {data for _, data in (*first.items, *rest.items)} == {record(1)}


def test_a_page_has_a_bound_in_bytes(world: SingleNode) -> None:
    fill(world, keys(5), bytes(PAGE_BYTES_MAX // 3))
    world.feed_message(7, BEGIN)
    assert [len(page(world).items), page(world).last] == [2, False]
    fill(world, keys(1), bytes(2 * PAGE_BYTES_MAX))
    world.feed_message(7, BEGIN)
    assert len(page(world, keys(1)[0][:6]).items) == 1


def test_one_reader_at_a_time(world: SingleNode) -> None:
    world.feed_message(7, BEGIN)
    assert refusal(world.feed_message(8, BEGIN)) == Code.OVERLOADED
    assert refusal(world.feed_message(8, READ)) == Code.NOT_SERVING
    world.feed(ClientGone(7))
    assert sent(world.feed_message(8, BEGIN), SnapshotBegun)
    world.pass_ms(IDLE_MS - 1)
    page_ = world.feed_message(8, READ)
    assert sent(page_, SnapshotPage)
    world.pass_ms(IDLE_MS)
    assert refusal(world.feed_message(8, READ)) == Code.NOT_SERVING
    world.feed_message(7, BEGIN)
    assert sent(world.feed_message(7, READ._replace(until=ItemKey(b""))), SnapshotPage)
    assert refusal(world.feed_message(7, READ)) == Code.NOT_SERVING


def test_the_stores_view_is_closed_when_its_reader_leaves(
    world: SingleNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An open view keeps every overwritten row on disk."""
    view = world.store.pinned()
    monkeypatch.setattr(world.store, "pinned", lambda: view)
    world.feed_message(7, BEGIN)
    assert view.is_open
    world.feed(ClientGone(7))
    assert not view.is_open


def test_other_connections_read_with_the_token_until_the_owner_leaves(world: SingleNode) -> None:
    join = JoinSnapshot(JOIN_SNAPSHOT, 3, b"t" * 16)
    world.feed_message(7, BEGIN)
    assert refusal(world.feed_message(8, join)) == Code.NOT_SERVING
    world.feed_message(7, join)
    assert refusal(world.feed_message(8, join._replace(token=bytes(16)))) == Code.NOT_SERVING
    world.feed_message(8, join)
    world.feed_message(9, join)
    world.feed(ClientGone(9))
    assert sent(world.feed_message(8, READ), SnapshotPage)
    world.feed(ClientGone(7))
    world.feed_message(10, BEGIN)
    assert refusal(world.feed_message(8, READ)) == Code.NOT_SERVING


def test_fetch_tells_adjacent_keys_apart(world: SingleNode) -> None:
    ends = [b"", b"\x00", b"\x00\x00", b"a" + b"\xff" * 20, b"b", b"b\x00", b"c" * 900]
    stored = {ItemKey(keys(1)[0] + end): record(1, end) for end in ends}
    for key, data in stored.items():
        world.store.put(key, data, None)
    expected = stored | {keys(1)[0] + b"\x01": b""}
    world.feed_message(7, BEGIN)
    fetch = FetchSnapshot(FETCH_SNAPSHOT, 2, tuple(expected))
    assert dict(sent(world.feed_message(7, fetch), SnapshotPage)[0].items) == expected


def test_pages_are_throttled(world: SingleNode) -> None:
    world.feed_message(7, BEGIN)
    job = snapshot_service(world).job
    job.governor = FixedGovernor(0.25)
    job.governor.read_clock_ms = count(0.0, 0.75).__next__  # a page takes 1.5 ms
    assert len(sent(world.feed_message(7, READ), SnapshotPage)) == 1
    refused = [effect for _ in range(READS_MAX + 1) for effect in world.feed_message(7, READ)]
    assert refusal(refused) == Code.NOT_SERVING
    assert len(sent(world.pass_ms(job.pace.pause_ms_max + 3), SnapshotPage)) > 0
    assert not world.pass_ms(3)


@pytest.mark.parametrize("tag", [HANDOFF, FORMER_OWNER_HANDOFF, PUTS])
def test_handoffs_are_refused_until_the_first_read(world: SingleNode, tag: int) -> None:
    """A record that moves while nodes pin their stores could be in no node's view."""
    n2 = NodeId("n2")
    world.feed(PeerUp(n2))
    put = ReplicaPut(REPLICA_PUT, 1 << TAG_BITS | tag, keys(1)[0], record(1), b"")
    world.feed_message(7, BEGIN)
    refused = sent(world.feed_message(n2, put), ReplicaRefused)
    assert [response.cause for response in refused] == ([] if tag == PUTS else [BEGINNING])
    page(world)
    world.feed_message(n2, put)
    assert sent(world.persist(), ReplicaStored)


BEGIN_NEW = BeginRestore(BEGIN_RESTORE, 3, b"this", (Actor("n1/older"),))


def test_restore_into_a_copied_directory_is_refused(world: SingleNode) -> None:
    """Its dots would collide with those in the snapshot."""
    copied = BEGIN_NEW._replace(writers=(Actor("n2/a"), Actor("n1/a")))
    assert refusal(world.feed_message(7, copied)) == Code.INVALID_REQUEST


@pytest.fixture
def restoring(monkeypatch: pytest.MonkeyPatch) -> None:
    """Put a restore into every epoch. Request it before `world`."""
    monkeypatch.setattr(Restores, "of_cluster", Restore("this", "sha", 1, gap=1))


def test_nothing_is_loaded_without_a_restore(world: SingleNode) -> None:
    put = PutRestored(PUT_RESTORED, 4, 1, ((keys(1)[0], record(1)),))
    assert refusal(world.feed_message(7, BEGIN_NEW)) == Code.INVALID_REQUEST
    assert refusal(world.feed_message(7, put)) == Code.INVALID_REQUEST


def test_a_restore_needs_its_token_and_epoch(restoring: None, world: SingleNode) -> None:
    (key,) = keys(1)
    put = PutRestored(PUT_RESTORED, 4, 1, ((key, record(1)),))
    assert not world.feed_message(7, BEGIN_NEW)
    assert sent(world.persist(), Restored)
    assert not world.feed_message(7, put)
    assert sent(world.persist(), Restored)
    assert world.store.get(key) == record(1)
    assert refusal(world.feed_message(7, put._replace(epoch=2))) == Code.WRONG_RING
    other = BEGIN_NEW._replace(snapshot=b"other")
    assert refusal(world.feed_message(7, other)) == Code.INVALID_REQUEST
    assert not world.feed_message(7, BEGIN_NEW), "the same one goes on"


@pytest.mark.parametrize(
    ("phase", "fenced", "expected"),
    [
        (b"b", b"", (False, False, "")),
        (b"t", b"", (True, False, "")),
        (b"t", b"1", (True, True, "")),
        (b"w", b"", (False, False, "abcd")),
    ],
)
def test_the_phase_that_an_earlier_release_stored_is_obeyed(phase, fenced, expected) -> None:
    def load(restores: Restores) -> tuple[bool, bool, str]:
        service = RestoreService(
            store,
            "n1/a",
            restores,
            find_occupied_table=str,
            epoch=int,
            owns=bool,
            absorb=lambda *_: True,
            begins_at=lambda _: None,
        )
        status = service.status(0)
        return status["restoring"], service.is_fenced(), status["restored_from"]

    store = MemoryEngine()
    store.put_meta("restoring", phase + b"\xab\xcd")
    store.put_meta("restore closes the node", fenced)
    assert load(Restores()) == expected
    assert load(Restores(epoch=5)) == (False, False, ""), "a later restore has replaced the tables"


@pytest.mark.parametrize(
    "wrong", [(b"\x00\x00" + keys(1)[0][2:], record(1)), (keys(1)[0], b"x" * 40), (b"x" * 9, b"")]
)
def test_invalid_record_disconnects(
    restoring: None, world: SingleNode, wrong: tuple[ItemKey, bytes]
) -> None:
    world.feed_message(7, BEGIN_NEW)
    (effect,) = world.feed_message(7, PutRestored(PUT_RESTORED, 4, 1, (wrong,)))
    assert isinstance(effect, Disconnect)


def test_full_store_reports_overloaded(restoring: None) -> None:
    world = SingleNode(memory_bytes_max=1000)
    world.feed_message(7, BEGIN_NEW)
    for number, key in enumerate(keys(9)):
        effects = world.feed_message(7, PutRestored(PUT_RESTORED, number, 1, ((key, record(1)),)))
    assert refusal(effects) == Code.OVERLOADED


def test_digests_reflect_restored_records(restoring: None, world: SingleNode) -> None:
    def ask() -> dict[tuple[int, int], int]:
        (response,) = sent(
            world.feed_message(7, DigestsRequest(DIGESTS_REQUEST, 9)), DigestsResponse
        )
        return {(partition, n): digest for partition, n, digest in response.digests if digest}

    while world.kernel.status()["trees_growing"]:
        world.pass_ms(1000)
    assert ask() == {}
    world.feed_message(7, BEGIN_NEW, PutRestored(PUT_RESTORED, 4, 1, ((keys(1)[0], record(1)),)))
    ((tree, _),) = ask().items()
    assert tree == (int.from_bytes(keys(1)[0][:2], "big"), 3)
