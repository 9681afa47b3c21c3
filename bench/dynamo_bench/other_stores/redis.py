"""Redis: one primary, two replicas, and a WAIT after each write."""

from contextlib import AsyncExitStack
from typing import Any

from dynamo_bench.other_stores.peer import (
    HOST,
    SERVERS,
    TIMEOUT_S,
    Peer,
    Wanted,
    client,
    free_ports,
    program,
    serving,
    until,
)

DURABLE = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")
REPLICAS = 1
"""That a write waits for: with the primary these are two of three, as with ours."""


class NotReplicated(Exception):
    """No replica had a write in time."""


async def opened(stack: AsyncExitStack, wanted: Wanted) -> Peer:
    """Raises Absent, CannotMeasure."""
    redis = client("redis.asyncio")
    command = program("redis-server", "redis-server")
    ports = free_ports(SERVERS)
    for number, port in enumerate(ports):
        place = wanted.directory / f"redis-{number}"
        place.mkdir()
        follows = ("--replicaof", HOST, str(ports[0])) if number else ()
        at = ("--bind", HOST, "--port", str(port), "--dir", str(place))
        await serving(stack, place / "log", [command, *at, *DURABLE, *follows])
    primary = redis.Redis(
        host=HOST,
        port=ports[0],
        max_connections=wanted.in_flight + 1,
        socket_timeout=TIMEOUT_S,
    )
    stack.push_async_callback(primary.aclose)
    await until(lambda: written(primary, b"", b"", SERVERS - 1), "Redis")
    version = (await primary.info("server"))["redis_version"]
    return Peer(
        name=f"Redis {version}",
        writes="the primary has it on disk, one replica in memory",
        reads="the primary alone",
        chosen="appendfsync always instead of every second, since ours syncs before it answers; "
        "WAIT 1, so that two of three servers have a write; hiredis as the parser",
        get=primary.get,
        put=lambda key, value: written(primary, key, value, REPLICAS),
    )


async def written(primary: Any, key: bytes, value: bytes, replicas: int) -> None:
    """Both commands in one message. Raises NotReplicated, and what the client raises."""
    both = primary.pipeline(transaction=False)
    both.set(key, value)
    both.execute_command("WAIT", replicas, round(TIMEOUT_S * 1000 / 2))
    _, reached = await both.execute()
    if reached < replicas:
        raise NotReplicated(f"{reached} of {replicas} replicas")
