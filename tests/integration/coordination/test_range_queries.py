"""Queries on real nodes and disks, during concurrent writes and a node stop."""

import asyncio
from itertools import count
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from dynamo_client import Table, connect
from dynamo_node import LocalCluster
from dynamo_node.api.grpc.server import start_grpc
from dynamo_protos import kv_pb2, kv_pb2_grpc

LONG = "x" * 900
"""Exceeds the key size limit of the on-disk table."""
NAMES = [f"{number:04}{LONG if number % 3 else ''}" for number in range(0, 600, 2)]


async def fill(table: Table) -> None:
    for first in range(0, len(NAMES), 50):
        some = NAMES[first : first + 50]
        await asyncio.gather(*(table.put("shelf", name[:4], sort_key=name) for name in some))


async def write_between(table: Table, until: asyncio.Event) -> None:
    """Keep writing and deleting odd sort keys between the even ones."""
    for number in count(1, 2):
        if until.is_set():
            return
        name = f"{number % 600:04}"
        await table.put("shelf", name, sort_key=name)
        await table.delete("shelf", sort_key=name)


def even(names: list[str]) -> list[str]:
    return [name for name in names if not int(name[:4]) % 2]


@pytest.mark.slow
async def test_query_returns_every_stable_item(tmp_path: Path) -> None:
    async with LocalCluster(path=tmp_path) as cluster, connect(cluster.seeds) as db:
        table = db.table("cart")
        await fill(table)
        over = asyncio.Event()
        writer = asyncio.create_task(write_between(table, over))
        for reverse in (False, True):
            seen = [e.sort_key.decode() async for e in table.query("shelf", reverse=reverse)]
            assert seen == sorted(set(seen), reverse=reverse)
            assert even(seen) == sorted(NAMES, reverse=reverse)
        entries = table.scan(timeout_ms=10_000)
        seen = [(await anext(entries)).sort_key.decode() for _ in range(100)]
        await cluster.stop("n2")
        seen += [entry.sort_key.decode() async for entry in entries]
        assert even(seen) == NAMES
        over.set()
        await writer
        assert await query_over_grpc(cluster) == NAMES


async def query_over_grpc(cluster: LocalCluster) -> list[str]:
    server = await start_grpc(cluster.node("n1"), "127.0.0.1", 0)
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            kv: Any = kv_pb2_grpc.KVStub(channel)
            pages = kv.Query(kv_pb2.QueryRequest(table="cart", key=b"shelf"))
            return [entry.sort_key.decode() async for page in pages for entry in page.items]
    finally:
        await server.stop(0)
