"""Limits on buffers per link, on all clients' buffers, and on idle time."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import pytest
from drivers.frames_client import framed

from dynamo.wire import Callbacks, Hello, Link, LinkLimits, LinkSet, Message
from dynamo.wire.frames import FRAME_FORMAT
from dynamo.wire.handshake import encode_hello

NODE = Hello("node", "n1", b"\x01", incarnation="a", boot=1, durability="fsync")
CLIENT = Hello("client", "cart", b"")
MIB = 1 << 20


class Server:
    """A listener that records its link events."""

    def __init__(self, limits: LinkLimits) -> None:
        self.opened: asyncio.Queue[Link] = asyncio.Queue()
        self.lost: asyncio.Queue[str | None] = asyncio.Queue()
        self.messages: list[Message] = []
        self.links = LinkSet(
            Callbacks(
                lambda _: NODE,
                lambda link, _: self.opened.put_nowait(link),
                lambda _, messages: self.messages.extend(messages),
                lambda _, reason: self.lost.put_nowait(reason),
            ),
            limits,
        )


@pytest.fixture
async def stack() -> AsyncIterator[AsyncExitStack]:
    async with AsyncExitStack() as made:
        yield made


async def started(stack: AsyncExitStack, limits: LinkLimits) -> tuple[Server, int]:
    server = Server(limits)
    await stack.enter_async_context(server.links)
    return server, await server.links.listen()


async def connect_stalled_client(stack: AsyncExitStack, port: int) -> socket.socket:
    """Connect a client that never reads after the handshake."""
    client = socket.socket()
    stack.callback(client.close)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    client.setblocking(False)
    loop = asyncio.get_running_loop()
    await loop.sock_connect(client, ("127.0.0.1", port))
    await loop.sock_sendall(client, encode_hello(CLIENT))
    return client


async def soon(awaitable: object) -> object:
    return await asyncio.wait_for(awaitable, 30)  # type: ignore[arg-type]


async def test_weighted_messages_count_against_the_send_limit(stack: AsyncExitStack) -> None:
    limits = LinkLimits(outgoing_bytes_max=32 * MIB, goodbye_timeout_ms=200)
    server, port = await started(stack, limits)
    await connect_stalled_client(stack, port)
    link = await soon(server.opened.get())
    assert isinstance(link, Link)
    most = 0
    for _ in range(250):  # fewer than OUTBOX_MAX
        link.send((10, bytes(MIB)), MIB)
        most = max(most, link.held_bytes)
    assert not link.is_open
    assert most <= 34 * MIB
    assert await soon(server.lost.get()) == "send budget exceeded"


async def test_an_oversized_frame_is_split_while_the_budget_has_room(stack: AsyncExitStack) -> None:
    server, port = await started(stack, LinkLimits(frame_bytes_target=1024, goodbye_timeout_ms=100))
    await connect_stalled_client(stack, port)
    link = await soon(server.opened.get())
    assert isinstance(link, Link)
    link.send_now((10,))
    link.send((10, bytes(600)))
    link.send_now((10, bytes(600)))
    assert link.frames_out == 3
    link.send_now((10,))
    link.abort()
    link.send_now((10,))
    assert link.frames_out == 4, "a closing link writes nothing"


async def test_a_closing_link_drops_an_invalid_message_silently(stack: AsyncExitStack) -> None:
    server, port = await started(stack, LinkLimits())
    await connect_stalled_client(stack, port)
    link = await soon(server.opened.get())
    assert isinstance(link, Link)
    reports: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, report: reports.append(report))
    link.abort()
    link.send((10, object()))
    assert not reports


async def test_client_with_the_largest_buffer_is_shed(stack: AsyncExitStack) -> None:
    limits = LinkLimits(
        outgoing_bytes_max=32 * MIB,
        clients_bytes_max=45 * MIB,
        ping_interval_ms=20,
        goodbye_timeout_ms=200,
    )
    server, port = await started(stack, limits)
    links = []
    for parts in (2, 3, 2):  # minus the socket buffers
        await connect_stalled_client(stack, port)
        link = await soon(server.opened.get())
        assert isinstance(link, Link)
        for _ in range(parts):
            link.send((10, bytes(10 * MIB)))
        links.append(link)
    assert "clients_bytes_max" in str(await soon(server.lost.get()))
    assert [link.is_open for link in links] == [True, False, True]


@pytest.mark.parametrize("trickles", [False, True])
async def test_a_client_without_a_request_is_closed(stack: AsyncExitStack, trickles: bool) -> None:
    """It answers pings, or sends a frame byte by byte: neither is a request."""
    limits = LinkLimits(ping_interval_ms=20, client_idle_timeout_ms=150, goodbye_timeout_ms=100)
    server, port = await started(stack, limits)
    client = await connect_stalled_client(stack, port)
    await soon(server.opened.get())
    loop = asyncio.get_running_loop()
    frame = (1 << 20).to_bytes(4, "big") + bytes((FRAME_FORMAT,)) + bytes(1008)
    pong = framed(b"\x91\x91\x02")
    lost = asyncio.ensure_future(server.lost.get())
    count = 0
    while not lost.done():
        try:
            data = frame[count : count + 1] if trickles else pong
            await loop.sock_sendall(client, data)
        except OSError:
            break
        count += 1
        await asyncio.wait([lost], timeout=0.01)
    assert "no request within 150 ms" in str(await soon(lost))
    assert server.messages == []


@pytest.mark.slow
async def test_a_client_with_requests_stays(stack: AsyncExitStack) -> None:
    limits = LinkLimits(ping_interval_ms=20, client_idle_timeout_ms=400, idle_timeout_ms=9000)
    server, port = await started(stack, limits)
    client = await connect_stalled_client(stack, port)
    await soon(server.opened.get())
    loop = asyncio.get_running_loop()
    until = loop.time() + 1.2
    lost = asyncio.ensure_future(server.lost.get())
    while loop.time() < until:
        await loop.sock_sendall(client, framed(b"\x91\x91\x0a"))
        await asyncio.wait([lost], timeout=0.02)
    assert not lost.done()
    assert server.messages
    lost.cancel()


class BackloggedTransport(asyncio.Transport):
    unsent = 0

    def get_write_buffer_size(self) -> int:
        return self.unsent

    def write(self, data: object) -> None:
        pass

    def abort(self) -> None:
        pass


async def test_a_client_that_drains_a_backlog_is_not_silent() -> None:
    """Its ping waits behind the backlog. It is dropped once it stops reading."""
    limits = LinkLimits(ping_interval_ms=500, idle_timeout_ms=2000)
    link = Link(Server(limits).links._callbacks, limits, dialing=False)
    transport = BackloggedTransport()
    link.connection_made(transport)
    link.data_received(encode_hello(CLIENT))
    for unsent_mib in range(20, 1, -1):
        transport.unsent = unsent_mib * MIB
        link.beat(500)
    assert link.is_open
    for _ in range(4):
        link.beat(500)
    assert link.reason == "silent for 2000 ms"


async def test_large_messages_of_one_turn_meet_the_send_limit_one_by_one() -> None:
    """Two of them exceed the limit together, but the socket takes each at once."""
    limits = LinkLimits(frame_bytes_target=1024, frame_bytes_max=4096, outgoing_bytes_max=4096)
    link = Link(Server(limits).links._callbacks, limits, dialing=False)
    link.connection_made(BackloggedTransport())
    link.data_received(encode_hello(CLIENT))
    link.send((10,))
    for _ in range(3):
        link.send((10, bytes(3000)), 3000)
    assert link.is_open
    assert link.messages_out == 4
