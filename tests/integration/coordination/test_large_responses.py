"""A client that reads keeps its connections, however large its concurrent responses are."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
from drivers.frames_client import CLIENT, FramesClient, get, put
from processes.cluster_process import until
from timing.polling import pause

from dynamo.config import builtin
from dynamo.errors import Code
from dynamo.messages.kv import Failed, GetResponse
from dynamo.model.types import NodeId
from dynamo.wire.handshake import RELAY_READY
from dynamo_client import connect
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow

READS, VALUE = 100, bytes(450_000)
LONG = pytest.mark.long


@asynccontextmanager
async def keeping_links(nodes: int, reads: str, *, secure: bool = False) -> AsyncIterator[Any]:
    """Yield a client, and check that no link closed meanwhile."""
    async with (
        LocalCluster(config=builtin(nodes), secure=secure) as cluster,
        connect(cluster.seeds, reads=reads, timeout_ms=30_000, tls=cluster.tls) as db,
    ):
        await db.table("session").put("first", 1)
        links = [link for name in cluster.names for link in cluster.node(name).links().values()]
        yield db
        assert [link.reason for link in links if not link.is_open] == []


async def repeat(read: Callable[[], Awaitable[Any]], times: int = READS) -> list[Any]:
    return await asyncio.gather(*[read() for _ in range(times)])


@pytest.mark.parametrize("reads", ["client", "server"])
@pytest.mark.parametrize("kind", ["lww", "strong"])
@pytest.mark.parametrize(
    ("nodes", "secure"),
    [(1, False), pytest.param(1, True, marks=LONG), pytest.param(3, False, marks=LONG)],
)
async def test_concurrent_gets(nodes: int, secure: bool, kind: str, reads: str) -> None:
    async with keeping_links(nodes, reads, secure=secure) as db:
        table = db.table("session") if kind == "lww" else db.strong("ledger")
        await table.put("a", VALUE)
        items = await repeat(lambda: table.get("a"), READS * nodes)
        assert all(item.value == VALUE for item in items)


@LONG
@pytest.mark.parametrize("reads", ["client", "server"])
@pytest.mark.parametrize("kind", ["lww", "strong"])
async def test_concurrent_batches_and_queries(kind: str, reads: str) -> None:
    async with keeping_links(1, reads) as db:
        table = db.table("session") if kind == "lww" else db.strong("ledger")
        keys = [("a", f"{number:02}") for number in range(20)]
        for key, sort_key in keys:
            await table.put(key, VALUE, sort_key=sort_key)
        for items in await repeat(lambda: table.batch_get(keys), 8):
            assert [getattr(item, "value", item) == VALUE for item in items] == [True] * 20

        async def query() -> int:
            return len([item async for item in table.query("a", limit=4)])

        assert await repeat(query, 60) == [4] * 60


@LONG
@pytest.mark.parametrize("secure", [False, True])
async def test_concurrent_transactional_gets(secure: bool) -> None:
    async with keeping_links(1, "client", secure=secure) as db:
        table = db.transactions.table(await db.transactions.create_table("items"))
        await table.put("a", value := VALUE[:400_000])
        assert (await repeat(lambda: table.get("a"), 120)).count(value) == 120


@LONG
async def test_a_conflict_is_still_reported_among_large_responses() -> None:
    async with keeping_links(1, "server") as db:
        table = db.strong("ledger")
        await table.put("a", VALUE)
        writes = [table.put("a", 1, if_version=0) for _ in range(READS)]
        errors = await asyncio.gather(*writes, return_exceptions=True)
        assert {type(error).__name__ for error in errors} == {"Conflict"}


@pytest.mark.parametrize("is_relayed", [False, True])
async def test_every_read_gets_its_value_or_a_refusal(is_relayed: bool) -> None:
    """The client starts to read only when the node has refused some."""
    async with LocalCluster(config=builtin(2)) as cluster:
        await until(lambda: cluster.node("n1").is_linked(NodeId("n2")), "the nodes are linked")
        entry, target = cluster.node("n1"), "n2" if is_relayed else ""
        async with FramesClient(
            cluster.config.nodes[0].port, CLIENT._replace(relay_to=target)
        ) as client:
            if is_relayed:
                assert await client.next_raw() == (RELAY_READY,)
            await client.ask(put(b"a", VALUE))
            sent = 0
            while not entry.metrics.overloaded:
                assert sent < 2000
                client.send(*[get(b"a", r=1)._replace(id=sent + at) for at in range(10)])
                sent += 10
                await pause()
            parsed: list[Any] = [await client.next() for _ in range(sent)]
    assert sorted(each.id for each in parsed) == list(range(sent))
    assert {type(each) for each in parsed} == {GetResponse, Failed}
    assert {each.code for each in parsed if type(each) is Failed} == {Code.OVERLOADED}
