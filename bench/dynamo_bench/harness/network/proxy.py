"""A fault-injecting TCP proxy with one listener in front of each node.

The handshake (`Hello`) identifies the caller, so one listener per node and one cluster.yml suffice
to control each direction of each pair separately.

EOFs and resets are forwarded after the queued data. On a held link they arrive only when the hold
ends, as on a real partitioned network.

With TLS the proxy must decrypt to read the handshake, so it ends the caller's session and opens
another to the node, with the same two certificates.
"""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import cast

from dynamo.errors import ProtocolViolation
from dynamo.toolkit.process.listening import Acceptor, accept_connections
from dynamo.wire import Hello, HelloDecoder
from dynamo.wire.tls import CertificateIdentity, identity_of
from dynamo_bench.harness.network.addresses import HOST
from dynamo_bench.harness.network.conditions import CLIENTS, NetworkConditions
from dynamo_bench.harness.network.flow import Flow
from dynamo_bench.harness.security import ClusterSecrets

PortPair = tuple[int, int]
"""(proxy port, node port)"""


class Proxy:
    def __init__(
        self,
        conditions: NetworkConditions,
        ports: Mapping[str, PortPair],
        secrets: ClusterSecrets | None = None,
    ) -> None:
        self.secrets = secrets
        self.conditions, self._ports = conditions, ports
        self.connections: dict[ProxiedConnection, None] = {}
        self._servers: list[Acceptor] = []

    async def __aenter__(self) -> Proxy:
        for node, (front, own) in self._ports.items():
            server = await accept_connections(self._protocol_factory(node, own), HOST, front)
            self._servers.append(server)
        self.conditions.changed = self._changed
        return self

    async def __aexit__(self, *_: object) -> None:
        for server in self._servers:
            await server.stop()
        for connection in list(self.connections):
            connection.abort()
        for server in self._servers:
            await server.wait_closed()

    def _protocol_factory(self, node: str, port: int) -> Callable[[], asyncio.Protocol]:
        def accept() -> asyncio.Protocol:
            near = ProxiedConnection(self, node, port).near
            return near if self.secrets is None else self.secrets.accept_as(node, near)

        return accept

    def _changed(self) -> None:
        for connection in list(self.connections):
            connection.apply_conditions()


class ProxiedConnection:
    """A proxied connection: `near` faces the caller and `far` the node."""

    def __init__(self, proxy: Proxy, node: str, port: int) -> None:
        self._proxy, self._node, self._port = proxy, node, port
        self.near, self.far = ProxySocket(self), ProxySocket(self)
        self.near.other, self.far.other = self.far, self.near
        self._hello_decoder = HelloDecoder()
        self._buffered = b""
        self._dialing: asyncio.Task[None] | None = None
        proxy.connections[self] = None

    def on_data(self, side: ProxySocket, data: bytes) -> None:
        """Forward data, or buffer it until the caller is identified."""
        if side.flow is not None:
            side.enqueue(data)
            return
        self._buffered += data
        try:
            hello = self._hello_decoder.feed(data) if self._dialing is None else None
        except ProtocolViolation:
            self.abort()
            return
        if isinstance(hello, Hello):
            self._dialing = asyncio.get_running_loop().create_task(self._dial(hello))

    def apply_conditions(self) -> None:
        """Reset the connection if its link is cut; otherwise deliver what is due."""
        for side in (self.near, self.far):
            if side.flow is not None and side.flow.link.cut:
                self.abort()
                return
        for side in (self.near, self.far):
            side.pump()

    def abort(self) -> None:
        self._proxy.connections.pop(self, None)
        if self._dialing is not None:
            self._dialing.cancel()
        for side in (self.near, self.far):
            side.abort()

    def ended(self) -> None:
        self._proxy.connections.pop(self, None)

    def _wrap_far(self) -> asyncio.Protocol:
        secrets = self._proxy.secrets
        return self.far if secrets is None else secrets.dial_as(self.near.identity(), self.far)

    async def _dial(self, hello: Hello) -> None:
        conditions, is_client = self._proxy.conditions, hello.role == "client"
        dialer = conditions.endpoints.get(hello.name, CLIENTS) if is_client else hello.name
        to, back = conditions.link(dialer, self._node), conditions.link(self._node, dialer)
        if to.cut or back.cut:
            self.abort()
            return
        loop = asyncio.get_running_loop()
        try:
            await loop.create_connection(self._wrap_far, HOST, self._port)
        except OSError:
            self.abort()
            return
        if self.far.has_ended:
            self.abort()
            return
        self.near.flow, self.far.flow = Flow(to), Flow(back)
        buffered, self._buffered = self._buffered, b""
        self.near.enqueue(buffered)


class ProxySocket(asyncio.Protocol):
    """One of the two sockets of a proxied connection."""

    other: ProxySocket

    def __init__(self, connection: ProxiedConnection) -> None:
        self._connection = connection
        self._transport: asyncio.Transport | None = None
        self.flow: Flow | None = None
        """Data received here and queued for the other side."""
        self._timer: asyncio.TimerHandle | None = None
        self._is_blocked = self._is_paused = self._was_reset = False
        self.has_ended = self.is_lost = False
        """`has_ended`: no more input. `is_lost`: the socket is closed."""
        self._is_finished = False
        """Whether the other side's EOF or reset has been forwarded."""

    def identity(self) -> CertificateIdentity | None:
        return None if self._transport is None else identity_of(self._transport)

    # asyncio callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._connection.on_data(self, data)

    def eof_received(self) -> bool:
        """Keep the socket half-open."""
        self.has_ended = True
        self._end()
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        self.has_ended = self.is_lost = True
        self._was_reset = exc is not None
        self._end()
        if self.other.is_lost or self.other._transport is None:
            self._connection.ended()

    def pause_writing(self) -> None:
        self._is_blocked = True

    def resume_writing(self) -> None:
        self._is_blocked = False
        self.other.pump()

    # Forwarding

    def enqueue(self, data: bytes) -> None:
        """Queue bytes; empty bytes mark the end of the stream."""
        assert self.flow is not None, "the dialer is known"
        self.flow.push(data, asyncio.get_running_loop().time())
        self.pump()

    def pump(self) -> None:
        """Deliver what is due and schedule the next delivery."""
        flow, other = self.flow, self.other
        if flow is None or other._is_blocked:
            return
        now = asyncio.get_running_loop().time()
        data, ended = flow.take(now)
        if data and other._transport is not None and not other.is_lost:
            other._transport.write(data)
        if ended:
            other.finish(self._was_reset, self.is_lost)
        self._throttle(flow)
        self._schedule_pump(flow.due(), now)

    def finish(self, was_reset: bool, is_lost: bool) -> None:
        """Mirror the other side's reset, close or EOF."""
        transport = self._transport
        self._is_finished = True
        if transport is None or transport.is_closing():
            return
        if was_reset:
            transport.abort()
        elif is_lost:
            transport.close()
        else:
            with suppress(OSError):  # already reset; connection_lost will follow
                transport.write_eof()
            self.close_if_over()
            self.other.close_if_over()

    def close_if_over(self) -> None:
        """Close once both directions have ended."""
        if self._is_finished and self.has_ended and self._transport is not None:
            self._transport.close()

    def abort(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None:
            self._transport.abort()

    def _end(self) -> None:
        if self.flow is not None:
            self.enqueue(b"")
        elif self._connection.near is self:
            self._connection.abort()

    def _throttle(self, flow: Flow) -> None:
        transport = self._transport
        if transport is None or self.is_lost or transport.is_closing():
            return
        if flow.is_full != self._is_paused:
            self._is_paused = flow.is_full
            if self._is_paused:
                transport.pause_reading()
            else:
                transport.resume_reading()

    def _schedule_pump(self, due: float | None, now: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if due is not None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_at(max(due, now), self.pump)
