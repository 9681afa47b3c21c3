"""Replica writes, reads and scans."""

import pytest
from clusters.disk_cluster import CART, DiskCluster, done

from dynamo.coordination.request_ids import FORMER_OWNER_HANDOFF, TAG_BITS
from dynamo.messages.events import Disconnect
from dynamo.messages.kv import (
    REPLICA_GET,
    REPLICA_PUT,
    REPLICA_REFUSED,
    REPLICA_SCAN,
    REPLICA_STORED,
    ReplicaGet,
    ReplicaMerged,
    ReplicaPage,
    ReplicaPut,
    ReplicaRecord,
    ReplicaRefused,
    ReplicaSame,
    ReplicaScan,
    ReplicaStored,
)
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, PartitionId, Stamp, TableId
from dynamo.ports import OTHER_BASE
from dynamo.records.codec import DIGEST_BYTES, decode_record, encode_record
from dynamo.records.patch import encode_patch
from dynamo.records.record import (
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    Record,
    RetryWindow,
    Value,
    add_fence,
    apply_write,
    operation_id,
    reader_context,
)
from dynamo.replica.replica import PAGE_BYTES_MAX, PAGE_ITEMS_MAX

KEY = b"alice"
WINDOW = RetryWindow(64, 10_000)
N2 = NodeId("n2")


class World:
    """Replica n1; n2 is played by the test."""

    def __init__(self) -> None:
        self.cluster = DiskCluster()
        self.key = self.cluster.place(KEY)[1]

    def ask(self, message: object) -> object:
        """The one answer that n1 sends to n2 once everything is durable."""
        (answer,) = self.answers(message)
        return answer

    def answers(self, *messages: object) -> list[object]:
        self.cluster.wires.clear()
        for message in messages:
            self.cluster.feed_message("n1", message, N2)  # type: ignore[arg-type]
        self.cluster.persist()
        return [message for _, to, message in self.cluster.wires if to == N2]

    def put(self, record: Record, base: bytes = b"", id: int = 4) -> object:
        return self.ask(ReplicaPut(REPLICA_PUT, id, self.key, encode_record(record), base))

    @property
    def held(self) -> Record:
        return self.cluster.record("n1", KEY)


def with_write(record: Record, name: str, counter: int, *, blind: bool = False) -> Record:
    stamp = Stamp(1000 + counter << 16)
    value = Value(
        Actor(name), counter, stamp, operation_id(stamp, ord(name), counter), name.encode()
    )
    seen = EMPTY_CONTEXT if blind else reader_context(record)
    return apply_write(record, seen, value, "siblings", WINDOW)


OLD = with_write(EMPTY_RECORD, "a", 1)
NEW = with_write(OLD, "a", 2)
CONCURRENT = with_write(OLD, "b", 1)


def test_a_newer_record_is_stored_byte_for_byte() -> None:
    world = World()
    for record in (OLD, NEW):
        assert world.put(record) == ReplicaStored(REPLICA_STORED, (4,), True)
        assert world.held == record


def test_patch_needs_its_base_and_a_valid_result() -> None:
    world = World()
    old, new = (encode_record(record) for record in (OLD, NEW))
    patch = encode_patch([new])
    message = ReplicaPut(REPLICA_PUT, 4, world.key, patch, old[:DIGEST_BYTES])
    assert world.ask(message) == ReplicaRefused(REPLICA_REFUSED, 4, OTHER_BASE)
    world.put(OLD)
    assert world.ask(message._replace(base=b"")) == ReplicaRefused(REPLICA_REFUSED, 4, OTHER_BASE)
    assert world.ask(message) == ReplicaStored(REPLICA_STORED, (4,), True)
    assert world.held == NEW
    wrong = message._replace(record=encode_patch([b"no record"]), base=new[:DIGEST_BYTES])
    (cut,) = world.cluster.kernel("n1").receive(N2, (tuple(wrong),), Instant(0.0, 0))
    assert isinstance(cut, Disconnect)


def test_older_record_returns_the_local_one() -> None:
    world = World()
    world.put(NEW)
    answer = world.put(OLD)
    assert isinstance(answer, ReplicaMerged)
    assert decode_record(answer.record) == NEW == world.held


def test_concurrent_record_returns_the_merge() -> None:
    world = World()
    world.put(NEW)
    answer = world.put(CONCURRENT)
    assert isinstance(answer, ReplicaMerged)
    assert {value.payload for value in world.held.values} == {b"a", b"b"}
    assert decode_record(answer.record) == world.held


def test_matching_base_skips_the_merge() -> None:
    world = World()
    world.put(OLD)
    base = encode_record(OLD)[:DIGEST_BYTES]
    assert isinstance(world.put(NEW, base), ReplicaStored)
    assert world.held == NEW


def test_other_base_is_merged() -> None:
    world = World()
    world.put(NEW)
    base = encode_record(OLD)[:DIGEST_BYTES]
    assert isinstance(world.put(CONCURRENT, base), ReplicaMerged)
    assert {value.payload for value in world.held.values} == {b"a", b"b"}


def test_fenced_write_from_a_former_owner_overwrites_nothing() -> None:
    """Only the fenced write had overwritten `a`."""
    world = World()
    fenced = with_write(OLD, "b", 1)
    (value,) = fenced.values
    world.put(add_fence(OLD, value.operation, Actor("c"), 1, WINDOW))
    concurrent = with_write(fenced, "d", 1, blind=True)
    world.put(concurrent, id=1 << TAG_BITS | FORMER_OWNER_HANDOFF)
    assert {each.payload for each in world.held.values} == {b"a", b"d"}


def test_acknowledgements_are_batched_after_the_sync() -> None:
    world = World()
    machine = world.cluster.machines[NodeId("n1")]
    machine.disk_stopped = True
    records = [
        ReplicaPut(REPLICA_PUT, id, world.cluster.place(b"%d" % id)[1], encode_record(OLD), b"")
        for id in (4, 8, 12)
    ]
    assert world.answers(*records) == []
    machine.disk_stopped = False
    assert [answer.ids for answer in world.answers() if isinstance(answer, ReplicaStored)] == [
        (4, 8, 12)
    ]


def test_an_unknown_table_is_refused() -> None:
    world = World()
    key = ItemKey(world.key[:2] + TableId(99).to_bytes(4, "big") + world.key[6:])
    answer = world.ask(ReplicaPut(REPLICA_PUT, 4, key, encode_record(OLD), b""))
    assert isinstance(answer, ReplicaRefused)
    assert answer.cause == "unknown table"


def test_get_returns_same_only_for_a_matching_digest() -> None:
    world = World()
    world.put(NEW)
    data = encode_record(NEW)
    known, other = data[:DIGEST_BYTES], encode_record(OLD)[:DIGEST_BYTES]
    assert isinstance(world.ask(get(world, known)), ReplicaSame)
    for request in (get(world, other), get(world, None)):
        answer = world.ask(request)
        assert isinstance(answer, ReplicaRecord)
        assert answer.record == data


def test_missing_item_is_a_valid_response() -> None:
    world = World()
    for known in (None, b"12345678"):
        answer = world.ask(get(world, known))
        assert isinstance(answer, ReplicaRecord)
        assert answer.record is None


def get(world: World, known: bytes | None) -> ReplicaGet:
    return ReplicaGet(REPLICA_GET, 5, world.key, known)


def test_rebuilding_replica_accepts_writes_and_refuses_reads() -> None:
    world = World()
    cluster = world.cluster
    for name in ("n2", "n3"):
        cluster.hold(name, "n1")
    cluster.lose_disk("n1")
    cluster.start("n1")
    assert isinstance(world.ask(get(world, None)), ReplicaRefused)
    answer = world.put(OLD)
    assert isinstance(answer, ReplicaStored)
    assert answer.whole is False
    page = world.ask(ReplicaScan(REPLICA_SCAN, 6, PartitionId(0), ItemKey(b"")))
    assert isinstance(page, ReplicaPage)
    assert page.whole is False


def test_scan_returns_each_item_once() -> None:
    world = World()
    cluster = world.cluster
    engine = cluster.machines[NodeId("n1")].engine
    assert engine is not None
    partition = cluster.place(KEY)[0]
    keys = [
        ItemKey(world.key[:2] + CART.to_bytes(4, "big") + b"%05d\x00\x01" % number)
        for number in range(2 * PAGE_ITEMS_MAX + 10)
    ]
    for key in keys:
        engine.put(key, encode_record(OLD), None)
    found, pages = pages_of(world, partition)
    assert found == keys
    assert pages == 3


def test_scan_page_is_bounded_but_never_empty() -> None:
    world = World()
    engine = world.cluster.machines[NodeId("n1")].engine
    assert engine is not None
    partition = world.cluster.place(KEY)[0]
    keys = [ItemKey(world.key[:6] + b"%d\x00\x01" % number) for number in range(3)]
    for key in keys:
        engine.put(key, b"r" * (PAGE_BYTES_MAX + 1), None)
    found, pages = pages_of(world, partition)
    assert found == keys
    assert pages >= 3


def pages_of(world: World, partition: PartitionId) -> tuple[list[ItemKey], int]:
    """(keys, pages) as a rebuilding node reads them."""
    found: list[ItemKey] = []
    after, pages = ItemKey(b""), 0
    while True:
        page = world.ask(ReplicaScan(REPLICA_SCAN, 6, partition, after))
        assert isinstance(page, ReplicaPage)
        pages += 1
        found += [key for key, _ in page.items]
        if page.last or not page.items:
            return found, pages
        after = found[-1]


def test_a_client_cannot_write_a_record_or_scan() -> None:
    world = World()
    done(world.cluster.put("n1", KEY, b"v"))
    before = world.held
    for message in (
        ReplicaPut(REPLICA_PUT, 4, world.key, encode_record(OLD), b""),
        ReplicaScan(REPLICA_SCAN, 4, PartitionId(0), ItemKey(b"")),
    ):
        with pytest.raises(AssertionError, match="Disconnect"):
            world.cluster.feed_message("n1", message)
    assert world.held == before
