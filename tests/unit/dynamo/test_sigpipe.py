"""A link whose peer is gone fails without a signal to its process."""

import asyncio
import signal
import socket
import ssl
from collections.abc import Iterator

import pytest
import uvloop

from dynamo.wire import Callbacks, Hello, Link, LinkLimits
from dynamo.wire.sigpipe import suppress_sigpipe
from dynamo.wire.tls.transport import TlsProtocol


@pytest.fixture
def signals() -> Iterator[list[int]]:
    received: list[int] = []
    previous = signal.signal(signal.SIGPIPE, lambda number, _: received.append(number))
    yield received
    signal.signal(signal.SIGPIPE, previous)


@pytest.mark.parametrize("write", ["handshake", "TLS handshake", "writelines", "buffered"])
async def test_a_write_to_a_dead_peer_raises_no_signal(signals: list[int], write: str) -> None:
    lost, hello = asyncio.Event(), Hello("client", "cart", b"")
    callbacks = Callbacks(lambda _: hello, print, print, lambda *_: lost.set())
    protocol: asyncio.Protocol = Link(callbacks, LinkLimits(), dialing=True, among={})
    if write == "TLS handshake":
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        protocol = TlsProtocol(protocol, context, is_server=False, among=set())
    ours, theirs = socket.socketpair()
    if write.endswith("handshake"):
        theirs.close()
    transport, _ = await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, ours)
    if write == "buffered":
        transport.pause_reading()  # so that the write is first to meet the closed socket
        transport.write(bytes(4 << 20))
    theirs.close()
    if write == "writelines":
        transport.writelines([b"head", b"body"])
    await asyncio.wait_for(lost.wait(), 30)
    assert signals == []


@pytest.mark.parametrize("write", ["handshake", "TLS handshake", "writelines", "buffered"])
def test_uvloop_raises_no_signal(signals: list[int], write: str) -> None:
    async def write_to_dead_peer() -> None:
        lost, hello = asyncio.Event(), Hello("client", "cart", b"")
        callbacks = Callbacks(lambda _: hello, print, print, lambda *_: lost.set())
        link = Link(callbacks, LinkLimits(), dialing=True, among={})
        protocol: asyncio.Protocol = link
        if write == "TLS handshake":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            protocol = TlsProtocol(link, context, is_server=False, among=set())
        ours, theirs = socket.socketpair()
        with theirs:
            if write.endswith("handshake"):
                theirs.shutdown(socket.SHUT_RD)
            await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, ours)
            if write == "buffered":
                link._transport.write(bytes(4 << 20))
            theirs.shutdown(socket.SHUT_RD)
            if write == "writelines":
                link._transport.writelines([b"head", b"body"])
            await asyncio.wait_for(lost.wait(), 30)

    uvloop.run(write_to_dead_peer())
    assert signals == []


@pytest.mark.usefixtures("signals")
@pytest.mark.parametrize("ending", ["close", "write_eof"])
def test_uvloop_sends_its_backlog_in_order_before_the_end(ending: str) -> None:
    async def transfer(parts: list[bytes]) -> bytes:
        loop, (ours, theirs), received = asyncio.get_running_loop(), socket.socketpair(), b""
        inner, _ = await loop.connect_accepted_socket(asyncio.Protocol, ours)
        transport = suppress_sigpipe(inner, is_dialing=True)
        for part in parts:
            transport.write(part)
        assert transport.get_write_buffer_size() > inner.get_write_buffer_size() == 0
        getattr(transport, ending)()
        with theirs:
            theirs.setblocking(False)
            while data := await loop.sock_recv(theirs, 1 << 20):
                received += data
        transport.close()
        return received

    parts = [bytes([number]) * 300_000 for number in range(4)]
    assert uvloop.run(asyncio.wait_for(transfer(parts), 30)) == b"".join(parts)
