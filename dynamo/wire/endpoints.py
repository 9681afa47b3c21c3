"""Listening and dialing: the only place that opens native protocol sockets.

TLS is a layer between the socket and the link (`dynamo.wire.tls`). The default host is loopback.
"""

import asyncio
import ipaddress
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from typing import Final

from dynamo.messages.hello import Hello
from dynamo.toolkit.process.grace import grace_period
from dynamo.toolkit.process.listening import Acceptor, accept_connections
from dynamo.util.addresses import format_address
from dynamo.wire.embedded import SocketSource
from dynamo.wire.limits import LinkLimits
from dynamo.wire.link import Callbacks, Link
from dynamo.wire.tls import Credentials
from dynamo.wire.tls.errors import PeerWithoutTls

LOOPBACK: Final = "127.0.0.1"
ACCEPT_BACKLOG: Final = 256
SHUTTING_DOWN: Final = "shutting down"
"""The reason in the goodbye of a process that stops."""

Wrapper = Callable[[asyncio.Protocol], asyncio.Protocol]
"""Puts TLS between a socket and its protocol."""


class LinkSet:
    """The links of one process, with shared limits, keepalive timer and shutdown.

    async with LinkSet(callbacks, limits) as links:
        port = await links.listen("127.0.0.1", 7400)
        link = await links.dial("127.0.0.1", 7401)
    """

    def __init__(
        self,
        callbacks: Callbacks,
        limits: LinkLimits | None = None,
        credentials: Credentials | None = None,
        open_socket: SocketSource | None = None,
    ) -> None:
        """With `credentials`, dials use TLS. With `open_socket`, they never use the network."""
        self._open_local_socket = open_socket
        self.limits, self.credentials = limits or LinkLimits(), credentials
        self.accepted: dict[Link, None] = {}
        """In connection order, like `dialed`."""
        self.dialed: dict[Link, None] = {}
        self._refusal = ""
        """Why dials fail, once the set is closed or abandoned."""
        self._callbacks = callbacks
        self._servers: list[Acceptor] = []
        self._timer: asyncio.TimerHandle | None = None
        self._emptied = asyncio.Event()

    async def __aenter__(self) -> LinkSet:
        self._loop, self._refusal = asyncio.get_running_loop(), ""
        self._last_heartbeat_at = self._loop.time()
        self._timer = self._loop.call_later(self.limits.ping_interval_ms / 1000, self._heartbeat)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close(SHUTTING_DOWN)

    async def listen(self, host: str = LOOPBACK, port: int = 0, tls: Wrapper | None = None) -> int:
        """Accept connections, each through `tls`, and return the port; 0 picks a free one."""

        def accept() -> asyncio.Protocol:
            link = self._create_accepted_link()
            return link if tls is None else tls(link)

        server = await accept_connections(accept, host, port, backlog=ACCEPT_BACKLOG)
        self._servers.append(server)
        return server.port

    async def accept(self, connected: socket.socket) -> None:
        """Serve one end of a socket pair like an accepted connection."""
        link = self._create_accepted_link()
        await self._loop.connect_accepted_socket(lambda: link, connected)
        if self._refusal:
            link.abort(self._refusal)

    async def dial(
        self, host: str, port: int, hello: Hello | None = None, callbacks: Callbacks | None = None
    ) -> Link:
        """Connect and return the link after `on_open`. `hello` and `callbacks` override the set's.

        Raises OSError if connecting fails, ConnectionError with the peer's reason if it refuses, or
        ProtocolViolation. If a connection was established, `on_lost` is called in these cases too.
        """
        if self.credentials is not None:
            try:
                return await self._dial(host, port, hello, callbacks, self.credentials.dial)
            except PeerWithoutTls:
                if not self.credentials.allows_plaintext:
                    raise
        return await self._dial(host, port, hello, callbacks, lambda link: link)

    async def _dial(
        self, host: str, port: int, hello: Hello | None, callbacks: Callbacks | None, wrap: Wrapper
    ) -> Link:
        self._require_open()
        is_decided = asyncio.Event()
        callbacks = self._wrap_for_close(callbacks or self._callbacks)
        link = Link(
            self._wrap_for_dial(callbacks, is_decided, hello),
            self.limits,
            dialing=True,
            among=self.dialed,
        )
        try:
            async with asyncio.timeout(self.limits.handshake_timeout_ms / 1000):
                await self._connect(link, host, port, wrap)
                self._require_open()  # `close` cannot see a link that is still connecting
                await is_decided.wait()
        except BaseException as error:
            is_connected = link in self.dialed
            if is_connected:
                link.abort("the connection attempt was abandoned")
            if isinstance(error, UnicodeError):  # a label that is empty or too long
                raise OSError(f"invalid host name: {error}") from error
            if isinstance(error, TimeoutError) and is_connected:
                limit_ms = self.limits.handshake_timeout_ms
                raise TimeoutError(
                    f"connected, but got no handshake within {limit_ms} ms"
                ) from error
            raise
        if link.their_hello is not None:
            return link
        if link.violation is not None:
            raise copy(link.violation)  # The link's own would get a traceback that refers to it.
        raise ConnectionError(link.reason or "the other side left during the handshake")

    def abandon(self) -> None:
        """Release the dialed sockets without a goodbye or the event loop, and stop dialing.

        A forked child shares its parent's sockets and epoll set, so closing the transports would
        disturb the parent. Each descriptor is pointed at an unconnected socket instead.
        """
        self._refusal = "the connection was abandoned"
        with socket.socket() as unconnected:
            for link in self.dialed:
                if (descriptor := link.fileno()) >= 0:
                    os.dup2(unconnected.fileno(), descriptor, inheritable=False)

    async def close(self, reason: str) -> None:
        """Close every link gracefully and wait for it, bounded by the goodbye timeout.

        Later dials fail. If this call is cancelled, the remaining links are aborted.
        """
        self._refusal = f"no longer connecting: {reason}"
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        try:
            await self._close_gracefully(reason)
        except asyncio.CancelledError:
            for server in self._servers:
                server.close()
            for link in [*self.accepted, *self.dialed]:
                link.abort(reason)
            raise
        self._servers.clear()

    async def _close_gracefully(self, reason: str) -> None:
        for server in self._servers:
            await server.stop()
        while self.accepted or self.dialed:
            for link in [*self.accepted, *self.dialed]:
                link.close(reason)
            self._emptied.clear()
            # Repeat to catch connections that were still being established.
            async with grace_period(self.limits.goodbye_timeout_ms / 1000):
                await self._emptied.wait()
        for server in self._servers:
            await server.wait_closed()

    def _create_accepted_link(self) -> Link:
        callbacks = self._wrap_for_close(self._callbacks)
        return Link(callbacks, self.limits, dialing=False, among=self.accepted)

    def _require_open(self) -> None:
        if self._refusal:
            raise ConnectionError(self._refusal)

    async def _connect(self, link: Link, host: str, port: int, wrap: Wrapper) -> None:
        """Resolve `host` anew and try its addresses in turn. Each gets a share of the timeout, so
        one that drops packets does not hide the others."""
        addresses = [host] if self._open_local_socket else await _resolve(host, port)
        share_s = self.limits.handshake_timeout_ms / 1000 / len(addresses)
        failures: list[OSError] = []
        try:
            for address in addresses:
                try:
                    async with asyncio.timeout(share_s):
                        await self._open_socket(link, wrap(link), address, port)
                    return
                except OSError as error:
                    if link.address:  # it connected as the time ran out, and cannot be used twice
                        raise
                    failures.append(error)
            # A refusal says more than an unroutable IPv6 address.
            failures.sort(key=lambda error: not isinstance(error, ConnectionRefusedError))
            raise failures[0]
        finally:
            failures.clear()  # Their tracebacks refer to this frame.

    async def _open_socket(
        self, link: Link, protocol: asyncio.Protocol, address: str, port: int
    ) -> None:
        loop = asyncio.get_running_loop()
        try:
            if self._open_local_socket is None:
                await loop.create_connection(lambda: protocol, address, port)
            else:
                # If uvloop's `create_connection(sock=)` loses the peer at once, it leaves the
                # socket with a closed descriptor, whose number another file then gets.
                await loop.connect_accepted_socket(lambda: protocol, self._open_local_socket())
                link.address = format_address(address, port)
        except asyncio.CancelledError:
            # uvloop closes the socket without telling the protocol, even after `connection_made`.
            if link in self.dialed:
                loop.call_soon(protocol.connection_lost, None)
            raise

    def _wrap_for_dial(
        self, callbacks: Callbacks, is_decided: asyncio.Event, hello: Hello | None
    ) -> Callbacks:
        def on_open(link: Link, theirs: Hello) -> None:
            callbacks.on_open(link, theirs)
            is_decided.set()

        def on_lost(link: Link, reason: str | None) -> None:
            is_decided.set()
            callbacks.on_lost(link, reason)

        ours = callbacks.hello if hello is None else lambda _: hello
        return callbacks._replace(hello=ours, on_open=on_open, on_lost=on_lost)

    def _wrap_for_close(self, callbacks: Callbacks) -> Callbacks:
        """Return callbacks that also tell `close` when the last link is gone."""

        def on_lost(link: Link, reason: str | None) -> None:
            callbacks.on_lost(link, reason)
            if not self.accepted and not self.dialed:
                self._emptied.set()

        return callbacks._replace(on_lost=on_lost)

    def _heartbeat(self) -> None:
        """Run keepalives for all links from one timer, which keeps an idle process cheap."""
        interval_ms = self.limits.ping_interval_ms
        now = self._loop.time()
        # After a pause of this process, peers' messages are still unread. Count at most one
        # interval, so that the peers do not appear silent.
        elapsed_ms = min((now - self._last_heartbeat_at) * 1000, interval_ms)
        self._last_heartbeat_at = now
        for link in [*self.accepted, *self.dialed]:
            link.beat(elapsed_ms)
        self._shed_clients()
        self._timer = self._loop.call_later(interval_ms / 1000, self._heartbeat)

    def _shed_clients(self) -> None:
        """Disconnect the clients with the largest buffers until the total is within its limit."""
        buffered = {link: link.held_bytes for link in self.accepted if link.is_client}
        excess = sum(buffered.values()) - self.limits.clients_bytes_max
        for link in sorted(buffered, key=buffered.__getitem__, reverse=True):
            if excess <= 0:
                return
            link.abort("client buffers exceed clients_bytes_max, and this client's is the largest")
            excess -= buffered[link]


async def _resolve(host: str, port: int) -> list[str]:
    """Return the IP addresses of `host`, at least one. Raises OSError."""
    with suppress(ValueError):
        return [str(ipaddress.ip_address(host))]
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except RuntimeError as error:  # the resolver needs a thread, and the process may have none left
        raise OSError(f"cannot resolve {host}: {error}") from error
    return list(dict.fromkeys(str(address[0]) for *_, address in found))


def reason_of(error: BaseException) -> str:
    """Describe a connection error in a few words."""
    if isinstance(error, socket.gaierror):
        return f"the name is not known ({error.strerror})"
    if isinstance(error, ConnectionRefusedError) and error.errno:  # Windows may give it EINVAL.
        return "connection refused"
    if isinstance(error, OSError) and getattr(error, "winerror", None):  # `strerror` lacks these.
        return str(error.strerror).rstrip(".").lower()
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno).lower()
    if isinstance(error, TimeoutError):
        return str(error) or "no answer in time"
    return str(error) or type(error).__name__
