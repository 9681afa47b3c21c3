"""Queries, scans and logs get past any number of tombstones, though every attempt is cut short."""

from random import Random

import pytest
from fakes.memory_registers import MemoryCluster, MemoryStore, virtually
from scenarios.transaction_simulation.service import Administrator, serve
from timing.virtual_loop import passing

from dynamo.errors import CursorTooOld, InvalidRequest, Unavailable
from dynamo.protocol import V_BOOKMARKS
from dynamo.transactions.engine.bookmarks import Bookmark
from dynamo.transactions.service import requests
from dynamo.transactions.service.server import TransactionService
from dynamo.transactions.storage.definition import RETENTION_MS
from dynamo.transactions.storage.index_rows import GROUP_BYTES
from dynamo_client import Index

SELECTIONS = {
    "query": lambda table, **options: table.query("queue", **options),
    "reverse query": lambda table, **options: table.query("queue", reverse=True, **options),
    "scan": lambda table, **options: table.scan(**options),
    "index query": lambda table, **options: table.query_index("by-rank", "a", **options),
    "reverse index query": lambda table, **options: table.query_index(
        "by-rank", "a", reverse=True, **options
    ),
    "index scan": lambda table, **options: table.scan(index="by-rank", **options),
}
PAGE_ROWS = 2
REQUESTS_PER_ATTEMPT = 5


@pytest.fixture(autouse=True)
def _keep_tombstones(monkeypatch):
    monkeypatch.setattr(MemoryStore, "page_rows", 1 << 30)


async def fill(client, seed):
    """Leave six items among tombstones. Some index keys are cut, and two items move often."""
    random = Random(seed)
    await client.create_table("jobs", indexes=[Index("by-rank", "kind", "rank")])
    table, heads = client.table("jobs"), ["a", "m" * GROUP_BYTES, "z"]
    names = [f"{number:03}" for number in range(60)]
    for name in names:
        rank = random.choice(heads) + str(random.randrange(9))
        await table.put("queue", {"kind": "a", "rank": rank}, sort_key=name)
    kept = random.sample(names, 6)
    await table.batch_delete([("queue", name) for name in names if name not in kept])
    for name, head in zip(kept, heads[:2], strict=False):
        for kind in "ba" * 12:
            await table.put("queue", {"kind": kind, "rank": head}, sort_key=name)
    await passing(5)  # index rows are deleted in the background
    return table


@pytest.mark.parametrize("seed", range(3))
@virtually
async def test_a_cursor_keeps_the_progress_of_a_failed_attempt(seed):
    cluster = MemoryCluster(seed)
    client = cluster.connect()
    table, store = await fill(client, seed), cluster.stores[client]
    for select in SELECTIONS.values():
        store.page_rows, store.refuses = 1 << 30, lambda *_: False
        expected = [each async for each in select(table)]
        assert len(expected) == 6
        store.page_rows = PAGE_ROWS
        assert [each async for each in select(table)] == expected
        store.refuses = lambda *_: store.requests["page"] > REQUESTS_PER_ATTEMPT
        found, cursor, failures = [], b"", 0
        while cursor is not None and failures < 200:
            store.requests.clear()
            records = select(table, after=cursor)
            try:
                async for each in records:
                    found.append(each)
            except Unavailable:
                failures += 1
            cursor = records.cursor
        assert (found, cursor) == (expected, None)
        assert failures > 2


@pytest.mark.parametrize("selection", SELECTIONS)
@virtually
async def test_the_service_returns_empty_pages_before_its_deadline(selection):
    cluster = MemoryCluster()
    host = cluster.connect()
    table, store = await fill(host, 0), cluster.stores[host]
    expected = [each async for each in SELECTIONS[selection](table)]
    store.page_rows, store.stalls_s = PAGE_ROWS, lambda kind, _: 1.0 * (kind == "page")
    records = SELECTIONS[selection](serve(host).table("jobs"), timeout_ms=7500)
    assert [each async for each in records] == expected


@pytest.mark.parametrize("protocol", [V_BOOKMARKS - 1, V_BOOKMARKS])
@virtually
async def test_a_node_hands_out_bookmarks_only_if_all_nodes_accept_them(protocol):
    cluster = MemoryCluster()
    host = cluster.connect()
    await host.create_table("jobs")
    await host.table("jobs").batch_put([(f"k{number}", 1) for number in range(8)])
    await host.table("jobs").batch_delete([f"k{number}" for number in range(7)])
    store = cluster.stores[host]
    store.page_rows, store.stalls_s = 1, lambda kind, _: 1.0 * (kind == "page")
    engine = host._engines.renew_local().engine
    service = TransactionService(lambda: engine, get_protocol=lambda: protocol)
    page = await service.serve(Administrator(), requests.Select("jobs", 1), 10_000)
    assert [row.key for row in page.rows] == ([] if protocol >= V_BOOKMARKS else [b"k7"])


@pytest.mark.parametrize(
    ("index", "position"),
    [
        (None, Bookmark(b"cursor").to_record().sort_key),
        ("by-rank", b"\xc1\xc1"),
        ("by-rank", Bookmark(edge=b"\xff").to_record().sort_key),
        ("by-rank", Bookmark(is_in_group=True).to_record().sort_key),
        ("by-rank", Bookmark(after=(b"", b"")).to_record().sort_key),
    ],
)
@virtually
async def test_a_damaged_bookmark_is_refused(index, position):
    host = MemoryCluster().connect()
    await host.create_table("jobs", indexes=[Index("by-rank", "kind", "rank")])
    service = TransactionService(lambda: host._engines.renew_local().engine)
    after = requests.Row(b"", position, None)
    select = requests.Select("jobs", 1, index=index, key=requests.encode("a"), after=after)
    with pytest.raises(InvalidRequest, match="invalid cursor"):
        await service.serve(Administrator(), select, 5000)


@virtually
async def test_a_log_finds_its_oldest_record_without_reading_the_expired_ones():
    cluster = MemoryCluster()
    client = cluster.connect()
    await client.create_table("jobs", change_log=True)
    (log,), store = await client.list_logs("jobs"), cluster.stores[client]
    for first, count in (0, 300), (300, 5):
        await passing(RETENTION_MS / 1000 - 5 if first else 0)
        for number in range(first, first + count):
            await client.table("jobs").put("k", number)
        await passing(10)
    store.page_rows = 8
    store.requests.clear()
    pages = [await client.read_log(log, shard) for shard in range(log.shards)]
    (shard,) = [at for at, page in enumerate(pages) if page.records]
    assert pages[shard].records[0].new == 300
    assert store.requests["page"] + store.requests["get_row"] < 20
    with pytest.raises(CursorTooOld):
        await client.read_log(log, shard, after=0)
