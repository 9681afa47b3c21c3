"""Adapter that starts a three-node dynamo-kv cluster."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from importlib.metadata import version
from typing import Any

from dynamo_bench.harness.cluster import Cluster
from dynamo_bench.harness.concurrency import raise_first_error
from dynamo_bench.harness.page_cache import evict_files
from dynamo_bench.performance.other_stores.adapter import (
    TIMEOUT_S,
    AdapterOptions,
    Batching,
    StoreAdapter,
    wait_ready,
)
from dynamo_client import RAW, connect

TABLE = "items"


async def open_store(
    stack: AsyncExitStack, options: AdapterOptions, *, is_strong: bool = False
) -> StoreAdapter:
    cluster = await stack.enter_async_context(Cluster(options.directory, python=options.python))
    database = await stack.enter_async_context(connect(cluster.seeds, timeout_ms=TIMEOUT_S * 1000))
    table: Any
    if is_strong:
        await database.create_table(TABLE, n=3, conflict_rule="strong")
        table = database.strong(TABLE, codec=RAW)
    else:
        await database.create_table(TABLE, n=3, r=2, w=2, conflict_rule="lww", sloppy=False)
        table = database.table(TABLE, codec=RAW)

    async def get_many(keys: Sequence[bytes]) -> None:
        raise_first_error(await table.batch_get(keys))

    async def put_many(keys: Sequence[bytes], value: bytes) -> None:
        raise_first_error(await table.batch_put([(key, value) for key in keys]))

    async def restart_cold() -> Sequence[int]:
        await cluster.stop()
        await asyncio.to_thread(evict_files, cluster.data)
        await cluster.start()
        quorum = {} if is_strong else {"r": 3}
        await wait_ready(lambda: table.get(b"absent", **quorum), "dynamo-kv")
        return cluster.pids

    store = StoreAdapter(
        name=f"dynamo-kv {version('dynamo-kv')}",
        writes="two of three nodes have it on disk",
        reads="two of three nodes",
        chosen="a strict lww table: the other stores have no fallback nodes or siblings either",
        get=table.get,
        put=table.put,
        batching=Batching("batch_get and batch_put", get_many, put_many),
        pids=cluster.pids,
        restart_cold=restart_cold,
    )
    if not is_strong:
        return store
    return store._replace(
        name=f"{store.name}, strong",
        writes="a majority has accepted it on disk",
        reads="a majority (linearizable)",
        chosen="a strong table, whose guarantee for one item is etcd's",
    )
