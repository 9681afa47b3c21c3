"""What every client connection has, whichever library serves its HTTP/2.

A server sends an HTTP/2 GOAWAY frame when it stops, and when it closes an old or idle connection. A
proxy may send more calls before that frame reaches it. So that none of them is lost, the server
still answers the calls that arrive within one round trip (at most 1 s). If a node is stopping, its
answer is `UNAVAILABLE` with the outcome "not applied".
"""

import asyncio
from abc import ABC, abstractmethod
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, cast

import structlog

from dynamo.errors import TlsFailed
from dynamo.util.addresses import format_address
from dynamo.wire.tls import CertificateIdentity, identity_of

if TYPE_CHECKING:
    from dynamo.wire.rpc.listener import Listener

STREAM_WINDOW_BYTES = 1 << 20
"""Unread request bytes per call. Raising it: more memory, and faster uploads from far away."""
HEADER_BYTES = 16 << 10
"""The advertised limit of a call's metadata."""
LINGER_S = 5.0
"""How long a client may take to close its side after the session has ended."""
ROUND_TRIP_S = 1.0
"""How long a client has to confirm the first GOAWAY. Raising it: a silent one delays shutdown."""
SHUTDOWN_PING = b"shutdown"
"""The 8 bytes of the PING that follows the first GOAWAY."""

log = structlog.get_logger()


class Connection(asyncio.Protocol, ABC):
    """One client's socket and identity."""

    transport: asyncio.Transport
    address: str
    """The client's HOST:PORT."""

    def __init__(self, listener: "Listener") -> None:
        self.listener = listener
        self.options = listener.options
        self.loop = asyncio.get_running_loop()
        self.closed = asyncio.Event()
        self.has_last_call = False
        """Whether the client can start no more calls."""
        self._linger: asyncio.TimerHandle | None = None

    @cached_property
    def identity(self) -> CertificateIdentity | None:
        """The holder of the client's verified certificate. Valid from the first call on."""
        return identity_of(self.transport)

    @cached_property
    def is_encrypted(self) -> bool:
        """Whether the client uses TLS. Valid from the first call on."""
        return self.transport.get_extra_info("ssl_object") is not None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.address = format_address(*(transport.get_extra_info("peername") or ("", 0))[:2])

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, TlsFailed):  # gRPC libraries rarely show the cause to their user.
            log.warning("gRPC TLS failed", client=self.address, reason=str(exc))
        self.closed.set()
        self.has_last_call = True
        if self._linger is not None:
            self._linger.cancel()

    @abstractmethod
    async def monitor(self) -> None:
        """Return once the connection has closed, or has to be aborted."""

    @abstractmethod
    def shut_down(self) -> None:
        """Ask the client to start no more calls, and serve those that are already on their way.

        A first GOAWAY names no last call, and a PING measures the round trip after which all have
        arrived (RFC 9113, section 6.8). A proxy cannot resend a call that a single GOAWAY drops.
        """

    async def _stays_open(self, duration_s: float) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(duration_s):
                await self.closed.wait()
        return not self.closed.is_set()

    def _half_close(self) -> None:
        """Closing with unread input would reset the socket, and could lose the last responses."""
        self.has_last_call = True
        self._linger = self.loop.call_later(LINGER_S, self.transport.abort)
        if not self.transport.is_closing() and self.transport.can_write_eof():
            with suppress(OSError):
                self.transport.write_eof()
