"""The disk, clock and packet-loss faults have their effect on real processes."""

import asyncio
import os
import shutil
import socket
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from dynamo_bench.harness.network.conditions import NetworkConditions
from dynamo_bench.harness.network.namespaces import Namespaces, can_create_namespaces, own_network
from dynamo_bench.harness.sickness import clock, disk

pytestmark = [pytest.mark.integration, pytest.mark.slow]
needs_disks = pytest.mark.skipif(not disk.can_fault_disks(), reason=disk.UNSUPPORTED)

TIMEOUT_S = 30.0
NAMESPACE = "/proc/thread-self/ns/net"
EVALUATOR = """
import os, socket, sys, time
file = open(sys.argv[1], "wb")
for line in sys.stdin:
    try:
        print(eval(line), flush=True)
    except OSError as error:
        print(os.strerror(error.errno), flush=True)
"""


class Server:
    """A process that evaluates expressions."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process

    async def ask(self, expression: str) -> str:
        self.process.stdin.write(f"{expression}\n".encode())
        return (await self.process.stdout.readline()).decode().strip()


@asynccontextmanager
async def run_server(prefix: Sequence[str], directory: Path) -> AsyncIterator[Server]:
    command = *prefix, sys.executable, "-S", "-c", EVALUATOR, str(directory / "file")
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            yield Server(process)
    finally:
        process.kill()
        await process.communicate()


@needs_disks
@pytest.mark.parametrize("sync", ["os.fsync(file)", "os.fdatasync(file)"])
async def test_syncs_follow_the_faulty_disk(sync: str, tmp_path: Path) -> None:
    faulty = disk.FaultyDisk(tmp_path / "disk")
    async with run_server(faulty.prefix, tmp_path) as server:
        assert await server.ask("os.getpid()") == str(server.process.pid)
        assert await server.ask(sync) == "None"
        faulty.fail()
        assert await server.ask(sync) == "Input/output error"
        faulty.slow_down()
        began_s = time.monotonic()
        assert await server.ask(sync) == "None"
        assert time.monotonic() - began_s >= disk.SLOW_MS / 1000
        faulty.hang()
        hung = asyncio.create_task(server.ask(sync))
        assert not (await asyncio.wait([hung], timeout=2 * disk.SLOW_MS / 1000))[0]
        faulty.heal()
        assert await hung == "None"


@pytest.mark.long
@pytest.mark.external
@pytest.mark.skipif(not clock.find_faketime(), reason=clock.UNSUPPORTED)
async def test_only_the_wall_clock_follows_the_faulty_clock(tmp_path: Path) -> None:
    faulty = clock.FaultyClock(tmp_path / "clock")
    async with run_server(faulty.prefix, tmp_path) as server:
        for offset_s in (clock.WRONG_S, -clock.WRONG_S, 0):
            faulty.shift(offset_s)
            while abs(float(await server.ask("time.time()")) - time.time() - offset_s) > 60:
                pass
            assert abs(float(await server.ask("time.monotonic()")) - time.monotonic()) < 60


@pytest.mark.long
@pytest.mark.external
async def test_packet_loss_hits_one_host_until_it_ends(tmp_path: Path) -> None:
    if not (shutil.which("nft") and can_create_namespaces()):
        pytest.skip("needs root, iproute2 and nftables")
    original, names = os.readlink(NAMESPACE), ("n1", "n2", "n3")
    with own_network():
        assert [name for _, name in socket.if_nameindex()] == ["lo"]
        async with (
            Namespaces(NetworkConditions(names), names, 7400) as network,
            run_server(network.addresses["n1"].prefix, tmp_path) as n1,
        ):

            async def reaches(name: str) -> bool:
                """A host that is reached refuses the connection."""
                target = network.addresses[name].address, 7400
                connect = f"[s := socket.socket(), s.settimeout(2), s.connect_ex({target})][2]"
                return await n1.ask(connect) == "111"

            network.lose_packets("n2", 100)
            assert (await reaches("n2"), await reaches("n3")) == (False, True)
            network.lose_packets("n2", 0)
            assert await reaches("n2")
    assert os.readlink(NAMESPACE) == original
