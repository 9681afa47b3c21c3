"""A node process keeps serving with few descriptors and without usable standard streams."""

import asyncio
import os
import signal
import socket
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path

import grpc
import pytest
from drivers.doctor_checks import Doctor
from grpc_health.v1 import health_pb2, health_pb2_grpc
from processes.cluster_process import SMALL_NODE, ClusterProcess, Program, free_port, until

from dynamo.config import PRESETS, builtin
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.wire import Callbacks, Hello, LinkLimits, LinkSet
from dynamo_client import NoNodeAnswered, connect
from dynamo_node.config.renderer import render
from dynamo_node.network.descriptors import raise_open_files_limit
from dynamo_node.runtime.assembly import running_node

OPEN_FILES = 128
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


async def hold_connections(stack: AsyncExitStack, port: int, greeting: bytes = b"") -> None:
    """Open more idle connections than the node has descriptors."""
    loop = asyncio.get_running_loop()
    for _ in range(OPEN_FILES + 10):
        with suppress(ConnectionResetError):
            transport, _ = await loop.create_connection(asyncio.Protocol, "127.0.0.1", port)
            stack.callback(transport.abort)
            transport.write(greeting)


async def fill_client_slots(stack: AsyncExitStack, seed: str) -> None:
    for _ in range(OPEN_FILES):
        await stack.enter_async_context(connect(seed, connect_timeout_ms=20_000))


@pytest.mark.slow
async def test_idle_connections_lock_out_neither_storage_nor_peers(tmp_path: Path) -> None:
    timing = replace(PRESETS["wan"], handshake_timeout_ms=120_000)
    config = builtin(2, str(tmp_path), free_port(2), id="ab" * 8)
    config = replace(config, timing=timing, partitions=32)
    file, n2 = tmp_path / "cluster.yml", config.node("n2")
    file.write_text(render(config))
    shell = f'ulimit -n {OPEN_FILES}; ulimit -Sn 64; exec "$@" <&- >&- 2>/dev/full'
    command = (*SMALL_NODE, "run", "--config", str(file), "--name", "n2", "--bootstrap")
    program = Program("sh", "-c", shell, "sh", *command)
    try:
        await until(lambda: is_listening(n2.grpc_port), "n2 listens", 60)
        descriptors = Path("/proc", (Path(n2.data) / "node.pid").read_text().strip(), "fd")
        assert os.readlink(descriptors / "1") == os.devnull
        async with connect(n2.seed, timeout_ms=30_000) as db, AsyncExitStack() as idle:
            with pytest.raises(NoNodeAnswered, match="too many connections"):
                await fill_client_slots(idle, n2.seed)
            assert "and refuses new ones" in (await Doctor(n2.seed).run())[1]
            for port in n2.ports():
                await hold_connections(idle, port)
            await hold_connections(idle, n2.grpc_port, HTTP2_PREFACE)
            assert len(os.listdir(descriptors)) <= OPEN_FILES - 16

            async with running_node(config, "n1", bootstrap=True, engine=MemoryEngine()) as n1:
                await until(lambda: n1.is_linked(n2.name), "a peer links to the full node")
                for number in range(20):  # enough to open another log segment
                    await db.table("session").put(f"k{number}", bytes(500_000), w=2)
        async with grpc.aio.insecure_channel(n2.place(n2.grpc_port)) as channel:
            check = health_pb2_grpc.HealthStub(channel).Check
            health = await check(
                health_pb2.HealthCheckRequest(service="liveness"), wait_for_ready=True, timeout=30
            )
        assert health.status == health.SERVING
    finally:
        program.signal(signal.SIGTERM)
        status = await program.ended()
    assert status == 0


async def test_a_node_holds_two_thousand_idle_clients(tmp_path: Path) -> None:
    raise_open_files_limit()
    callbacks = Callbacks(lambda _: Hello("client", "idle", b""), *[lambda *_: None] * 3)
    async with (
        ClusterProcess(tmp_path / "data", 1, command=SMALL_NODE) as cluster,
        LinkSet(callbacks, LinkLimits(idle_timeout_ms=20_000)) as clients,
    ):
        port = int(cluster.seeds.rpartition(":")[2])
        for _ in range(40):
            await asyncio.gather(*(clients.dial("127.0.0.1", port) for _ in range(50)))
        links = list(clients.dialed)
        await until(lambda: all(each.messages_in >= 3 for each in links), "three keepalives", 60)
        async with connect(cluster.seeds) as db:
            await db.table("session").put("key", 1)
        assert (await Doctor(cluster.seeds).until(bool))["checks"]["limits"] == "ok"
        assert sum(link.is_open for link in links) == 2000
