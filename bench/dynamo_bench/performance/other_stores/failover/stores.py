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

from dynamo.coordination.peers import SILENT_AFTER_MS
from dynamo_bench.chaos.gray.etcd.client import DEADLINE_S, HEDGE_S, EtcdClient
from dynamo_bench.harness.etcd import build_etcd_options
from dynamo_bench.harness.network.addresses import NodeAddress
from dynamo_bench.harness.nodes import GRPC, METRICS, NodeGroup
from dynamo_bench.performance.other_stores.adapter import (
    SERVERS,
    find_program,
    import_client,
    wait_ready,
)
from dynamo_bench.performance.other_stores.failover.everyday import RULES, EverydayCall, open_calls
from dynamo_bench.performance.other_stores.redis import REPLICAS, NotReplicated, write_and_wait
from dynamo_bench.performance.other_stores.servers.etcd import fetch_version
from dynamo_bench.performance.other_stores.servers.group import ServerGroup
from dynamo_bench.performance.other_stores.servers.redis import SETTINGS
from dynamo_client import RAW, connect

DETECTION_MS = round(SILENT_AFTER_MS)
RETRY_PAUSE_S = 0.02
SECOND_PORT = 20
"""From a host's port to that of its Sentinel, or to etcd's peer port."""
PORT_GROUPS = (0, SECOND_PORT, GRPC, METRICS)

Hosts = Mapping[str, NodeAddress]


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
    import_client("aetcd")
    program, servers = find_program("etcd", "etcd-server"), ServerGroup(stack, "etcd")
    peers = [f"{host.address}:{host.port + SECOND_PORT}" for host in hosts.values()]
    tuning = f"--election-timeout={DETECTION_MS}", f"--heartbeat-interval={DETECTION_MS // 10}"
    for number, (name, host) in enumerate(hosts.items()):
        address = f"{host.address}:{host.port}"
        options = build_etcd_options(number, address, peers, directory / name / "data")
        servers.start(
            address, directory / name, _place(host, program, *options, *tuning, "--pre-vote")
        )
    await servers.wait_ready(servers.probe_ports)
    admin, client = EtcdClient(servers.addresses), EtcdClient(servers.addresses[1:])
    admin.close_with(stack)
    client.close_with(stack)

    async def put(key: bytes, value: bytes) -> None:
        """Start over before the client backs off, which would lengthen the pause."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(2 * HEDGE_S):
                    return await client.put(key, value)

    async def probe() -> None:
        if problem := await admin.find_problem(leader=0):
            raise ConnectionError(problem)

    await servers.wait_ready(probe)
    return FailoverStore(
        name=f"etcd {await fetch_version(servers.addresses[0])}",
        victim="the leader",
        pids=servers.pids[:1],
        settings=f"an election timeout of {DETECTION_MS} ms (default 1,000) and pre-vote; the "
        f"client uses only the healthy members, and retries every {HEDGE_S * 1000:g} ms",
        put=put,
        get=client.get,
    )


async def open_redis(stack: AsyncExitStack, directory: Path, hosts: Hosts) -> FailoverStore:
    redis, servers = import_client("redis.asyncio"), ServerGroup(stack, "Redis")
    program, first = find_program("redis-server", "redis-server"), next(iter(hosts.values()))
    timeout_s = DETECTION_MS / 1000
    once = import_client("redis.asyncio.retry").Retry(import_client("redis.backoff").NoBackoff(), 0)
    options = {"socket_timeout": timeout_s, "socket_connect_timeout": timeout_s, "retry": once}

    def start(host: NodeAddress, port: int, lines: list[str], *flags: str) -> None:
        file = directory.absolute() / f"{port}.conf"
        own = f"bind {host.address}", f"port {port}", "protected-mode no"
        file.write_text("\n".join([*lines, *own, ""]))
        command = _place(host, program, str(file), *flags)
        servers.start(f"{host.address}:{port}", directory / str(port), command)

    for host in hosts.values():
        lines = [f'{name} "{value}"' for name, value in SETTINGS.items() if name != "bind"]
        start(
            host, host.port, lines + [f"replicaof {first.address} {first.port}"] * (host != first)
        )
    direct = await stack.enter_async_context(redis.Redis(host=first.address, port=first.port))
    await servers.wait_ready(lambda: write_and_wait(direct, [b""], b"", SERVERS - 1))
    monitoring = [
        f"sentinel monitor main {first.address} {first.port} 2",
        f"sentinel down-after-milliseconds main {DETECTION_MS}",
        "sentinel failover-timeout main 2000",
        f"sentinel parallel-syncs main {SERVERS}",
    ]
    for host in hosts.values():
        start(host, host.port + SECOND_PORT, monitoring, "--sentinel")
    addresses = [(host.address, host.port + SECOND_PORT) for host in hosts.values()]
    sentinels = redis.Sentinel(addresses[1:], sentinel_kwargs=options, **options)
    for each in sentinels.sentinels:
        stack.push_async_callback(each.aclose)
    primary = await stack.enter_async_context(sentinels.master_for("main"))

    async def probe() -> None:
        for each in sentinels.sentinels:
            state = await each.sentinel_master("main")
            if not state["num-slaves"] == state["num-other-sentinels"] == SERVERS - 1:
                raise ConnectionError("a Sentinel has not found all servers")

    async def retry(call: Callable[[], Awaitable[Any]]) -> Any:
        """Unlike redis-py's own retries, this also leaves a primary that has lost its replicas."""
        while True:
            try:
                return await call()
            except (redis.RedisError, NotReplicated):
                await primary.connection_pool.disconnect(inuse_connections=False)
                await asyncio.sleep(RETRY_PAUSE_S)

    await servers.wait_ready(probe)
    return FailoverStore(
        name=f"Redis {(await direct.info('server'))['redis_version']} with Sentinel",
        victim="the primary and one of three Sentinels",
        pids=servers.pids[::SERVERS],
        settings=f"down-after-milliseconds {DETECTION_MS} (default 30,000), failover-timeout "
        f"2,000, appendfsync always and WAIT 1; after an error or {DETECTION_MS} ms, the client "
        "asks a healthy Sentinel for the primary and retries",
        put=lambda key, value: retry(lambda: write_and_wait(primary, [key], value, REPLICAS)),
        get=lambda key: retry(lambda: primary.get(key)),
    )


def _place(host: NodeAddress, *command: str) -> list[str]:
    return ["/usr/bin/env", *host.prefix, *command]


STORES: dict[str, Callable[[AsyncExitStack, Path, Hosts], Awaitable[FailoverStore]]] = {
    "dynamo-kv": partial(open_dynamo_kv, "siblings"),
    "strong": partial(open_dynamo_kv, "strong"),
    "redis": open_redis,
    "etcd": open_etcd,
}
