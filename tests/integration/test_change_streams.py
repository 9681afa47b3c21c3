"""Change streams on real nodes and disks, across restarts."""

import asyncio
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from dynamo_client import Changes, Table, connect, sync
from dynamo_node import LocalCluster
from dynamo_node.api.grpc.server import start_grpc
from dynamo_protos import kv_pb2, kv_pb2_grpc

KEYS = [f"key-{number}" for number in range(20)]


async def write(table: Table, rounds: range, contexts: dict[str, bytes]) -> None:
    """Write the round number to every key in each round."""
    for number in rounds:
        for key in KEYS:
            contexts[key] = await table.put(key, number, contexts.get(key))


async def consume(changes: Changes, last: int, delivered: dict[str, int]) -> None:
    """Consume until every key has reached `last`, checking that none goes backwards."""
    while any(delivered.get(key, -1) < last for key in KEYS):
        change = await anext(changes)
        key = change.key.decode()
        assert change.value >= delivered.get(key, -1), "an older version after a newer one"
        delivered[key] = change.value


@pytest.mark.slow
async def test_every_write_is_delivered_across_restarts(tmp_path: Path) -> None:
    async with LocalCluster(path=tmp_path) as cluster, connect(cluster.seeds) as db:
        table, contexts = db.table("cart"), dict[str, bytes]()
        changes, delivered = table.watch(), dict[str, int]()
        await changes.begin()
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            group.create_task(consume(changes, 29, delivered))
            for first, node in ((0, "n1"), (10, "n2"), (20, "n3")):
                await write(table, range(first, first + 5), contexts)
                await cluster.stop(node)
                await write(table, range(first + 5, first + 10), contexts)
                await cluster.start(node)
        cursor = changes.cursor
        await write(table, range(30, 31), contexts)
        async with asyncio.timeout(60):
            await consume(table.watch(cursor), 30, {})
            await consume(table.watch(existing=True), 30, {})
            assert await watch_over_grpc(cluster, cursor or b"") >= set(KEYS)


async def watch_over_grpc(cluster: LocalCluster, cursor: bytes) -> set[str]:
    """Return the delivered keys as soon as they include `KEYS`, or when the stream ends."""
    server, found = await start_grpc(cluster.node("n1"), "127.0.0.1", 0), set[str]()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            kv: Any = kv_pb2_grpc.KVStub(channel)
            pages = kv.Watch(kv_pb2.WatchRequest(table="cart", cursor=cursor), timeout=60)
            while not found >= set(KEYS) and (page := await pages.read()) is not grpc.aio.EOF:
                found |= {entry.key.decode() for entry in page.items}
            pages.cancel()
    finally:
        await server.stop(0)
    return found


@pytest.mark.slow
async def test_sync_watch(tmp_path: Path) -> None:
    def use(seeds: str) -> None:
        with sync.connect(seeds) as db:
            table = db.table("cart")
            changes = table.watch()
            changes.begin()
            table.put("alice", "apples")
            change = next(changes)
            assert (change.key, change.values, changes.left) == (b"alice", ["apples"], 0)
            assert next(table.watch(existing=True)).version == change.version
            assert changes.cursor is not None

    async with LocalCluster(path=tmp_path) as cluster:
        await asyncio.to_thread(use, cluster.seeds)
