"""The fault-injecting proxy, on real sockets."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

import pytest

from dynamo.toolkit.process.listening import Acceptor
from dynamo.toolkit.process.ports import reserve_port
from dynamo.wire import Hello, encode_hello
from dynamo_bench.harness.network.conditions import CLIENTS, NetworkConditions
from dynamo_bench.harness.network.flow import WAITING_BYTES_MAX
from dynamo_bench.harness.network.proxy import HOST, Proxy

N1 = encode_hello(Hello("node", "n1", b"cluster", durability="fsync"))
CLIENT = encode_hello(Hello("client", "python 1", b""))
TIMEOUT_S = 30.0


class ProxiedServer:
    """A TCP server behind the proxy that hands its connections to the test."""

    def __init__(self) -> None:
        self.connections: asyncio.Queue[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = (
            asyncio.Queue()
        )
        self._writers: list[asyncio.StreamWriter] = []

    async def __aenter__(self) -> ProxiedServer:
        self.server = Acceptor([await asyncio.start_server(self._accepted, HOST, 0)])
        self.port = self.server.port
        self.front = reserve_port()
        self.conditions = NetworkConditions(["n1", "n2"])
        self.proxy = Proxy(self.conditions, {"n2": (self.front, self.port)})
        await self.proxy.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.proxy.__aexit__(None, None, None)
        await self.server.stop()
        for writer in self._writers:
            writer.close()
            with suppress(ConnectionError):  # the proxy may have reset it
                await writer.wait_closed()
        await self.server.wait_closed()

    async def dial(self, hello: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection(HOST, self.front)
        self._writers.append(writer)
        writer.write(hello)
        return reader, writer

    def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        self.connections.put_nowait((reader, writer))


@pytest.fixture
async def backend() -> AsyncIterator[ProxiedServer]:
    async with ProxiedServer() as server, asyncio.timeout(TIMEOUT_S):
        yield server


async def test_bytes_pass_both_ways(backend: ProxiedServer) -> None:
    reader, writer = await backend.dial(N1)
    node_reader, node_writer = await backend.connections.get()
    assert await node_reader.readexactly(len(N1)) == N1
    writer.write(b"question")
    assert await node_reader.readexactly(8) == b"question"
    node_writer.write(b"answer")
    assert await reader.readexactly(6) == b"answer"


async def test_held_data_is_delivered_after_healing(backend: ProxiedServer) -> None:
    reader, writer = await backend.dial(N1)
    node_reader, node_writer = await backend.connections.get()
    await node_reader.readexactly(len(N1))
    backend.conditions.link("n1", "n2").held = True
    backend.conditions.changed()
    writer.write(b"held")
    node_writer.write(b"passes")
    assert await reader.readexactly(6) == b"passes"
    assert node_reader._buffer == b""  # type: ignore[attr-defined]
    backend.conditions.clear()
    assert await node_reader.readexactly(4) == b"held"


async def test_cut_affects_only_one_pair(backend: ProxiedServer) -> None:
    backend.conditions.link("n1", "n2").cut = True
    backend.conditions.changed()
    reader, _ = await backend.dial(N1)
    with pytest.raises((ConnectionResetError, asyncio.IncompleteReadError)):
        await reader.readexactly(1)
    _, writer = await backend.dial(CLIENT)
    node_reader, _ = await backend.connections.get()
    assert await node_reader.readexactly(len(CLIENT)) == CLIENT
    writer.close()


async def test_cut_resets_open_connections(backend: ProxiedServer) -> None:
    reader, _ = await backend.dial(CLIENT)
    node_reader, _ = await backend.connections.get()
    await node_reader.readexactly(len(CLIENT))
    backend.conditions.link("n2", CLIENTS).cut = True
    backend.conditions.changed()
    for side in (reader, node_reader):
        with pytest.raises((ConnectionResetError, asyncio.IncompleteReadError)):
            await side.readexactly(1)
    assert not backend.proxy.connections


async def test_half_close_is_forwarded(backend: ProxiedServer) -> None:
    reader, writer = await backend.dial(N1)
    node_reader, node_writer = await backend.connections.get()
    writer.write_eof()
    assert await node_reader.read() == N1
    node_writer.write(b"last words")
    node_writer.close()
    assert await reader.read() == b"last words"
    while backend.proxy.connections:
        await asyncio.sleep(0)


async def test_eof_waits_for_the_hold_to_end(backend: ProxiedServer) -> None:
    _, writer = await backend.dial(N1)
    node_reader, _ = await backend.connections.get()
    await node_reader.readexactly(len(N1))
    backend.conditions.link("n1", "n2").held = True
    backend.conditions.changed()
    writer.close()
    await writer.wait_closed()
    assert not node_reader.at_eof()
    backend.conditions.clear()
    assert await node_reader.read() == b""


async def test_invalid_handshake_is_reset(backend: ProxiedServer) -> None:
    reader, _ = await backend.dial(b"GET / HTTP/1.1\r\n\r\n")
    with pytest.raises((ConnectionResetError, asyncio.IncompleteReadError)):
        await reader.readexactly(1)
    assert backend.connections.empty()


async def test_unreachable_node_resets_the_caller(backend: ProxiedServer) -> None:
    backend.server.close()
    await backend.server.wait_closed()
    reader, _ = await backend.dial(N1)
    with pytest.raises((ConnectionResetError, asyncio.IncompleteReadError)):
        await reader.readexactly(1)


async def test_held_link_applies_backpressure(backend: ProxiedServer) -> None:
    _, writer = await backend.dial(N1)
    node_reader, _ = await backend.connections.get()
    await node_reader.readexactly(len(N1))
    backend.conditions.link("n1", "n2").held = True
    backend.conditions.changed()
    (connection,) = backend.proxy.connections
    flow = connection.near.flow
    assert flow is not None
    piece = b"x" * WAITING_BYTES_MAX
    while not flow.is_full:
        writer.write(piece)
        await asyncio.sleep(0)
    at_most = 2 * WAITING_BYTES_MAX + (1 << 20)
    for _ in range(200):
        await asyncio.sleep(0)
    assert flow.waiting_bytes <= at_most
    backend.conditions.clear()
    assert await node_reader.readexactly(len(piece)) == piece
    writer.transport.abort()
