"""Starts a three-member etcd cluster."""

import json
from contextlib import AsyncExitStack
from pathlib import Path

from dynamo.toolkit.process.ports import reserve_port
from dynamo_bench.harness.etcd import build_etcd_options
from dynamo_bench.harness.http import fetch_page
from dynamo_bench.performance.other_stores.adapter import HOST, SERVERS, find_program
from dynamo_bench.performance.other_stores.servers.group import ServerGroup, split_address


async def start_etcd(stack: AsyncExitStack, directory: Path) -> ServerGroup:
    """Return the members once they have a leader. Raises StoreUnavailable or CannotMeasure."""
    program, servers = find_program("etcd", "etcd-server"), ServerGroup(stack, "etcd")
    ports = [reserve_port() for _ in range(2 * SERVERS)]
    client_ports = ports[:SERVERS]
    peers = [f"{HOST}:{port}" for port in ports[SERVERS:]]
    for number, port in enumerate(client_ports):
        address, own = f"{HOST}:{port}", directory / f"etcd-{number}"
        options = build_etcd_options(number, address, peers, own / "data")
        servers.start(address, own, [program, *options])

    async def probe() -> None:
        for port in client_ports:
            if await fetch_page(HOST, port, "/health") is None:
                raise ConnectionError(f"the member on port {port} is not healthy")
        servers.version = await fetch_version(servers.addresses[0])

    await servers.wait_ready(probe)
    return servers


async def fetch_version(address: str) -> str:
    versions = await fetch_page(*split_address(address), "/version")
    return str(json.loads(versions or "{}")["etcdserver"])
