"""One client connection, whose decrypted bytes are passed to grpcio and back.

Each side is read only while the other can be written, so a relay buffers two socket writes at most.

Each connection has its own socket name, by which a handler finds the client's certificate. The
identity thus never travels in a header.
"""

import asyncio
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from dynamo.wire.rpc.connection import ROUND_TRIP_S, STREAM_WINDOW_BYTES, Connection, log
from dynamo.wire.rpc.grpcio.frames import SHUTDOWN_CONFIRMATION, SHUTDOWN_NOTICE, FrameScanner

if TYPE_CHECKING:
    from dynamo.wire.rpc.listener import Listener

UNAUTHENTICATED_BYTES = 2 * STREAM_WINDOW_BYTES
"""What a client may send while a message of an anonymous call is incomplete, unless one of its
calls had credentials. Raising it: callers without credentials can occupy more memory."""


class Relay(Connection):
    """grpcio sees the client under the name of the socket file `own`."""

    def __init__(self, listener: "Listener", server: Path, own: Path) -> None:
        super().__init__(listener)
        self.name = own.name
        self.is_authenticated = False
        self._server_path, self._own_path = server, own
        self._server: asyncio.Transport | None = None
        self._early = b""
        self._scanner = FrameScanner()
        self._is_shutting_down = self._is_notice_due = False
        self._received_bytes = self._calls = 0
        self._idle_since_s = self.loop.time()
        self._anonymous_reads: list[int] = []
        """The value of `_received_bytes` at the start of each, in ascending order."""

    async def monitor(self) -> None:
        """grpcio enforces the handshake timeout, the keepalive and the age."""
        with socket.socket(socket.AF_UNIX) as own:
            try:
                own.setblocking(False)
                own.bind(os.fspath(self._own_path))
                self._own_path.unlink()
                await self.loop.sock_connect(own, os.fspath(self._server_path))
                connected = socket.socket(fileno=own.detach())
                # uvloop's `create_unix_connection(sock=)` can close the descriptor twice.
                server, _ = await self.loop.connect_accepted_socket(
                    lambda: _ServerSide(self), connected
                )
            except OSError as error:
                log.warning("cannot relay a gRPC connection to grpcio", reason=str(error))
                return
        try:
            self._server = server
            if self._early and not (server.is_closing() or self.transport.is_closing()):
                self.transport.resume_reading()
                server.write(self._early)
            self._early = b""
            wait_s = idle_s = self.options.idle_timeout_ms / 1000
            while await self._stays_open(wait_s):
                wait_s = idle_s if self._calls else self._idle_since_s + idle_s - self.loop.time()
                if wait_s <= 0:
                    self.shut_down()
                    await self.closed.wait()
        finally:
            server.abort()

    def shut_down(self) -> None:
        """Send the first GOAWAY here: grpcio drops the calls in transit when it stops or idles."""
        if not self._is_shutting_down:
            self._is_shutting_down = self._is_notice_due = True
            self.loop.call_later(ROUND_TRIP_S, setattr, self, "has_last_call", True)
            self._send_notice_if_due()

    @contextmanager
    def count_call(self) -> Iterator[None]:
        """Keep the connection from counting as idle within the context."""
        self._calls += 1
        try:
            yield
        finally:
            self._calls -= 1
            self._idle_since_s = self.loop.time()

    @contextmanager
    def limit_anonymous_read(self) -> Iterator[None]:
        """Abort the connection if it sends too much within the context without credentials."""
        self._anonymous_reads.append(start := self._received_bytes)
        try:
            yield
        finally:
            self._anonymous_reads.remove(start)

    def data_received(self, data: bytes) -> None:
        self._received_bytes += len(data)
        if self._is_shutting_down and SHUTDOWN_CONFIRMATION in data:
            self.has_last_call = True
        reads = () if self.is_authenticated else self._anonymous_reads
        if reads and self._received_bytes - reads[0] > UNAUTHENTICATED_BYTES:
            self.transport.abort()
        elif self._linger is not None:
            return
        elif self._server is None:
            self._early += data
            self.transport.pause_reading()
        elif not self._server.is_closing():
            self._server.write(data)

    def pause_writing(self) -> None:
        if self._server is not None and not self._server.is_closing():
            self._server.pause_reading()

    def resume_writing(self) -> None:
        if self._server is not None and not self._server.is_closing():
            self._server.resume_reading()

    def send(self, data: bytes) -> None:
        """Pass on grpcio's output."""
        if not self.transport.is_closing():
            self.transport.write(data)
            self._scanner.feed(data)
            self._send_notice_if_due()

    def end(self) -> None:
        """Close, because grpcio has."""
        if not self.transport.is_closing():
            self._is_notice_due = False
            self.transport.resume_reading()
            self._half_close()

    def _send_notice_if_due(self) -> None:
        if self._is_notice_due and self._scanner.is_between_frames and self._linger is None:
            self._is_notice_due = False
            # A later GOAWAY must not name a higher stream than an earlier one.
            if not (self._scanner.has_goaway or self.transport.is_closing()):
                self.transport.write(SHUTDOWN_NOTICE)


class _ServerSide(asyncio.Protocol):
    def __init__(self, relay: Relay) -> None:
        self._relay = relay

    def data_received(self, data: bytes) -> None:
        self._relay.send(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._relay.end()

    def pause_writing(self) -> None:
        if not self._relay.transport.is_closing():
            self._relay.transport.pause_reading()

    def resume_writing(self) -> None:
        if not self._relay.transport.is_closing():
            self._relay.transport.resume_reading()
