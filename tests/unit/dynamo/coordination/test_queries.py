"""Queries and scans on an in-memory cluster: order, paging, quorums and repair."""

import pytest
from clusters.disk_cluster import CART, DiskCluster
from clusters.shelf import SHELF, Shelf, code_of, sort_key_of
from samples.records import record

from dynamo.coordination.reads.pages import Page, select_visible
from dynamo.coordination.reads.query import PAGE_BYTES_MAX
from dynamo.errors import Code
from dynamo.messages.events import Send
from dynamo.messages.query import REPLICA_QUERY, ReplicaQuery, ReplicaRange
from dynamo.model.keys import item_key
from dynamo.model.ranges import build_query_range
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.records.codec import decode_record
from dynamo.replica.range_reader import RANGE_BYTES_MAX, RANGE_ITEMS_MAX, RangeReader
from dynamo.storage.memory.engine import MemoryEngine


@pytest.fixture
def shelf() -> Shelf:
    return Shelf(DiskCluster())


def test_items_come_in_the_order_of_their_sort_keys(shelf: Shelf) -> None:
    for name in (b"pears", b"apples", b"", b"figs\x00", b"figs", b"\xff"):
        shelf.put("n1", name, b"some " + name)
    names = [b"", b"apples", b"figs", b"figs\x00", b"pears", b"\xff"]
    assert shelf.read("n2", shelf.walk()) == [(name, (b"some " + name,)) for name in names]
    assert shelf.names("n3", shelf.walk(reverse=True)) == names[::-1]
    assert shelf.names("n1", shelf.walk(start=b"apples", stop=b"pears")) == names[1:4]
    assert shelf.names("n1", shelf.walk(prefix=b"figs", reverse=True)) == [b"figs\x00", b"figs"]


def test_pages_are_bounded_and_resume_on_any_node(shelf: Shelf) -> None:
    names = shelf.fill("n1", RANGE_ITEMS_MAX + 5)
    first = shelf.page("n1", shelf.walk(), limit=10_000)
    assert len(first.items) == RANGE_ITEMS_MAX
    rest = shelf.walk().behind(first.upto)
    assert rest is not None
    assert shelf.names("n2", rest) == names[RANGE_ITEMS_MAX:]
    assert shelf.names("n3", limit=7) == names


def test_a_replica_response_is_bounded_in_items_and_bytes() -> None:
    store = MemoryEngine()
    reader = RangeReader(store, {PartitionId(1)}, lambda key: True, [])
    keys = [item_key(PartitionId(1), CART, SHELF, b"%03d" % n) for n in range(2 * RANGE_ITEMS_MAX)]
    asked = ReplicaQuery(REPLICA_QUERY, 5, ItemKey(keys[0][:6]), keys[-1], False, 1 << 20, b"")

    def answer() -> ReplicaRange:
        (effect,) = reader.answer(NodeId("n2"), asked, Instant(0.0, 0))
        assert isinstance(effect, Send)
        assert isinstance(effect.message, ReplicaRange)
        return effect.message

    for key in keys:
        store.put(key, b"small", None)
    assert (len(answer().items), answer().more) == (RANGE_ITEMS_MAX, True)
    for key in keys:
        store.put(key, bytes(RANGE_BYTES_MAX // 3), None)
    assert (len(answer().items), answer().more) == (2, True)
    store.put(keys[0], bytes(2 * RANGE_BYTES_MAX), None)
    assert (len(answer().items), answer().more) == (1, True)


def test_a_page_of_large_records_reads_only_one_more_than_it_returns() -> None:
    store, limits = MemoryEngine(), []
    keys = [item_key(PartitionId(1), CART, SHELF, b"%03d" % n) for n in range(20)]
    for key in keys:
        store.put(key, bytes(RANGE_BYTES_MAX // 3), None)

    class CountingStore:
        damaged_keys = ()

        def scan(self, after, until, limit, *, reverse):
            limits.append(limit)
            return store.scan(after, until, limit, reverse=reverse)

    reader = RangeReader(CountingStore(), {PartitionId(1)}, lambda key: True, [])
    asked = ReplicaQuery(REPLICA_QUERY, 5, ItemKey(keys[0][:6]), keys[-1], False, 1 << 20, b"")
    first, second = (reader.answer(NodeId("n2"), asked, Instant(0.0, 0)) for _ in range(2))
    assert first == second
    assert limits[1:] == [len(second[0].message.items) + 1]


def test_a_page_has_a_bound_in_bytes() -> None:
    big = decode_record(record(1, bytes(PAGE_BYTES_MAX // 2)))
    keys = [item_key(PartitionId(1), CART, SHELF, b"%d" % number) for number in range(4)]
    page = Page([(key, big) for key in keys], ItemKey(b""), [])
    visible = select_visible(page, 100, PAGE_BYTES_MAX, "siblings")
    assert ([key for key, *_ in visible.items], visible.upto) == (keys[:2], keys[1])


def test_siblings_come_together_and_their_context_replaces_them(shelf: Shelf) -> None:
    shelf.put("n1", b"a", b"one")
    shelf.put("n1", b"a", b"two")
    ((key, values, context),) = shelf.page("n1", shelf.walk()).items
    assert (sort_key_of(key), sorted(values)) == (b"a", [b"one", b"two"])
    shelf.put("n2", b"a", b"both", context)
    assert shelf.read("n3", shelf.walk()) == [(b"a", (b"both",))]


@pytest.mark.parametrize("reverse", [False, True])
def test_one_small_page_skips_the_deletes_that_a_replica_missed(reverse: bool) -> None:
    shelf = Shelf(cluster := DiskCluster())
    shelf.fill("n1", 20)
    *deleted, live = shelf.page("n1", shelf.walk(reverse=reverse)).items
    cluster.hold("n1", "n3")
    for key, _, context in deleted:
        shelf.put("n1", sort_key_of(key), None, context)
    cluster.stop("n1")
    assert shelf.page("n3", shelf.walk(reverse=reverse), limit=1).items == (live,)


def test_deleted_items_leave_no_gap(shelf: Shelf) -> None:
    names = shelf.fill("n1", 30)
    for key, _, context in shelf.page("n1", shelf.walk()).items[3:25]:
        shelf.put("n2", sort_key_of(key), None, context)
    left = names[:3] + names[25:]
    assert shelf.names("n1", limit=4) == left
    assert shelf.names("n1", shelf.walk(reverse=True), limit=4) == left[::-1]


def test_leading_tombstones_do_not_count_towards_the_limit(shelf: Shelf) -> None:
    """A queue has this access pattern."""
    names = shelf.fill("n1", 50)
    for key, _, context in shelf.page("n1", shelf.walk()).items[:40]:
        shelf.put("n2", sort_key_of(key), None, context)
    for node in shelf.owners:
        found = shelf.page(node, shelf.walk(), limit=2)
        assert [sort_key_of(key) for key, *_ in found.items] == names[40:42]
        assert sort_key_of(found.upto) == names[41]


def test_identical_replicas_send_no_records(shelf: Shelf) -> None:
    shelf.fill("n1", 20)
    shelf.cluster.sent.clear()
    assert len(shelf.names("n1")) == 20
    assert dict(shelf.cluster.sent) == {"ReplicaQuery": 1, "ReplicaSame": 1}


def test_missed_items_are_returned_and_repaired(shelf: Shelf) -> None:
    cluster = shelf.cluster
    cluster.crash("n1")
    names = shelf.fill("n2", 3)
    cluster.start("n1")
    assert shelf.names("n1") == names
    cluster.pass_ms(300)
    assert cluster.machines[NodeId("n1")].metrics.read_repairs == 3
    engine = cluster.machines[NodeId("n1")].engine
    assert engine is not None
    span = shelf.walk().span
    assert [sort_key_of(key) for key, _ in engine.scan(*span[:2], 9)] == names


def test_a_query_tolerates_one_failure_but_not_two(shelf: Shelf) -> None:
    names = shelf.fill("n1", 5)
    shelf.cluster.crash("n2")
    assert shelf.names("n1") == names
    shelf.cluster.crash("n3")
    answer = shelf.answer("n1", shelf.walk())
    assert code_of(answer) is Code.QUORUM_NOT_REACHED
    assert dict(answer.causes) == {"n2": "unreachable", "n3": "unreachable"}


def test_slow_replicas_are_hedged_and_lost_ones_replaced(shelf: Shelf) -> None:
    names = shelf.fill("n1", 5)
    cluster = shelf.cluster
    cluster.hold("n2", "n1")
    cluster.hold("n3", "n1")
    id = shelf.ask("n1", shelf.walk())
    cluster.settle()
    assert id not in cluster.answers
    cluster.held.clear()
    cluster.hold("n2", "n1")
    cluster.pass_ms(400)
    assert [sort_key_of(key) for key, *_ in cluster.answers[id].items] == names
    cluster.hold("n3", "n1")
    id = shelf.ask("n1", shelf.walk())
    cluster.settle()
    cluster.held = {("n2", "n1")}
    cluster.crash("n2")
    cluster.settle()
    assert [sort_key_of(key) for key, *_ in cluster.answers[id].items] == names


def test_a_timeout_releases_the_admission_slot(shelf: Shelf) -> None:
    cluster = shelf.cluster
    cluster.hold("n2", "n1")
    cluster.hold("n3", "n1")
    id = shelf.ask("n1", shelf.walk(), deadline_ms=200)
    cluster.settle()
    assert cluster.kernel("n1").in_flight() == 1
    cluster.pass_ms(300)
    assert code_of(cluster.answers[id]) is Code.DEADLINE_EXCEEDED
    assert cluster.kernel("n1").in_flight() == 0


def test_a_non_owner_can_coordinate() -> None:
    shelf = Shelf(DiskCluster(5))
    outsider = next(name for name in shelf.cluster.machines if name not in shelf.owners)
    names = shelf.fill(shelf.owners[0], 9)
    assert shelf.names(outsider, limit=4) == names


def test_a_scan_has_every_item_of_one_table(shelf: Shelf) -> None:
    cluster = shelf.cluster
    names = shelf.fill("n1", 9)
    keys = [b"key-%d" % number for number in range(40)]
    for key in keys:
        cluster.put("n1", key, b"value of " + key)
    values = [value for _, (value,) in shelf.read("n2", shelf.everything(), limit=3)]
    expected = [b"value of " + key for key in keys] + [b"value " + name for name in names]
    assert sorted(values) == sorted(expected)


def test_a_rebuilding_replica_does_not_count(shelf: Shelf) -> None:
    names = shelf.fill("n1", 5)
    cluster = shelf.cluster
    cluster.lose_disk("n1")
    cluster.start("n1")
    cluster.crash("n3")
    assert cluster.kernel("n1").missing_partitions(), "one co-owner is too few to copy from"
    answer = shelf.answer("n2", shelf.walk())
    assert code_of(answer) is Code.QUORUM_NOT_REACHED
    assert dict(answer.causes) == {"n1": "rebuilding or not an owner", "n3": "unreachable"}
    cluster.start("n3")
    assert shelf.names("n1") == names


def test_a_damaged_record_is_not_a_deleted_one(shelf: Shelf) -> None:
    names = shelf.fill("n1", 5)
    engine = shelf.cluster.machines[NodeId("n1")].engine
    assert engine is not None
    lost = item_key(shelf.partition, CART, SHELF, names[2])
    engine.damaged_keys[lost] = None
    assert shelf.names("n1", shelf.walk(stop=names[2]), limit=1) == names[:2]
    refused = shelf.cluster.sent["ReplicaRange"]
    assert shelf.names("n1") == names
    assert shelf.cluster.sent["ReplicaRange"] > refused, "the others were asked for all they have"


@pytest.mark.parametrize(
    ("table", "partition", "fields", "code"),
    [
        (CART, 0, {"epoch": 9}, Code.WRONG_RING),
        (CART, 0, {"deadline_ms": -1}, Code.DEADLINE_EXCEEDED),
        (CART, 0, {"r": 4}, Code.INVALID_QUORUM),
        (CART, 900, {}, Code.INVALID_REQUEST),
        (TableId(99), 0, {}, Code.UNKNOWN_TABLE),
    ],
)
def test_invalid_queries_are_rejected(
    shelf: Shelf, table: TableId, partition: int, fields: dict[str, int], code: Code
) -> None:
    walk = build_query_range(PartitionId(partition), table, SHELF, sort_key_bytes_max=9)
    assert code_of(shelf.answer("n1", walk, **fields)) is code
    assert shelf.cluster.kernel("n1").in_flight() == 0
