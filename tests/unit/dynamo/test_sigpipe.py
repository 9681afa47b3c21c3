"""A link whose peer is gone fails without a signal to its process."""

import asyncio
import signal
import socket
import ssl
from collections.abc import Iterator

import pytest

from dynamo.wire import Callbacks, Hello, Link, LinkLimits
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
