"""Reads of an index cost what their results do, counted in requests and rows."""

import asyncio
from functools import partial
from random import Random

import pytest
from fakes.memory_registers import MemoryCluster, read_whole_log, virtually
from timing.virtual_loop import passing

from dynamo.errors import InvalidRequest, UnknownTable
from dynamo.transactions.engine import indexes
from dynamo.transactions.storage.index_rows import GROUP_BYTES, IndexFields
from dynamo.transactions.upkeep import lifecycle, sweep
from dynamo_client import Index, Record

INDEXES = [Index("dense", "kind", "name"), Index("sparse", "error"), Index("local", None, "error")]


async def create_jobs(count, failed=(), name="{}".format):
    cluster = MemoryCluster()
    client = cluster.connect()
    await client.create_table("jobs", indexes=INDEXES)
    jobs = client.table("jobs")
    for number in range(count):
        error = {"error": f"e{number % 3}"} if number in failed else {}
        await jobs.put(f"j{number}", {"kind": "job", "name": name(number), **error})
    await client.flush()
    store = cluster.stores[client]
    store.requests.clear()
    store.entries_read = 0
    return cluster, store, jobs


async def read_in_pages(read, limit):
    found = []
    while page := [each async for each in read(after=found[-1] if found else None, limit=limit)]:
        found += page
    return found


@pytest.mark.parametrize("index", ["sparse", "local"])
@virtually
async def test_a_scan_of_a_sparse_index_reads_only_its_items(index):
    _, store, jobs = await create_jobs(200, failed={7, 70})
    assert {each.key async for each in jobs.scan(index=index)} == {b"j7", b"j70"}
    assert store.entries_read == 2
    assert store.requests.total() <= 6


@pytest.mark.parametrize(("padding", "pages"), [(0, 1), (5000, 2), (500_000, 2)])
@virtually
async def test_an_index_query_takes_longer_pages_only_after_small_items(padding, pages):
    _, store, jobs = await create_jobs(100, name="{:03}".format)
    for name in ("000", "099"):  # the largest padding is compressed to a few bytes
        await jobs.put(f"j{int(name)}", {"kind": "job", "name": name, "padding": "x" * padding})
    for _ in range(2):
        store.requests.clear()
        names = [each.value["name"] async for each in jobs.query_index("dense", "job")]
        assert names == [f"{number:03}" for number in range(100)]
    assert store.requests["page"] == pages


@virtually
async def test_an_index_scan_returns_each_item_once_despite_leftover_rows():
    _, store, jobs = await create_jobs(30, failed=range(30))
    store.refuses = lambda kind, _: kind == "delete_row"
    for error in ("other", None, "e0"):
        for number in range(0, 30, 2):
            await jobs.put(f"j{number}", {"error": error})
    await jobs.delete("j0")
    whole = [each async for each in jobs.scan(index="sparse")]
    assert sorted(each.key for each in whole) == sorted(b"j%d" % at for at in range(1, 30))
    for limit in (1, 4):
        assert await read_in_pages(lambda **at: jobs.scan(index="sparse", **at), limit) == whole
    parts = [jobs.scan(index="sparse", segment=at, segments=3) for at in range(3)]
    assert sorted([each.key for part in parts async for each in part]) == sorted(
        each.key for each in whole
    )
    assert [each async for each in jobs.scan(index="sparse", after=Record(whole[4].key))] == whole[
        5:
    ]
    with pytest.raises(InvalidRequest, match="not in the index"):
        await anext(jobs.scan(index="sparse", after=Record(b"j0")))


@pytest.mark.parametrize("reverse", [False, True])
@virtually
async def test_a_page_of_keys_with_a_long_common_prefix_reads_only_its_items(reverse):
    prefix = "\0p" * GROUP_BYTES
    _, store, jobs = await create_jobs(150, name=lambda number: f"{prefix}{number:03}")
    page = jobs.query_index("dense", "job", ge=f"{prefix}100", reverse=reverse, limit=3)
    expected = [b"j149", b"j148", b"j147"] if reverse else [b"j100", b"j101", b"j102"]
    assert [each.key async for each in page] == expected
    assert store.requests["read"] <= 4
    assert store.entries_read <= 10
    last = [each async for each in jobs.scan(index="dense", limit=75)][-1]
    store.entries_read = 0
    assert len([each async for each in jobs.scan(index="dense", after=last, limit=3)]) == 3
    assert store.entries_read <= 10


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
@virtually
async def test_long_keys_are_ordered_among_rows_of_the_last_release(seed, monkeypatch):
    random, names = Random(seed), {}
    cluster, store, jobs = await create_jobs(0)

    def draw_name():
        start = "p" * random.choice([3, 479, 480, 480, 600, 600, 1500])
        return start + random.choice(["", "\0", "a", "q"])

    for is_released in (True, False, True, False):
        store.refuses = lambda kind, _: kind == "delete_row" and random.random() < 0.5
        with monkeypatch.context() as patch:
            if is_released:
                patch.setattr(IndexFields, "place_ordered_rows", lambda *_: [])
                patch.setattr(indexes, "Pointer", lambda *fields: fields[:4])
            for key in random.sample(range(60), 25):
                names[b"j%d" % key] = name = draw_name()
                await jobs.put(f"j{key}", {"kind": "job", "name": name})
            await passing(2)
    for reverse in (False, True):
        for low, high in ("", "z"), *(sorted([draw_name(), draw_name()]) for _ in range(3)):
            query = partial(jobs.query_index, "dense", "job", ge=low, lt=high, reverse=reverse)
            whole = [each async for each in query()]
            expected = sorted(
                (name for name in names.values() if low <= name < high), reverse=reverse
            )
            assert [each.value["name"] for each in whole] == expected
            assert len({each.key for each in whole}) == len(expected)
            assert await read_in_pages(query, random.choice([1, 3, 7])) == whole
    whole = [each async for each in jobs.scan(index="dense")]
    assert sorted(each.key for each in whole) == sorted(names)
    for limit in (1, 4):
        assert await read_in_pages(partial(jobs.scan, index="dense"), limit) == whole

    store.refuses = lambda kind, _: False
    for key in names:
        await jobs.put(key, {})
    monkeypatch.setattr(sweep, "ORPHAN_AGE_MS", 0)
    for _ in range(8):  # a pass may remove only one orphan of each item
        await jobs._transactions.sweep("jobs")
    assert not cluster.list_live("tx-index.jobs")


@virtually
async def test_dropping_an_index_reads_no_rows():
    cluster, store, _ = await create_jobs(50)
    (client,) = cluster.stores
    await client.drop_index("jobs", "dense")
    assert store.entries_read == 0
    assert store.requests.total() <= 4


@pytest.mark.parametrize("is_recreated", [False, True])
@virtually
async def test_a_large_table_is_dropped_at_once_and_its_log_is_completed(is_recreated, monkeypatch):
    monkeypatch.setattr(lifecycle, "SWEPT_AT_ONCE_ITEMS", 10)
    cluster = MemoryCluster()
    writer, admin = cluster.connect(), cluster.connect()
    log = (await writer.create_table("jobs", change_log=True)).log
    cluster.stores[writer].refuses = lambda _, table: table == cluster.ids["tx-heads"]
    for number in range(200):
        await writer.table("jobs").put(f"j{number}", number)
    await cluster.crash(writer)

    assert (await admin.drop_table("jobs")).state == "deleting"
    assert cluster.stores[admin].entries_read <= 10 + lifecycle.PAGE_ITEMS
    with pytest.raises(UnknownTable):
        await admin.table("jobs").get("j0")
    if is_recreated:
        await admin.create_table("jobs")
        assert await admin.table("jobs").get("j0") is None
    else:
        maintainer = asyncio.ensure_future(admin.maintain())
        async with asyncio.timeout(60):
            while "tx.jobs" in cluster.ids:
                await passing(1)
        maintainer.cancel()
    assert sorted(each.new for each in await read_whole_log(admin, log)) == [*range(200)]
