"""The listening sockets, the table of methods, and the limits that all connections share."""

import asyncio
import socket
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from importlib import import_module
from typing import Any

from grpc import StatusCode

from dynamo.toolkit.process.grace import grace_period
from dynamo.toolkit.process.listening import bind_sockets
from dynamo.toolkit.process.tasks import cancel_and_wait
from dynamo.wire.endpoints import Wrapper
from dynamo.wire.rpc.call import Call
from dynamo.wire.rpc.connection import ROUND_TRIP_S, Connection, log
from dynamo.wire.rpc.encoding import CallAborted
from dynamo.wire.rpc.grpcio.server import GrpcioServer
from dynamo.wire.rpc.options import GrpcOptions, choose_server

ACCEPT_RETRY_S = 0.1
"""The pause after a failed accept, for example for lack of file descriptors."""
STOP_POLL_S = 0.005
LAST_GOAWAY_S = 0.1
"""Time for grpcio to send its last frames to the clients that stay connected."""

TraceCall = Callable[[Mapping[bytes, bytes]], AbstractContextManager[None]]
"""Given a call's headers, returns the context in which its handler runs."""


class Listener:
    """A server to which generated `add_…Servicer_to_server` functions can add services."""

    def __init__(
        self,
        options: GrpcOptions,
        tls: Wrapper | None = None,
        trace: TraceCall | None = None,
        *,
        authenticate: Callable[[Call], None] = lambda call: None,
        intercept: Callable[[str, Any], Any] = lambda path, method: method,
    ) -> None:
        """`tls` wraps each new connection; it must offer `h2` through ALPN. `authenticate` raises
        CallAborted if a call lacks the credentials to send a large message. `intercept` replaces
        each handler as it is added.

        Raises InvalidRequest if the environment asks for a server that is unknown or missing.
        """
        self.server = choose_server()
        if self.server == "ngh2":  # load it now: an upgrade may replace the file before any call
            import_module("dynamo.wire.rpc.nghttp2.connection")
        if self.server == "grpcio":
            log.info("serving gRPC through grpcio, which is slower than ngh2")
        self.options, self.trace = options, trace
        self.authenticate, self.intercept = authenticate, intercept
        self._tls = tls
        self._methods: dict[bytes, Any] = {}
        self._open_calls = 0
        self._sockets: list[socket.socket] = []
        self._is_accepting = False
        self._clients: set[asyncio.Task[None]] = set()
        """One task per accepted socket, including those in a TLS handshake."""
        self._connections: set[Connection] = set()
        self._grpcio: GrpcioServer | None = None
        self._is_stopping = False

    def add_registered_method_handlers(self, service: str, methods: Mapping[str, Any]) -> None:
        """Serve these `grpc.RpcMethodHandler`s."""
        for name, method in methods.items():
            path = f"/{service}/{name}"
            self._methods[path.encode()] = self.intercept(path, method)

    def add_generic_rpc_handlers(self, handlers: Any) -> None:
        """Ignore the handlers: generated code also registers each of their methods by name."""

    def bind(self, host: str, port: int, *, is_shared: bool = False) -> int:
        """Listen, and return the port, which is chosen if it is 0. Raises OSError."""
        self._sockets = bind_sockets(host, port, is_shared=is_shared)
        try:
            self._grpcio = GrpcioServer(self) if self.server == "grpcio" else None
        except OSError:
            for listening in self._sockets:
                listening.close()
            raise
        return int(self._sockets[0].getsockname()[1])

    def serve(self) -> None:
        """Start accepting connections."""
        self._is_accepting = True
        for listening in self._sockets:
            listening.setblocking(False)
            self._watch(listening)

    async def stop(self, grace_s: float) -> None:
        """Stop listening, give open calls `grace_s` to finish, then close all connections.

        Unless `grace_s` is 0, it starts once the calls that are on their way have arrived.
        """
        self._is_stopping = True
        was_accepting, self._is_accepting = self._is_accepting, False
        for listening in self._sockets:
            with listening, suppress(OSError):
                if was_accepting:
                    asyncio.get_running_loop().remove_reader(listening.fileno())
                    for _ in range(socket.SOMAXCONN):
                        self._take(listening.accept()[0])  # Closing would reset the backlog.
        for connection in self._connections:
            connection.shut_down()
        async with grace_period(2 * ROUND_TRIP_S if grace_s else 0):
            while sum(c.has_last_call for c in self._connections) < len(self._clients):
                await asyncio.sleep(STOP_POLL_S)
        if self._clients:
            await asyncio.wait(self._clients, timeout=grace_s)
        if self._grpcio is not None:
            await self._grpcio.stop(min(grace_s, LAST_GOAWAY_S))
        await cancel_and_wait(*self._clients)

    def find_method(self, path: bytes) -> Any:
        """Return the handler for a request. Raises CallAborted."""
        method = self._methods.get(path)
        if method is None:
            raise CallAborted(StatusCode.UNIMPLEMENTED, "no such method; list them by reflection")
        return method

    def admit(self, call: Call) -> None:
        """Count a call until it closes. Raises CallAborted at the limit."""
        if self._open_calls >= self.options.calls_max + self.options.other_calls_max:
            problem = f"the server has {self._open_calls} calls in flight; retry with backoff"
            raise CallAborted(StatusCode.RESOURCE_EXHAUSTED, problem)
        self._open_calls += 1
        call.add_done_callback(self._release)

    def _release(self, call: Call) -> None:
        self._open_calls -= 1

    def _watch(self, listening: socket.socket) -> None:
        """Use a callback, because a cancelled `sock_accept` can drop an accepted connection."""
        if self._is_accepting:
            asyncio.get_running_loop().add_reader(listening.fileno(), self._accept, listening)

    def _accept(self, listening: socket.socket) -> None:
        try:
            self._take(listening.accept()[0])
        except BlockingIOError:
            return
        except OSError:
            loop = asyncio.get_running_loop()
            loop.remove_reader(listening.fileno())
            loop.call_later(ACCEPT_RETRY_S, self._watch, listening)

    def _take(self, client: socket.socket) -> None:
        if len(self._clients) >= self.options.connections_max:
            client.close()
        else:
            client.setblocking(False)
            task = asyncio.create_task(self._serve(client))
            self._clients.add(task)
            task.add_done_callback(self._clients.discard)

    def _build_connection(self) -> Connection:
        if self._grpcio is not None:
            return self._grpcio.build_connection()
        from dynamo.wire.rpc.nghttp2.connection import Ngh2Connection  # ngh2 may be absent.

        return Ngh2Connection(self)

    async def _serve(self, client: socket.socket) -> None:
        connection = self._build_connection()
        with suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            await connection.loop.connect_accepted_socket(
                lambda: self._tls(connection) if self._tls else connection, client
            )
        except OSError:
            return  # The transport has closed the socket.
        self._connections.add(connection)
        if self._is_stopping:
            connection.shut_down()
        try:
            await connection.monitor()
        finally:
            self._connections.remove(connection)
            if not connection.closed.is_set():
                connection.transport.abort()
