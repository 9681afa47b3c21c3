"""Listening sockets for every server. Either wildcard address covers both IP versions.

Each version has a socket of its own, so an IPv4 client never appears as `::ffff:a.b.c.d` to access
rules, rate limits or the audit log.
"""

import asyncio
import errno
import ipaddress
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any, Self

from dynamo.util.addresses import format_address

__all__ = [
    "Acceptor",
    "accept_connections",
    "bind_sockets",
    "describe_loopback_name",
    "format_address",
    "resolve_ips",
]

PORT_ATTEMPTS = 8
"""A port that the kernel picks for the first address may be in use on another."""

_WILDCARDS = ("", "0.0.0.0", "::")
_NOT_LOCAL = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


def bind_sockets(host: str, port: int, *, is_shared: bool = False) -> list[socket.socket]:
    """Listen on each local address of `host`, all on one port; 0 picks one. Raises OSError.

    If `is_shared`, other processes may do the same, and Linux deals the connections among them.
    """
    name = None if host in _WILDCARDS else host
    found = socket.getaddrinfo(name, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    addresses = list(dict.fromkeys((family, address) for family, *_, address in found))
    for _ in range(PORT_ATTEMPTS - 1 if port == 0 else 0):
        try:
            return _bind_all(host, addresses, port, is_shared)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return _bind_all(host, addresses, port, is_shared)


def resolve_ips(host: str) -> list[str]:
    """Return the IP addresses of `host`, sorted; none for a wildcard or an unknown name."""
    if host in _WILDCARDS:
        return []
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return []  # Binding reports it.
    return sorted({str(address[0]) for *_, address in found})


def describe_loopback_name(host: str) -> str | None:
    """Return a warning if `host` is a name that resolves only to loopback. It may block on DNS.

    Debian and Ubuntu map a machine's own name to 127.0.1.1. Listening on every interface instead
    could expose a server to a public network, so that choice is left to the operator.
    """
    if host.rpartition(".")[2] == "localhost":
        return None
    ips = resolve_ips(host)
    if not ips or host in ips or not all(ipaddress.ip_address(ip).is_loopback for ip in ips):
        return None
    return f"{host} resolves to {', '.join(ips)} on this machine, so no other machine can connect"


class Acceptor:
    """The asyncio servers of one host and port."""

    def __init__(self, servers: Sequence[asyncio.Server]) -> None:
        self._servers = servers
        self.sockets = [each for server in servers for each in server.sockets]
        self.port: int = self.sockets[0].getsockname()[1]

    def close(self) -> None:
        """Stop listening. Accepted connections stay open."""
        for server in self._servers:
            server.close()

    async def stop(self) -> None:
        """Like `close`, but first let every accepted connection reach its protocol.

        Unlike uvloop, asyncio takes two turns for that, and leaks the socket if closed meanwhile.
        """
        loop = asyncio.get_running_loop()
        try:
            if isinstance(loop, asyncio.SelectorEventLoop):
                for each in [each for server in self._servers for each in server.sockets]:
                    loop.remove_reader(each.fileno())
                await asyncio.sleep(0)
                await asyncio.sleep(0)
        finally:
            self.close()

    async def wait_closed(self) -> None:
        for server in self._servers:
            await server.wait_closed()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.stop()
        await self.wait_closed()


async def accept_connections(
    create_protocol: Callable[[], asyncio.BaseProtocol],
    host: str,
    port: int,
    *,
    is_shared: bool = False,
    **options: Any,
) -> Acceptor:
    """Like `loop.create_server`, on the sockets of `bind_sockets`. Raises OSError."""
    loop, servers = asyncio.get_running_loop(), []
    with ExitStack() as opened:
        bound = bind_sockets(host, port, is_shared=is_shared)
        for each in [opened.enter_context(each) for each in bound]:
            servers.append(await loop.create_server(create_protocol, sock=each, **options))
            opened.callback(servers[-1].close)
        opened.pop_all()
    return Acceptor(servers)


def _bind_all(
    host: str,
    addresses: Sequence[tuple[socket.AddressFamily, tuple[Any, ...]]],
    port: int,
    is_shared: bool,
) -> list[socket.socket]:
    sockets: list[socket.socket] = []
    with ExitStack() as opened:
        for family, (ip, _, *scope) in addresses:
            try:
                sockets.append(opened.enter_context(_listen(family, (ip, port, *scope), is_shared)))
            except OSError as error:
                if error.errno in _NOT_LOCAL:
                    continue
                raise
            port = sockets[-1].getsockname()[1]
        opened.pop_all()
    if not sockets:
        raise OSError(errno.EADDRNOTAVAIL, f"{host} is not an address of this machine")
    return sockets


def _listen(
    family: socket.AddressFamily, address: tuple[Any, ...], is_shared: bool
) -> socket.socket:
    # asyncio turns Nagle's algorithm off only if the socket names its protocol.
    listener = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_shared:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listener.bind(address)
        listener.listen(socket.SOMAXCONN)
    except OSError:
        listener.close()
        raise
    return listener
