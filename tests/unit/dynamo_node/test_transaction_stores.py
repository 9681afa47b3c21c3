"""The transaction engine's two stores, on a client and on a node, behave alike."""

import asyncio
import gc
import time
import weakref
from contextlib import suppress
from math import inf

import pytest
from timing.polling import pause

from dynamo.errors import Code, DynamoError, Failure, InvalidRequest, Unavailable, UnknownTable
from dynamo.transactions.field_samples import SAMPLE_ITEMS
from dynamo.transactions.storage.port import ABSENT, Segment, Slot, SortRange, Stored, Swap
from dynamo.transactions.storage.retrying import RetryingStore
from dynamo_client import Field, Index, connect
from dynamo_client.transactions.manager import Transactions
from dynamo_node import LocalCluster
from dynamo_node.transactions import runner

pytestmark = pytest.mark.slow


@pytest.fixture
async def cluster(monkeypatch):
    monkeypatch.setattr(runner, "IDLE_POLL_S", 0.02)
    async with LocalCluster(secure=True) as cluster:
        yield cluster


@pytest.fixture
async def db(cluster):
    async with connect(cluster.seeds, tls=cluster.tls) as db:
        yield db


@pytest.fixture(params=["client", "node"])
def store(request, cluster, db):
    on_node = cluster.node("n1").transactions.get()
    return (
        on_node if request.param == "node" else db.transactions._engines.renew_local().engine
    ).store


def soon(store):
    return store.now_ms() + 30_000


async def create(store, name, strong):
    await store.create_table(name, strong=strong)
    return await store.find_table(name)


async def read_all(store, table, selection, limit):
    cursor, found = None, []
    while True:
        entries, cursor, _ = await store.read_page(table, selection, cursor, limit, soon(store))
        assert len(entries) <= limit
        found += [(slot.key, slot.sort_key, stored.payload) for slot, stored in entries]
        if cursor is None:
            return found


async def test_registers(store):
    slot = Slot(await create(store, "registers", True), b"k", b"s")
    assert await store.read(slot, soon(store)) == ABSENT
    is_applied, first = await store.swap(slot, b"1", 0, soon(store))
    assert (is_applied, first.payload) == (True, b"1")
    assert await store.swap(slot, b"2", 0, soon(store)) == (False, first)
    assert await store.read(slot, soon(store)) == first
    assert await store.swap(slot, None, first.version, soon(store)) == (True, ABSENT)
    assert await store.read(slot, soon(store)) == ABSENT
    counted = await store.read(slot, soon(store), count_deletes=True)
    assert counted == Stored(None, first.version + 1)


async def test_a_read_through_a_coordinator_counts_deletions(cluster):
    """Otherwise a transaction would miss an item that was created and deleted since its read."""
    async with connect(cluster.seeds, tls=cluster.tls, reads="server") as db:
        await test_registers(db.transactions._engines.renew_local().engine.store)


@pytest.mark.parametrize("strong", [True, False])
async def test_pages(store, strong):
    table = await create(store, "pages", strong)
    rows = [(b"k%d" % key, b"%d" % at, b"v%d" % at) for key in range(6) for at in range(3)]
    if strong:
        for key, sort_key, payload in rows:
            await store.swap(Slot(table, key, sort_key), payload, 0, soon(store))
    else:
        await store.put_rows([(Slot(table, *row[:2]), row[2]) for row in rows], soon(store))
    assert await read_all(store, table, SortRange(b"k0", b"1"), 1) == rows[1:3]
    assert await read_all(store, table, SortRange(b"k0", b"", b"2", True), 5) == rows[1::-1]
    assert await read_all(store, table, SortRange(b"k0", b"2", b"1"), 5) == []
    whole = await read_all(store, table, Segment(), 2)
    assert sorted(whole) == rows
    parts = [await read_all(store, table, Segment(number, 3), 2) for number in range(3)]
    assert [row for part in parts for row in part] == whole
    assert await read_all(store, table, Segment(after=whole[4][:2]), 50) == whole[5:]
    other = next(number for number, part in enumerate(parts) if whole[0] not in part)
    with pytest.raises(InvalidRequest, match="not in segment"):
        await read_all(store, table, Segment(other, 3, whole[0][:2]), 5)


@pytest.mark.rotating
async def test_a_scan_by_prefix_reads_no_other_rows(store, monkeypatch):
    table = await create(store, "prefixes", False)
    rows = [
        (b"%c\0%d" % (kind, at), b"", b"v") for kind in b"abc" for at in range(40 * (kind % 2) + 5)
    ]
    await store.put_rows([(Slot(table, *row[:2]), row[2]) for row in rows], soon(store))
    whole = await read_all(store, table, Segment(), 100)
    for prefix in (b"a", b"b\0", b"d"):
        expected = [row for row in whole if row[0].startswith(prefix)]
        parts = [await read_all(store, table, Segment(at, 2, None, prefix), 2) for at in range(2)]
        assert parts[0] + parts[1] == expected
        for at, row in enumerate(expected[:2], 1):
            assert await read_all(store, table, Segment(0, 1, row[:2], prefix), 9) == expected[at:]

    empty, spans, read_span = await create(store, "empty", False), [], store._read_span
    monkeypatch.setattr(store, "_read_span", lambda *all: spans.append(all) or read_span(*all))
    assert await read_all(store, empty, Segment(prefix=b"a"), 1) == []
    assert len(spans) < store.partitions / 2


async def test_limits_and_cluster_state(store, cluster):
    slot, largest = Slot(await create(store, "large", True), b"k"), b"x" * store.register_bytes
    assert (await store.swap(slot, largest, 0, soon(store)))[0]
    assert (await store.read(slot, soon(store))).payload == largest
    assert await store.has_node_upkeep()
    assert not await store.is_cluster_restoring()
    assert (store.list_restoring(), store.is_superseded()) == ([], False)


async def test_rows_expire(store):
    table = await create(store, "expiring", False)
    brief, kept = Slot(table, b"a"), Slot(table, b"b")
    await store.put_rows([(kept, b"1")], soon(store))
    await store.put_rows([(brief, b"1")], soon(store), ttl_ms=1000)
    async with asyncio.timeout(60):
        while await store.get_row(brief, soon(store)) is not None:
            await pause()
    assert await read_all(store, kept.table, Segment(), 10) == [(b"b", b"", b"1")]


async def test_rows_and_tables(store, db):
    slot = Slot(await create(store, "rows", False), b"k")
    await store.put_rows([(slot, b"1")], soon(store))
    assert await store.get_row(slot, soon(store)) == b"1"
    await store.delete_row(slot, soon(store))
    assert await store.get_row(slot, soon(store)) is None
    with pytest.raises(InvalidRequest, match="other settings"):
        await store.create_table("rows", strong=True)
    await store.drop_table("rows", slot.table)
    assert await store.find_table("rows", refresh=True) is None
    with pytest.raises(UnknownTable):
        await store.get_row(slot, soon(store))
    successor = await create(store, "rows", False)
    await store.drop_table("rows", slot.table)
    assert await store.find_table("rows", refresh=True) == successor != slot.table


async def test_a_node_in_a_minority_does_not_call_a_table_missing(cluster, monkeypatch):
    monkeypatch.setattr("dynamo_node.transactions.store.CONFIRM_TIMEOUT_MS", 50.0)
    await cluster.stop("n2")
    await cluster.stop("n3")
    with pytest.raises(Unavailable):
        await cluster.node("n1").transactions.get().store.find_table("unknown")


async def test_a_node_and_a_client_transact_on_the_same_items(cluster, db):
    on_node = Transactions(cluster.node("n2").transactions.get().store)
    await on_node.create_table("counters", indexes=[Index("by-kind", "kind")])

    def increment(old):
        return {"kind": "counter", "count": (old or {"count": 0})["count"] + 1}

    tables = [each.table("counters") for each in (on_node, db.transactions)]
    await asyncio.gather(*(table.update("a", increment) for table in tables * 5))
    for table in tables:
        found = [each.value async for each in table.query_index("by-kind", "counter")]
        assert found == [{"kind": "counter", "count": 10}]
    await on_node._engines.close()


async def test_the_nodes_run_the_backfill_that_a_client_waits_for(db, monkeypatch):
    table = db.transactions.table(await db.transactions.create_table("parts"))
    await asyncio.gather(*(table.put(f"k{number}", {"kind": "a"}) for number in range(100)))
    store, limits = db.transactions._engines.renew_local().engine.store, []
    read_page = store.read_page

    def record_limit(table, selection, cursor, limit, deadline_ms):
        limits.append(limit)
        return read_page(table, selection, cursor, limit, deadline_ms)

    with monkeypatch.context() as patch:
        patch.setattr(store, "read_page", record_limit)
        assert not (await db.transactions.create_index("parts", Index("by", "kind"))).building
    # The client reads only the sample that checks the field's type, whose remainder shrinks.
    assert limits[0] == SAMPLE_ITEMS
    assert limits == sorted(limits, reverse=True)
    assert len([each async for each in table.query_index("by", "a")]) == 100


@pytest.mark.parametrize(
    "failure",
    [
        Failure(Code.INVALID_REQUEST),
        Failure(Code.OVERLOADED),
        Failure(Code.QUORUM_NOT_REACHED),
        Failure(Code.DEADLINE_EXCEEDED, unknown=True),
    ],
)
@pytest.mark.parametrize("is_batch", [False, True])
async def test_a_failed_swap_frees_its_payload_without_the_collector(
    store, monkeypatch, failure, is_batch
):
    class Payload:
        pass

    async def fail(*_):
        raise failure.error()

    monkeypatch.setattr(type(store), "_swap_once", fail)
    monkeypatch.setattr(type(store), "_look_up_outcome", fail)
    monkeypatch.setattr(type(store), "_swap_all_once", RetryingStore._swap_all_once)
    payload = Payload()
    reference = weakref.ref(payload)
    gc.disable()
    try:
        with suppress(DynamoError):
            if is_batch:
                await store.swap_all([Swap(Slot(1, b"k"), payload, 0)], store.now_ms() + 100)
            else:
                await store.swap(Slot(1, b"k"), payload, 0, store.now_ms() + 100)
        del payload
        await asyncio.sleep(0)  # The callback that resumed this task refers to the results.
        assert reference() is None
    finally:
        gc.enable()


async def test_only_the_requests_of_clients_count_as_load(cluster, db, monkeypatch):
    node = cluster.node("n1")
    store, governor = node.transactions.get().store, node.core.governor
    slot = Slot(await create(store, "tx.registers", True), b"k")
    rows, plain = await create(store, "tx-index.t", False), await create(store, "plain", False)
    other = cluster.node("n2").transactions.get().store
    await other.find_table("plain", refresh=True)
    await cluster.stop("n3")  # so n1 acknowledges every row
    monkeypatch.setattr("dynamo.pacing.INTERVAL_MS", inf)
    monkeypatch.setattr("dynamo.pacing.SAMPLE_MS", 0.0)
    await asyncio.gather(*(store.read(slot, soon(store)) for _ in range(200)))

    async def put_rows(table):
        await other.put_rows([(Slot(table, b"%d" % at), b"v") for at in range(200)], soon(other))

    await put_rows(rows)
    assert not governor.has_clients
    # Only a frame's last message is sampled. All rows may share a frame that ends with a repair's.
    async with asyncio.timeout(60):
        while not governor.has_clients:
            await put_rows(plain)


async def test_the_nodes_expire_items_without_any_maintainer(db):
    await db.transactions.create_table("sessions", expiry=Field("until", "number"))
    table = db.transactions.table("sessions")._show_expired()
    await table.put("old", {"until": int(time.time()) - 5})
    await table.put("new", {"until": int(time.time()) + 3600})
    async with asyncio.timeout(60):
        while await table.get("old") is not None:
            await asyncio.sleep(0)
    assert await table.get("new") is not None
