"""Network namespaces block exactly the links that are held or cut."""

import asyncio
import sys
from collections.abc import AsyncIterator

import pytest

from dynamo_bench.harness.network.conditions import CLIENTS, NetworkConditions
from dynamo_bench.harness.network.namespaces import Namespaces, can_create_namespaces

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.skipif(not can_create_namespaces(), reason="needs root and network namespaces"),
]

PORT = 7400
NAMES = ("n1", "n2")
GIVE_UP_S = 0.4
"""How long a call over a blocked link is given to succeed."""
START_S = 30.0
SERVER = """
import socket, sys
server = socket.create_server(("0.0.0.0", int(sys.argv[1])))
print("up", flush=True)
while True:
    connection, _ = server.accept()
    connection.sendall(b"n")
    connection.close()
"""
CALLER = """
import socket, sys
try:
    socket.create_connection((sys.argv[1], int(sys.argv[2])), float(sys.argv[3])).recv(1)
except TimeoutError:
    sys.exit(1)
"""


class Net:
    """Two TCP servers in separate namespaces."""

    def __init__(self) -> None:
        self.conditions = NetworkConditions(NAMES)
        self.spaces = Namespaces(self.conditions, NAMES, PORT)

    async def blocks(self, sender: str, receiver: str) -> bool:
        return not await self.reaches(sender, receiver, timeout_s=GIVE_UP_S)

    async def reaches(
        self, sender: str, receiver: str, address: str = "", timeout_s: float = START_S
    ) -> bool:
        site = self.spaces.addresses[receiver]
        prefix = self.spaces.addresses[sender].prefix if sender != CLIENTS else ()
        call = await asyncio.create_subprocess_exec(
            *prefix,
            sys.executable,
            "-S",
            "-c",
            CALLER,
            address or site.address,
            str(site.listen_port),
            str(timeout_s),
        )
        return await call.wait() == 0


@pytest.fixture
async def net() -> AsyncIterator[Net]:
    network, servers = Net(), []
    async with network.spaces:
        try:
            for site in network.spaces.addresses.values():
                server = await asyncio.create_subprocess_exec(
                    *site.prefix,
                    sys.executable,
                    "-S",
                    "-c",
                    SERVER,
                    str(site.listen_port),
                    stdout=asyncio.subprocess.PIPE,
                )
                servers.append(server)
                assert server.stdout is not None
                async with asyncio.timeout(START_S):
                    assert await server.stdout.readline() == b"up\n"
            yield network
        finally:
            for server in servers:
                server.kill()
                await server.wait()


async def test_partition_spares_clients_and_heals(net: Net) -> None:
    assert await net.reaches("n1", "n2")
    for link in net.conditions.between("n1", ["n2"]):
        link.held = True
    net.conditions.changed()
    assert await net.blocks("n1", "n2")
    assert await net.blocks("n2", "n1")
    assert await net.reaches(CLIENTS, "n1")
    net.conditions.clear()
    assert await net.reaches("n1", "n2")
    assert await net.reaches("n2", "n1")


async def test_control_address_bypasses_a_client_partition(net: Net) -> None:
    net.conditions.link("n2", CLIENTS).cut = True
    net.conditions.changed()
    assert await net.blocks(CLIENTS, "n2")
    assert await net.reaches(CLIENTS, "n2", net.spaces.addresses["n2"].control)
    assert await net.reaches(CLIENTS, "n1")
    assert await net.reaches("n1", "n2")
