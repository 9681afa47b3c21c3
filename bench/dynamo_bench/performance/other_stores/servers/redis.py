"""Starts a Redis primary and two replicas, which all sync every write to disk."""

from contextlib import AsyncExitStack
from pathlib import Path

from dynamo.toolkit.process.ports import reserve_port
from dynamo_bench.performance.other_stores.adapter import HOST, SERVERS, find_program
from dynamo_bench.performance.other_stores.servers.group import ServerGroup

SETTINGS = {
    "bind": HOST,
    "appendonly": "yes",
    "appendfsync": "always",
    "save": "",
    # A rewrite runs in a forked child, whose CPU time would not be counted.
    "auto-aof-rewrite-percentage": "0",
    "repl-diskless-sync-delay": "0",
}


async def start_redis(stack: AsyncExitStack, directory: Path) -> ServerGroup:
    """Return the servers, the primary first. Raises StoreUnavailable or CannotMeasure."""
    program, servers = find_program("redis-server", "redis-server"), ServerGroup(stack, "Redis")
    ports = [reserve_port() for _ in range(SERVERS)]
    for number, port in enumerate(ports):
        command = [program, "--port", str(port)]
        for name, value in SETTINGS.items():
            command += [f"--{name}", value]
        if number:
            command += ["--replicaof", HOST, str(ports[0])]
        servers.start(f"{HOST}:{port}", directory / f"redis-{number}", command)
    await servers.wait_ready(servers.probe_ports)
    return servers
