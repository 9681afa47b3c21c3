"""Query, Scan and Watch of strong tables over gRPC, on a real kernel."""

from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import grpc
import grpc.aio
import pytest
import pytest_asyncio
from clusters.in_memory_api import InMemoryApi

from dynamo.config import builtin
from dynamo_node.api.grpc.server import start_grpc
from dynamo_protos import kv_pb2, kv_pb2_grpc, strong_pb2, strong_pb2_grpc

NAMES = [b"%02d" % number for number in range(40)]


class Client(NamedTuple):
    """Both services of one node."""

    kv: Any
    strong: Any

    async def put(self, name: bytes, value: bytes | None) -> int:
        """Write an item of the partition key `shelf` and return its version."""
        place = {"table": "ledger", "key": b"shelf", "sort_key": name}
        put = strong_pb2.StrongPutRequest(value=value, **place)
        version: int = (await self.strong.Put(put)).version
        return version

    async def query(self, **fields: Any) -> tuple[list[kv_pb2.Entry], bytes]:
        """Return a query's entries and its last cursor."""
        entries, cursor = [], b""
        request = kv_pb2.QueryRequest(table="ledger", key=b"shelf", **fields)
        async for page in self.kv.Query(request):
            entries += page.items
            cursor = page.cursor
        return entries, cursor


@pytest_asyncio.fixture
async def client() -> AsyncIterator[Client]:
    server = await start_grpc(InMemoryApi(builtin(1)), "127.0.0.1", 0)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        yield Client(kv_pb2_grpc.KVStub(channel), strong_pb2_grpc.StrongKVStub(channel))
    await server.stop(0)


async def test_a_query_has_versions_and_no_deleted_item(client: Client) -> None:
    for name in NAMES:
        await client.put(name, name)
    assert await client.put(NAMES[1], b"new") == 2
    await client.put(NAMES[2], None)
    entries, cursor = await client.query()
    left = [name for name in NAMES if name != NAMES[2]]
    assert ([entry.sort_key for entry in entries], cursor) == (left, b"")
    zero, one, *_ = entries
    assert (zero.values, zero.version, zero.context) == ([NAMES[0]], 1, b"")
    assert (one.values, one.version) == ([b"new"], 2)


async def test_limit_counts_live_items_and_leaves_a_cursor(client: Client) -> None:
    for name in NAMES[:6]:
        await client.put(name, name if name not in NAMES[:3] else None)
    first, cursor = await client.query(limit=2)
    rest, end = await client.query(after=cursor)
    assert [entry.sort_key for entry in first] == NAMES[3:5]
    assert ([entry.sort_key for entry in rest], end) == (NAMES[5:6], b"")


async def test_large_items_fit_the_default_message_limit(client: Client) -> None:
    for name in NAMES[:6]:
        await client.put(name, bytes(1 << 20))
    pages = client.kv.Scan(kv_pb2.ScanRequest(table="ledger"))
    assert [entry.sort_key async for page in pages for entry in page.items] == NAMES[:6]


async def test_watch_delivers_versions(client: Client) -> None:
    begun = client.kv.Watch(kv_pb2.WatchRequest(table="ledger"))
    cursor = (await begun.read()).cursor
    begun.cancel()
    for name in NAMES[:6]:
        await client.put(name, bytes(1 << 20))
    await client.put(NAMES[0], b"new")
    await client.put(NAMES[1], None)
    delivered: dict[bytes, tuple[int, int]] = {}
    watch = client.kv.Watch(kv_pb2.WatchRequest(table="ledger", cursor=cursor))
    changes = 0
    while changes < 8:
        page = await watch.read()
        changes += len(page.items)
        delivered |= {entry.sort_key: (len(entry.values), entry.version) for entry in page.items}
    watch.cancel()
    assert delivered == {NAMES[0]: (1, 2), NAMES[1]: (0, 0)} | dict.fromkeys(NAMES[2:6], (1, 1))


async def test_explicit_r_is_rejected(client: Client) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await client.query(r=1)
    assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT


async def test_watch_delivers_every_version_and_ends_when_full(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dynamo.operations.changes.POSITIONS_MAX", 1)
    await client.put(b"", b"before")
    begun = client.kv.Watch(kv_pb2.WatchRequest(table="ledger"))
    cursor = (await begun.read()).cursor
    begun.cancel()
    for value in (b"small", None, *[bytes(1 << 20)] * 5):  # more than one answer holds
        await client.put(b"", value)
    watch = client.kv.Watch(kv_pb2.WatchRequest(table="ledger", cursor=cursor), timeout=30)
    pages = [page async for page in watch]
    delivered = [(entry.number, entry.version) for page in pages for entry in page.items]
    assert delivered == [(2, 2), (3, 0), *((number, number) for number in range(4, 9))]
    assert [page.cursor == cursor for page in pages] == [True] * (len(pages) - 1) + [False]
