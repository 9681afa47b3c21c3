"""Starts etcd, or Redis with Sentinels, on given hosts, tuned to fail over quickly.

The leader or primary is on the first host. Each store suspects a silent server after DETECTION_MS,
as dynamo-kv does. Both functions raise StoreUnavailable or CannotMeasure.
"""

from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from dynamo.coordination.peers import SILENT_AFTER_MS
from dynamo_bench.chaos.gray.etcd.client import EtcdClient
from dynamo_bench.harness.etcd import build_etcd_options
from dynamo_bench.harness.network.addresses import NodeAddress
from dynamo_bench.harness.nodes import GRPC, METRICS
from dynamo_bench.performance.other_stores.adapter import find_program, import_client
from dynamo_bench.performance.other_stores.redis import write_and_wait
from dynamo_bench.performance.other_stores.servers.etcd import fetch_version
from dynamo_bench.performance.other_stores.servers.group import ServerGroup
from dynamo_bench.performance.other_stores.servers.redis import SETTINGS

DETECTION_MS = round(SILENT_AFTER_MS)
SECOND_PORT = 20
"""From a host's port to that of its Sentinel, or to etcd's peer port."""
PORT_GROUPS = (0, SECOND_PORT, GRPC, METRICS)
ETCD_TUNING = f"an election timeout of {DETECTION_MS} ms (default 1,000) and pre-vote"
REDIS_TUNING = (
    f"down-after-milliseconds {DETECTION_MS} (default 30,000), failover-timeout 2,000, "
    "appendfsync always and WAIT 1"
)

Hosts = Mapping[str, NodeAddress]


async def start_tuned_etcd(stack: AsyncExitStack, directory: Path, hosts: Hosts) -> ServerGroup:
    """Return the members, in the order of the hosts."""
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
    await wait_for_first_leader(servers)
    servers.version = await fetch_version(servers.addresses[0])
    return servers


async def wait_for_first_leader(servers: ServerGroup) -> None:
    """Make the first member of etcd the leader, and wait until all members have caught up."""
    admin = EtcdClient(servers.addresses)

    async def probe() -> None:
        if problem := await admin.find_problem(leader=0):
            raise ConnectionError(problem)

    async with AsyncExitStack() as stack:
        admin.close_with(stack)
        await servers.wait_ready(probe)


async def start_tuned_redis(stack: AsyncExitStack, directory: Path, hosts: Hosts) -> ServerGroup:
    """Return the Redis servers and then the Sentinels, each in the order of the hosts."""
    redis, servers = import_client("redis.asyncio"), ServerGroup(stack, "Redis")
    program, first = find_program("redis-server", "redis-server"), next(iter(hosts.values()))
    others = len(hosts) - 1

    def start(host: NodeAddress, port: int, lines: list[str], *flags: str) -> None:
        file = directory.absolute() / f"{port}.conf"
        own = f"bind {host.address}", f"port {port}", "protected-mode no"
        file.write_text("\n".join([*lines, *own, ""]))
        command = _place(host, program, str(file), *flags)
        servers.start(f"{host.address}:{port}", directory / str(port), command)

    async def probe_sentinels() -> None:
        for host in hosts.values():
            async with redis.Redis(host=host.address, port=host.port + SECOND_PORT) as sentinel:
                state = await sentinel.sentinel_master("main")
            if not state["num-slaves"] == state["num-other-sentinels"] == others:
                raise ConnectionError("a Sentinel has not found all servers")

    for host in hosts.values():
        lines = [f'{name} "{value}"' for name, value in SETTINGS.items() if name != "bind"]
        start(
            host, host.port, lines + [f"replicaof {first.address} {first.port}"] * (host != first)
        )
    async with redis.Redis(host=first.address, port=first.port) as primary:
        await servers.wait_ready(lambda: write_and_wait(primary, [b""], b"", others))
        servers.version = (await primary.info("server"))["redis_version"]
    monitoring = [
        f"sentinel monitor main {first.address} {first.port} 2",
        f"sentinel down-after-milliseconds main {DETECTION_MS}",
        "sentinel failover-timeout main 2000",
        f"sentinel parallel-syncs main {len(hosts)}",
    ]
    for host in hosts.values():
        start(host, host.port + SECOND_PORT, monitoring, "--sentinel")
    await servers.wait_ready(probe_sentinels)
    return servers


def build_redis_options(timeout_s: float) -> dict[str, Any]:
    """Return the options of a redis-py client that leaves retries to its caller."""
    once = import_client("redis.asyncio.retry").Retry(import_client("redis.backoff").NoBackoff(), 0)
    return {"socket_timeout": timeout_s, "socket_connect_timeout": timeout_s, "retry": once}


async def connect_to_primary(stack: AsyncExitStack, hosts: Hosts, timeout_s: float) -> Any:
    """Return a client of Redis that asks these hosts' Sentinels for the primary."""
    options = build_redis_options(timeout_s)
    addresses = [(host.address, host.port + SECOND_PORT) for host in hosts.values()]
    sentinels = import_client("redis.asyncio").Sentinel(
        addresses, sentinel_kwargs=options, **options
    )
    for each in sentinels.sentinels:
        stack.push_async_callback(each.aclose)
    return await stack.enter_async_context(sentinels.master_for("main"))


def _place(host: NodeAddress, *command: str) -> list[str]:
    return ["/usr/bin/env", *host.prefix, *command]
