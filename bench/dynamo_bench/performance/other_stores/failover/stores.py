"""Starts each store on three hosts, with its most important server on the first.

Every store suspects a silent server after DETECTION_MS, and every client retries for DEADLINE_S.
The other stores get their best case: their clients contact only the etcd members and Sentinels that
stay healthy. redis-py would otherwise keep trusting a Sentinel that is cut off with the primary.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, suppress
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any, NamedTuple

from dynamo_bench.chaos.gray.etcd.client import DEADLINE_S, HEDGE_S, EtcdClient
from dynamo_bench.harness.nodes import NodeGroup
from dynamo_bench.performance.other_stores.adapter import SERVERS, import_client, wait_ready
from dynamo_bench.performance.other_stores.failover.everyday import RULES, EverydayCall, open_calls
from dynamo_bench.performance.other_stores.redis import REPLICAS, NotReplicated, write_and_wait
from dynamo_bench.performance.other_stores.servers.tuned import (
    DETECTION_MS,
    ETCD_TUNING,
    REDIS_TUNING,
    Hosts,
    connect_to_primary,
    start_tuned_etcd,
    start_tuned_redis,
)
from dynamo_client import RAW, connect

RETRY_PAUSE_S = 0.02


class FailoverStore(NamedTuple):
    name: str
    victim: str
    """Describes the servers on the first host."""
    pids: list[int]
    """Their process ids."""
    settings: str
    put: Callable[[bytes, bytes], Awaitable[object]]
    get: Callable[[bytes], Awaitable[bytes | None]]
    everyday: Mapping[str, EverydayCall] = {}


async def open_dynamo_kv(
    rule: str, stack: AsyncExitStack, directory: Path, hosts: Hosts
) -> FailoverStore:
    tables = {"items": {"id": 1, "conflict_rule": rule}}
    tables |= {each: {"id": id, "conflict_rule": each} for id, each in enumerate(RULES, 2)}
    nodes = await stack.enter_async_context(
        NodeGroup(directory, hosts, {}, tables=tables, timing={})
    )
    open_client = partial(connect, *nodes.seeds, timeout_ms=round(DEADLINE_S * 1000))
    db = await stack.enter_async_context(open_client())
    table = db.strong("items", RAW) if rule == "strong" else db.table("items", RAW)

    async def probe() -> None:
        if not await nodes.are_healthy():
            raise ConnectionError("a node is not healthy")

    async def get(key: bytes) -> bytes | None:
        value: bytes | None = (await table.get(key)).get(None)
        return value

    await wait_ready(probe, "dynamo-kv")
    return FailoverStore(
        name=f"dynamo-kv {version('dynamo-kv')}" + ", strong" * (rule == "strong"),
        victim="the first seed; there is no leader",
        pids=[nodes.by_name[nodes.names[0]].pid],
        settings=f"the defaults of a {rule} table: two of three nodes have a write on disk",
        put=table.put,
        get=get,
        everyday={} if rule == "strong" else await open_calls(stack, open_client),
    )


async def open_etcd(stack: AsyncExitStack, directory: Path, hosts: Hosts) -> FailoverStore:
    servers = await start_tuned_etcd(stack, directory, hosts)
    client = EtcdClient(servers.addresses[1:])
    client.close_with(stack)

    async def put(key: bytes, value: bytes) -> None:
        """Start over before the client backs off, which would lengthen the pause."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(2 * HEDGE_S):
                    return await client.put(key, value)

    return FailoverStore(
        name=f"etcd {servers.version}",
        victim="the leader",
        pids=servers.pids[:1],
        settings=f"{ETCD_TUNING}; the client uses only the healthy members, and retries every "
        f"{HEDGE_S * 1000:g} ms",
        put=put,
        get=client.get,
    )


async def open_redis(stack: AsyncExitStack, directory: Path, hosts: Hosts) -> FailoverStore:
    redis = import_client("redis.asyncio")
    servers = await start_tuned_redis(stack, directory, hosts)
    healthy = dict(list(hosts.items())[1:])
    primary = await connect_to_primary(stack, healthy, DETECTION_MS / 1000)

    async def retry(call: Callable[[], Awaitable[Any]]) -> Any:
        """Unlike redis-py's own retries, this also leaves a primary that has lost its replicas."""
        while True:
            try:
                return await call()
            except redis.RedisError, NotReplicated:
                await primary.connection_pool.disconnect(inuse_connections=False)
                await asyncio.sleep(RETRY_PAUSE_S)

    return FailoverStore(
        name=f"Redis {servers.version} with Sentinel",
        victim="the primary and one of three Sentinels",
        pids=servers.pids[::SERVERS],
        settings=f"{REDIS_TUNING}; after an error or {DETECTION_MS} ms, the client asks a healthy "
        "Sentinel for the primary and retries",
        put=lambda key, value: retry(lambda: write_and_wait(primary, [key], value, REPLICAS)),
        get=lambda key: retry(lambda: primary.get(key)),
    )


STORES: dict[str, Callable[[AsyncExitStack, Path, Hosts], Awaitable[FailoverStore]]] = {
    "dynamo-kv": partial(open_dynamo_kv, "siblings"),
    "strong": partial(open_dynamo_kv, "strong"),
    "redis": open_redis,
    "etcd": open_etcd,
}
