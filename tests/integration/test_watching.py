"""Changes of a table from real nodes with real disks, while they stop and start."""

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
    """Each key in each round, a higher number each time."""
    for number in rounds:
        for key in KEYS:
            contexts[key] = await table.put(key, number, contexts.get(key), timeout_ms=10_000)


async def follow(changes: Changes, last: int, shown: dict[str, int]) -> None:
    """Until every key has the last number; it never falls."""
    while any(shown.get(key, -1) < last for key in KEYS):
        change = await anext(changes)
        key = change.key.decode()
        assert change.value >= shown.get(key, -1), "an older version after a newer one"
        shown[key] = change.value


@pytest.mark.slow
async def test_every_write_is_shown_whoever_stops(tmp_path: Path) -> None:
    async with LocalCluster(path=tmp_path) as cluster, connect(cluster.seeds) as db:
        table, contexts = db.table("cart"), dict[str, bytes]()
        changes, shown = table.watch(), dict[str, int]()
        await changes.begin()
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            group.create_task(follow(changes, 29, shown))
            for first, node in ((0, "n1"), (10, "n2"), (20, "n3")):
                await write(table, range(first, first + 5), contexts)
                await cluster.stop(node)
                await write(table, range(first + 5, first + 10), contexts)
                await cluster.start(node)
        cursor = changes.cursor
        await write(table, range(30, 31), contexts)
        async with asyncio.timeout(20):
            await follow(table.watch(cursor), 30, {})
            await follow(table.watch(existing=True), 30, {})
            assert await told_by_grpc(cluster, cursor or b"") >= set(KEYS)


async def told_by_grpc(cluster: LocalCluster, cursor: bytes) -> set[str]:
    """The keys in one second."""
    edge = await start_grpc(cluster.node("n1"), "127.0.0.1", 0)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{edge.port}") as channel:
        kv: Any = kv_pb2_grpc.KVStub(channel)
        pages = kv.Watch(kv_pb2.WatchRequest(table="cart", cursor=cursor), timeout=1)
        found = {entry.key.decode() async for page in pages for entry in page.items}
    await edge.stop(0)
    return found


@pytest.mark.slow
async def test_without_await(tmp_path: Path) -> None:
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
