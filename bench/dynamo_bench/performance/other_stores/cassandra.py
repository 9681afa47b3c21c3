"""Adapter for Cassandra, or a running ScyllaDB cluster, at consistency level QUORUM."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Any

from dynamo_bench.performance.other_stores.adapter import (
    SERVERS,
    START_TIMEOUT_S,
    AdapterOptions,
    Batching,
    StoreAdapter,
    StoreUnavailable,
    import_client,
    wait_ready,
)
from dynamo_bench.performance.other_stores.servers.cassandra import (
    SETTINGS_SUMMARY,
    start_cassandra,
)

PORT = 9042
COLD_TIMEOUT_S = 30.0
KEYSPACE = "dynamo_bench"
SCHEMA = (
    f"CREATE KEYSPACE IF NOT EXISTS {KEYSPACE} WITH replication = "
    f"{{'class': 'SimpleStrategy', 'replication_factor': {SERVERS}}}",
    f"CREATE TABLE IF NOT EXISTS {KEYSPACE}.items (key blob PRIMARY KEY, value blob)",
)
SYNC_MODE_QUERY = "SELECT value FROM system_views.settings WHERE name = 'commitlog_sync'"


async def open_store(stack: AsyncExitStack, options: AdapterOptions) -> StoreAdapter:
    if options.cassandra is None and options.cassandra_home is None:
        raise StoreUnavailable(
            "pass --cassandra-home DIR to start three nodes, or --cassandra HOST[:PORT][,…]"
        )
    driver, levels = import_client("cassandra.cluster"), import_client("cassandra").ConsistencyLevel
    queries = import_client("cassandra.query")
    contact_points, pids = options.cassandra or "", list[int]()
    settings = "commitlog_sync as configured (only `periodic` acknowledges before syncing)"
    if options.cassandra_home is not None:
        servers = await start_cassandra(stack, options.directory, options.cassandra_home)
        contact_points, pids, settings = ",".join(servers.addresses), servers.pids, SETTINGS_SUMMARY
    addresses = [address.partition(":") for address in contact_points.split(",")]
    port = int(addresses[0][2] or PORT)
    cluster = driver.Cluster([host for host, _, _ in addresses], port=port)
    stack.callback(cluster.shutdown)
    session = await asyncio.to_thread(cluster.connect)
    if pids:
        await wait_ready(lambda: _require_all_nodes(cluster), "Cassandra")
    nodes = await _require_all_nodes(cluster)
    for statement in SCHEMA:
        await wrap_future(session.execute_async(statement, timeout=START_TIMEOUT_S))
    read, read_many, write = (
        session.prepare(f"SELECT value FROM {KEYSPACE}.items WHERE key = ?"),
        session.prepare(f"SELECT value FROM {KEYSPACE}.items WHERE key IN ?"),
        session.prepare(f"INSERT INTO {KEYSPACE}.items (key, value) VALUES (?, ?)"),
    )
    for statement in (read, read_many, write):
        statement.consistency_level = levels.QUORUM
    session.default_timeout = COLD_TIMEOUT_S

    async def put_many(keys: Sequence[bytes], value: bytes) -> object:
        batch = queries.BatchStatement(queries.BatchType.UNLOGGED, consistency_level=levels.QUORUM)
        for key in keys:
            batch.add(write, (key, value))
        return await wrap_future(session.execute_async(batch))

    return StoreAdapter(
        name=f"Cassandra {nodes[0].release_version}",
        writes=f"two of three nodes have it (commitlog_sync: {await _read_sync_mode(session)})",
        reads="two of three nodes",
        chosen=f"QUORUM instead of ONE, to match dynamo-kv; {settings}",
        get=lambda key: wrap_future(session.execute_async(read, (key,))),
        put=lambda key, value: wrap_future(session.execute_async(write, (key, value))),
        batching=Batching(
            "SELECT with IN; unlogged batches",
            lambda keys: wrap_future(session.execute_async(read_many, (keys,))),
            put_many,
        ),
        pids=pids,
        needs_warm_up=True,
    )


async def _require_all_nodes(cluster: Any) -> Sequence[Any]:
    nodes: Sequence[Any] = cluster.metadata.all_hosts()
    if len(nodes) != SERVERS:
        raise StoreUnavailable(
            f"the comparison needs {SERVERS} nodes, this cluster has {len(nodes)}"
        )
    return nodes


def wrap_future(response: Any) -> asyncio.Future[Any]:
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
