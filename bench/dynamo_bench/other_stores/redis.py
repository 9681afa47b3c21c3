"""Redis: one primary, two replicas, and a WAIT after each write."""

from contextlib import AsyncExitStack
from typing import Any

from dynamo_bench.other_stores.adapter import (
    HOST,
    SERVERS,
    TIMEOUT_S,
    AdapterOptions,
    StoreAdapter,
    find_program,
    free_ports,
    import_client,
    start_server,
    wait_ready,
)

DURABLE = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")
REPLICAS = 1
"""Replicas to WAIT for. With the primary this matches W = 2."""


class NotReplicated(Exception):
    """Too few replicas acknowledged a write in time."""


async def open_store(stack: AsyncExitStack, options: AdapterOptions) -> StoreAdapter:
    redis = import_client("redis.asyncio")
    command = find_program("redis-server", "redis-server")
    ports = free_ports(SERVERS)
    for number, port in enumerate(ports):
        directory = options.directory / f"redis-{number}"
        directory.mkdir()
        replica_flags = ("--replicaof", HOST, str(ports[0])) if number else ()
        listen_flags = ("--bind", HOST, "--port", str(port), "--dir", str(directory))
        await start_server(
            stack, directory / "log", [command, *listen_flags, *DURABLE, *replica_flags]
        )
    primary = redis.Redis(
        host=HOST,
        port=ports[0],
        max_connections=options.in_flight + 1,
        socket_timeout=TIMEOUT_S,
    )
    stack.push_async_callback(primary.aclose)
    await wait_ready(lambda: write_and_wait(primary, b"", b"", SERVERS - 1), "Redis")
    version = (await primary.info("server"))["redis_version"]
    return StoreAdapter(
        name=f"Redis {version}",
        writes="the primary has it on disk, one replica in memory",
        reads="the primary alone",
        chosen="appendfsync always to match dynamo-kv's durability; "
        "WAIT 1, so that two of three servers have a write; hiredis as the parser",
        get=primary.get,
        put=lambda key, value: write_and_wait(primary, key, value, REPLICAS),
    )


async def write_and_wait(primary: Any, key: bytes, value: bytes, replicas: int) -> None:
    """Pipeline SET and WAIT. Raises NotReplicated."""
    pipeline = primary.pipeline(transaction=False)
    pipeline.set(key, value)
    pipeline.execute_command("WAIT", replicas, round(TIMEOUT_S * 1000 / 2))
    _, reached = await pipeline.execute()
    if reached < replicas:
        raise NotReplicated(f"{reached} of {replicas} replicas")
