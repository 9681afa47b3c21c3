"""Each kind of bulk work is sliced beside other requests, with the same results, on a real node."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from plugins.compiled_build import patches_core

from dynamo.operations.bulk_pacer import SliceSize
from dynamo_client import RAW, Database, connect, sync
from dynamo_node import LocalCluster
from dynamo_node.api.batches import BatchService
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.service import ApiService, ItemWrite, ReadOptions, WriteOptions
from dynamo_node.api.streams import TableStream
from dynamo_node.api.strong import ItemName, StrongService, StrongWrite

pytestmark = [pytest.mark.slow, patches_core]

KEYS = [b"key-%03d" % number for number in range(300)]
ITEMS = [(key, key) for key in KEYS]
TIMEOUT_MS = 60_000


@pytest.fixture
async def cluster() -> AsyncIterator[LocalCluster]:
    async with LocalCluster(1) as cluster:
        async with connect(cluster.seeds) as db:
            await db.create_table("registers", conflict_rule="strong")
        yield cluster


@pytest.fixture
def slices(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The slices sent. Their size stays fixed, and one other request counts for the whole test."""
    sent: list[int] = []
    monkeypatch.setattr(SliceSize, "record", lambda _, chosen, *__: sent.append(chosen))
    monkeypatch.setattr("dynamo.coordination.contention.RECENT_MS", 1e9)
    monkeypatch.setattr("dynamo.operations.bulk_pacer.SHARED_WORK_MS", 1e9)
    return sent


def was_sliced(slices: list[int]) -> bool:
    count = len(slices)
    slices.clear()
    return count > 1


async def read_once(cluster: LocalCluster) -> None:
    async with connect(cluster.seeds) as other:
        await other.table("cart").get("key")


async def check_batches(db: Database, slices: list[int], *, yields: bool) -> None:
    for table in db.table("session"), db.strong("registers"):
        results = await table.batch_put(ITEMS)
        assert [isinstance(each, Exception) for each in results] == [False] * len(KEYS)
        assert was_sliced(slices) == yields
        assert [item.value for item in await table.batch_get(KEYS)] == KEYS
        assert was_sliced(slices) == yields


async def test_bulk_work_yields_to_another_client_from_its_first_batch(cluster, slices) -> None:
    await read_once(cluster)
    async with connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
        await check_batches(db, slices, yields=True)
        rows = [(b"wide", number, None, b"%03d" % number) for number in range(600)]
        await db.table("cart").batch_put(rows)
        slices.clear()
        assert [entry.value async for entry in db.table("cart").scan()] == [*range(600)]
        assert was_sliced(slices)
    async with connect(cluster.seeds, timeout_ms=TIMEOUT_MS, reads="server") as db:
        assert [item.value for item in await db.table("session").batch_get(KEYS)] == KEYS
        assert was_sliced(slices)


@pytest.mark.parametrize("yields", [False, True])
@pytest.mark.parametrize("kind", ["lww", "strong", "transactional"])
async def test_the_blocking_client_paces_every_table_kind(
    cluster, slices, monkeypatch, kind: str, yields: bool
) -> None:
    monkeypatch.setattr("dynamo.operations.bulk_pacer.LONG_QUERY_ITEMS", 256)
    values = [{"n": number} for number in range(400)]

    def load_and_read() -> None:
        with sync.connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
            table = db.strong("registers") if kind == "strong" else db.table("session")
            if kind == "transactional":
                table = db.transactions.table(db.transactions.create_table("rows"))
            table.batch_put([("wide", each, None, b"%03d" % each["n"]) for each in values])
            assert was_sliced(slices) == yields
            for entries in table.scan(), table.query("wide"), table.query("wide", reverse=True):
                assert sorted(entry.value["n"] for entry in entries) == [*range(400)]
                assert was_sliced(slices) == yields
            assert len([*table.query("wide", limit=200)]) == 200
            assert not slices

    if yields:
        await read_once(cluster)
    await asyncio.to_thread(load_and_read)


async def test_a_client_yields_to_its_own_requests_only_if_they_overlap(cluster, slices) -> None:
    async with connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
        table = db.table("cart")
        await table.put("progress", 1)
        await check_batches(db, slices, yields=False)
        await asyncio.gather(table.batch_put(ITEMS), table.get("progress"))
        await check_batches(db, slices, yields=True)


@pytest.mark.parametrize("yields", [False, True])
async def test_the_node_paces_the_bulk_work_of_its_api(cluster, slices, yields: bool) -> None:
    node = cluster.node(cluster.names[0])
    api = ApiService(node, OperationIds(1, node.config.timing.skew_ms_max, node.wall_ms), 10)
    plain, strong = BatchService(api), StrongService(api)
    if yields:
        await read_once(cluster)
    names = [ItemName("registers", key, b"") for key in KEYS[:80]]
    await strong.put_batch([StrongWrite(name, name.key) for name in names], TIMEOUT_MS)
    assert was_sliced(slices) == yields
    assert [each.payload for each in await strong.get_batch(names, TIMEOUT_MS)] == KEYS[:80]
    assert was_sliced(slices) == yields
    writes = [ItemWrite(b"wide", key, key) for key in KEYS]
    await plain.put("cart", writes, WriteOptions(), TIMEOUT_MS)
    assert was_sliced(slices) == yields
    stream = TableStream(api, "cart", TIMEOUT_MS)
    found = await plain.get(stream.table, [each[:2] for each in writes], ReadOptions(), TIMEOUT_MS)
    assert [item.payloads[0] for item in found] == KEYS
    assert was_sliced(slices) == yields
    pages = stream.read_range(stream.plan_scan(), b"", 0, None)
    assert [item[1][0] async for page in pages for item in page.items] == KEYS
    assert was_sliced(slices) == yields


@pytest.mark.parametrize("yields", [False, True])
@pytest.mark.parametrize("path", ["lww", "server", "strong", "transactional", "api", "strong api"])
async def test_a_short_batch_of_large_values_yields(
    cluster, slices, path: str, yields: bool
) -> None:
    async def read() -> list[bytes]:
        if path == "strong api":
            found = await strong.get_batch(
                [ItemName(table.name, key, b"") for key in keys], TIMEOUT_MS
            )
            return [each.payload for each in found]
        if path == "api":
            config = TableStream(api, table.name, TIMEOUT_MS).table
            found = await plain.get(config, [(key, b"") for key in keys], ReadOptions(), TIMEOUT_MS)
            return [each.payloads[0] for each in found]
        found = await table.batch_get(keys)
        return found if path == "transactional" else [each.value for each in found]

    node, keys = cluster.node(cluster.names[0]), KEYS[:30]
    api = ApiService(node, OperationIds(1, node.config.timing.skew_ms_max, node.wall_ms), 10)
    plain, strong = BatchService(api), StrongService(api)
    values = [key * 8000 for key in keys]
    options = {"reads": "server"} if path == "server" else {}
    if yields:
        await read_once(cluster)
    async with connect(cluster.seeds, timeout_ms=TIMEOUT_MS, **options) as db:
        table = (
            db.strong("registers", codec=RAW)
            if "strong" in path
            else db.table("session", codec=RAW)
        )
        if path == "transactional":
            table = db.transactions.table(await db.transactions.create_table("rows"))
        await table.batch_put([*zip(keys, values, strict=True)])
        assert await read() == values
        slices.clear()
        assert await read() == values
        assert was_sliced(slices) == yields
