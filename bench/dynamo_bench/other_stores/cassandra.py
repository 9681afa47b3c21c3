"""Cassandra, or ScyllaDB: a running cluster, of which a majority reads and writes."""

import asyncio
from contextlib import AsyncExitStack
from typing import Any

from dynamo_bench.other_stores.peer import SERVERS, TIMEOUT_S, Absent, Peer, Wanted, client

PORT = 9042
KEYSPACE = "dynamo_bench"
MAKE = (
    f"CREATE KEYSPACE IF NOT EXISTS {KEYSPACE} WITH replication = "
    f"{{'class': 'SimpleStrategy', 'replication_factor': {SERVERS}}}",
    f"CREATE TABLE IF NOT EXISTS {KEYSPACE}.items (key blob PRIMARY KEY, value blob)",
)
SYNC = "SELECT value FROM system_views.settings WHERE name = 'commitlog_sync'"


async def opened(stack: AsyncExitStack, wanted: Wanted) -> Peer:
    """Raises Absent, and what the driver raises."""
    if wanted.cassandra is None:
        raise Absent("name a running cluster of three nodes: --cassandra HOST[:PORT][,…]")
    driver, levels = client("cassandra.cluster"), client("cassandra").ConsistencyLevel
    places = [place.partition(":") for place in wanted.cassandra.split(",")]
    port = int(places[0][2] or PORT)
    cluster = driver.Cluster([host for host, _, _ in places], port=port)
    stack.callback(cluster.shutdown)
    session = await asyncio.to_thread(cluster.connect)
    nodes = cluster.metadata.all_hosts()
    if len(nodes) != SERVERS:
        raise Absent(f"the others have {SERVERS} servers each, this cluster has {len(nodes)}")
    for statement in MAKE:
        await answer(session.execute_async(statement))
    read, write = (
        session.prepare(f"SELECT value FROM {KEYSPACE}.items WHERE key = ?"),
        session.prepare(f"INSERT INTO {KEYSPACE}.items (key, value) VALUES (?, ?)"),
    )
    for statement in (read, write):
        statement.consistency_level = levels.QUORUM
    session.default_timeout = TIMEOUT_S
    sync = await _sync(session)
    return Peer(
        name=f"Cassandra {nodes[0].release_version}",
        writes=f"two of three nodes have it (commitlog_sync: {sync})",
        reads="two of three nodes",
        chosen="QUORUM for reads and writes, as ours, instead of ONE; the cluster's own "
        "commitlog_sync: `group` and `batch` sync before they answer, as ours, `periodic` later",
        get=lambda key: answer(session.execute_async(read, (key,))),
        put=lambda key, value: answer(session.execute_async(write, (key, value))),
    )


def answer(response: Any) -> "asyncio.Future[Any]":
    """The driver answers in threads of its own."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[Any] = loop.create_future()

    def tell(how: Any, what: Any) -> None:
        if not future.done():
            how(what)

    response.add_callbacks(
        lambda rows: loop.call_soon_threadsafe(tell, future.set_result, rows),
        lambda error: loop.call_soon_threadsafe(tell, future.set_exception, error),
    )
    return future


async def _sync(session: Any) -> str:
    """Cassandra tells it from version 4 on, ScyllaDB does not."""
    try:
        rows = await answer(session.execute_async(SYNC))
        return str(next(iter(rows)).value)
    except Exception as error:  # the driver's, which is not there to be imported without it
        return f"not told, {type(error).__name__}"
