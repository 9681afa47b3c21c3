"""Change streams on real nodes and disks, across restarts."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from dynamo.config import builtin
from dynamo.limits import NodeLimits
from dynamo.storage.memory import changed_keys
from dynamo_client import Changes, CursorTooOld, Table, connect, sync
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


@pytest.mark.slow
@pytest.mark.parametrize("retained", [500, 10_000])
async def test_the_configured_history_survives_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, retained: int
) -> None:
    monkeypatch.setattr(changed_keys, "KEPT_KEYS_MAX", 100)
    keys = {f"key-{number}" for number in range(1000)}
    config = builtin(1)
    node = replace(
        config.nodes[0], limits=NodeLimits(watch_writes_max=retained, watched_tables_bytes_max=1)
    )
    async with LocalCluster(path=tmp_path, config=replace(config, nodes=(node,))) as cluster:
        async with connect(cluster.seeds) as db:
            changes = db.table("cart").watch()
            await changes.begin()
            for start in range(4):  # several log groups, because whole groups are evicted
                await db.table("cart").batch_put([(key, 1) for key in [*keys][start::4]])
        await cluster.stop("n1")
        await cluster.start("n1")
        async with connect(cluster.seeds) as db, asyncio.timeout(60):
            changes = db.table("cart").watch(changes.cursor)
            with pytest.raises(CursorTooOld) if retained < len(keys) else nullcontext():
                while keys:
                    keys.discard((await anext(changes)).key.decode())
