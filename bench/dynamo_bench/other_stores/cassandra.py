"""Adapter for a running Cassandra or ScyllaDB cluster, at consistency level QUORUM."""

import asyncio
from contextlib import AsyncExitStack
from typing import Any

from dynamo_bench.other_stores.adapter import (
    SERVERS,
    TIMEOUT_S,
    AdapterOptions,
    StoreAdapter,
    StoreUnavailable,
    import_client,
)

PORT = 9042
KEYSPACE = "dynamo_bench"
SCHEMA = (
    f"CREATE KEYSPACE IF NOT EXISTS {KEYSPACE} WITH replication = "
    f"{{'class': 'SimpleStrategy', 'replication_factor': {SERVERS}}}",
    f"CREATE TABLE IF NOT EXISTS {KEYSPACE}.items (key blob PRIMARY KEY, value blob)",
)
SYNC_MODE_QUERY = "SELECT value FROM system_views.settings WHERE name = 'commitlog_sync'"


async def open_store(stack: AsyncExitStack, options: AdapterOptions) -> StoreAdapter:
    if options.cassandra is None:
        raise StoreUnavailable("name a running cluster of three nodes: --cassandra HOST[:PORT][,…]")
    driver, levels = import_client("cassandra.cluster"), import_client("cassandra").ConsistencyLevel
    addresses = [address.partition(":") for address in options.cassandra.split(",")]
    port = int(addresses[0][2] or PORT)
    cluster = driver.Cluster([host for host, _, _ in addresses], port=port)
    stack.callback(cluster.shutdown)
    session = await asyncio.to_thread(cluster.connect)
    nodes = cluster.metadata.all_hosts()
    if len(nodes) != SERVERS:
        raise StoreUnavailable(
            f"the comparison needs {SERVERS} nodes, this cluster has {len(nodes)}"
        )
    for statement in SCHEMA:
        await wrap_future(session.execute_async(statement))
    read, write = (
        session.prepare(f"SELECT value FROM {KEYSPACE}.items WHERE key = ?"),
        session.prepare(f"INSERT INTO {KEYSPACE}.items (key, value) VALUES (?, ?)"),
    )
    for statement in (read, write):
        statement.consistency_level = levels.QUORUM
    session.default_timeout = TIMEOUT_S
    sync = await _read_sync_mode(session)
    return StoreAdapter(
        name=f"Cassandra {nodes[0].release_version}",
        writes=f"two of three nodes have it (commitlog_sync: {sync})",
        reads="two of three nodes",
        chosen="QUORUM instead of ONE, to match dynamo-kv; commitlog_sync as configured "
        "(`group` and `batch` sync before acknowledging, `periodic` does not)",
        get=lambda key: wrap_future(session.execute_async(read, (key,))),
        put=lambda key, value: wrap_future(session.execute_async(write, (key, value))),
    )


def wrap_future(response: Any) -> "asyncio.Future[Any]":
    """Wrap a driver future, which completes on another thread, for asyncio."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[Any] = loop.create_future()

    def complete(setter: Any, value: Any) -> None:
        if not future.done():
            setter(value)

    response.add_callbacks(
        lambda rows: loop.call_soon_threadsafe(complete, future.set_result, rows),
        lambda error: loop.call_soon_threadsafe(complete, future.set_exception, error),
    )
    return future


async def _read_sync_mode(session: Any) -> str:
    """Only Cassandra 4 and later expose this setting."""
    try:
        rows = await wrap_future(session.execute_async(SYNC_MODE_QUERY))
        return str(next(iter(rows)).value)
    except Exception as error:  # the driver is optional, so its error types are not imported
        return f"unknown, {type(error).__name__}"
