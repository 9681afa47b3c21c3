"""The node's HTTP port: bounds its connections and hands them to aiohttp (see `routes`).

Importing aiohttp and the console would lengthen a node's start by half, so this module answers a
plain health check or an unknown path itself. The first scrape imports aiohttp and the Prometheus
client in a thread. The console's first request imports the console too.

Each connection serves one request. Receiving its head and sending the response each time out after
`TIMEOUT_S`. At `CONNECTIONS_MAX`, a new connection evicts the oldest.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable
from email.utils import formatdate
from http import HTTPStatus
from typing import TYPE_CHECKING, Self, cast

import structlog
lazy from prometheus_client import CollectorRegistry

from dynamo.security.guard import Guard
from dynamo.toolkit.process.listening import Acceptor, accept_connections
from dynamo.util.addresses import format_address
from dynamo.wire.endpoints import Wrapper
from dynamo.wire.wrong_protocol import HTTP_METHODS
from dynamo_node.api.http.health import NOT_FOUND, Checks, report_health
from dynamo_node.api.http.late_imports import INSTALLED
from dynamo_node.api.node_api import ServedNode
from dynamo_node.runtime.directory import CannotStart

if TYPE_CHECKING:
    from aiohttp.web import AppRunner

CONNECTIONS_MAX = 64
HEAD_BYTES_MAX = 32 << 10
"""A link of the console has up to 6 KiB for a percent-encoded key, and 12 KiB for a cursor."""
TIMEOUT_S = 5.0
_TEXT = "text/plain; charset=utf-8"
_HOST_HEADER = re.compile(rb"\r\nhost:", re.IGNORECASE)
_PLAIN_HEALTH_CHECK = re.compile(
    rb"GET /health(?:\?check=(?P<check>ready|local|live))? (?P<version>HTTP/1\.[01])\r\n"
    rb"(?:(?!(?i:content-length|transfer-encoding):)[A-Za-z0-9-]+:[\t -~]*\r\n)*\r\n"
)
_UNKNOWN_PATH = re.compile(rb"GET /(?!console|metrics|health)[^ %]* (?P<version>HTTP/1\.[01])\r\n")
_MONITORING = re.compile(rb"[A-Z]+ /(?:metrics|health)[ ?]")

log = structlog.get_logger()

MergeMetrics = Callable[[bytes], Awaitable[bytes]]
"""Adds the metrics of the node's other workers to the text of this one."""


class MetricsHttp:
    """The server returned by `start_metrics_http`."""

    def __init__(
        self,
        build_registry: Callable[[], CollectorRegistry],
        checks: Checks,
        timeout_s: float,
        connections_max: int,
        console_of: ServedNode | None,
        guard: Guard | None,
        requires_certificate: bool,
        merge_metrics: MergeMetrics | None = None,
    ) -> None:
        self._merge_metrics = merge_metrics
        self._build_registry = build_registry
        self.checks = checks
        self._console_of = console_of
        self._guard, self._requires_certificate = guard, requires_certificate
        self.timeout_s, self._connections_max = timeout_s, connections_max
        self._open: dict[asyncio.Transport, None] = {}
        self._server: Acceptor | None = None
        self._loading: dict[bool, asyncio.Task[AppRunner | None]] = {}
        """The applications, by whether they have the console."""

    @property
    def port(self) -> int:
        """The bound port, useful after listening on port 0."""
        assert self._server is not None, "the server was never started"
        return self._server.port

    async def listen(self, host: str, port: int, tls: Wrapper | None) -> Self:
        """Start. Raises OSError."""

        def accept() -> asyncio.Protocol:
            connection = _Connection(self)
            return connection if tls is None else tls(connection)

        self._server = await accept_connections(accept, host, port)
        return self

    async def stop(self) -> None:
        """Stop listening and abort open connections."""
        assert self._server is not None, "the server was never started"
        await self._server.stop()
        for transport in list(self._open):
            transport.abort()
        for runner in await asyncio.gather(*self._loading.values()):
            if runner is not None:
                await runner.cleanup()
        await self._server.wait_closed()

    def admit(self, transport: asyncio.Transport) -> None:
        """Count a new connection, evicting the oldest at the limit."""
        self._open[transport] = None
        if len(self._open) > self._connections_max:
            oldest = next(iter(self._open))
            self.release(oldest)
            oldest.abort()

    def release(self, transport: asyncio.Transport) -> None:
        """Stop counting a connection."""
        self._open.pop(transport, None)

    def load(self, head: bytes) -> "asyncio.Task[AppRunner | None]":
        """Start the application for a request's head, unless it runs already.

        The result is None if that failed; the next call retries.
        """
        has_console = self._console_of is not None and not _MONITORING.match(head)
        if has_console not in self._loading:
            starting = self._start_application(has_console=has_console)
            self._loading[has_console] = asyncio.create_task(starting)
        return self._loading[has_console]

    async def _start_application(self, *, has_console: bool) -> "AppRunner | None":
        try:
            await asyncio.to_thread(INSTALLED.load, "dynamo_node.api.http.routes")
            if has_console:
                await asyncio.to_thread(INSTALLED.load, "dynamo_node.api.console.app")
        except Exception as error:  # a broken library, or no descriptors or threads are left
            event = "cannot load the console" if has_console else "cannot load the HTTP server"
            log.error(event, reason=str(error))
            del self._loading[has_console]
            return None
        from dynamo_node.api.http.routes import start_application

        return await start_application(
            self._build_registry(),
            self.checks,
            self._console_of if has_console else None,
            self._guard,
            self._requires_certificate,
            HEAD_BYTES_MAX,
            self._merge_metrics,
        )


class _Connection(asyncio.Protocol):
    """Holds a connection until its request head is complete, then passes its events to aiohttp."""

    def __init__(self, server: MetricsHttp) -> None:
        self._server = server
        self._received = b""
        self._handler: asyncio.Protocol | None = None
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._server.admit(self._transport)
        self._start_timer()

    def connection_lost(self, exc: Exception | None) -> None:
        self._server.release(self._transport)
        self._stop_timer()
        if self._handler is not None:
            self._handler.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        if self._handler is not None:
            self._handler.data_received(data)
            return
        self._received += data
        if len(self._received) >= 4 and not self._received.startswith(HTTP_METHODS):
            self._refuse(HTTPStatus.BAD_REQUEST)  # Other protocols may never send a blank line.
        elif b"\r\n\r\n" in self._received[:HEAD_BYTES_MAX]:
            self._serve()
        elif len(self._received) >= HEAD_BYTES_MAX:
            self._refuse(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE)

    def eof_received(self) -> bool:
        """Still respond to a client that closes its half after the request, as netcat does."""
        return self._handler is not None and not self._transport.get_extra_info("sslcontext")

    def pause_writing(self) -> None:
        if self._handler is not None:
            self._handler.pause_writing()

    def resume_writing(self) -> None:
        if self._handler is not None:
            self._handler.resume_writing()

    def _serve(self) -> None:
        if health := _PLAIN_HEALTH_CHECK.fullmatch(self._received):
            check = self._server.checks[(health["check"] or b"ready").decode()]
            version = health["version"].decode()
            self._respond(*report_health(check), "application/json", version=version)
            return
        if unknown := _UNKNOWN_PATH.match(self._received):
            version = unknown["version"].decode()
            self._respond(HTTPStatus.NOT_FOUND, NOT_FOUND.encode(), _TEXT, version=version)
            return
        self._stop_timer()
        self._transport.pause_reading()
        self._server.load(self._received).add_done_callback(self._hand_over)

    def _hand_over(self, loading: "asyncio.Task[AppRunner | None]") -> None:
        if self._transport.is_closing() or loading.cancelled():
            return
        self._start_timer()
        runner = loading.result()
        if runner is None or runner.server is None:
            self._refuse(HTTPStatus.SERVICE_UNAVAILABLE, "; the node's log has the reason")
            return
        head, end, body = self._received.partition(b"\r\n\r\n")
        if not _HOST_HEADER.search(head):  # aiohttp requires it, but simple health checks omit it
            head += b"\r\nHost: "
        self._handler = runner.server()
        self._handler.connection_made(self._transport)
        self._transport.resume_reading()
        self._handler.data_received(head + end + body)

    def _refuse(self, status: HTTPStatus, remedy: str = "") -> None:
        body = f"{status.phrase.lower()}{remedy}\n".encode()
        self._respond(status, body, _TEXT)

    def _respond(
        self, status: HTTPStatus, body: bytes, content_type: str, *, version: str = "HTTP/1.1"
    ) -> None:
        head = f"{version} {status.value} {status.phrase}\r\nContent-Length: {len(body)}\r\n"
        head += f"Date: {formatdate(usegmt=True)}\r\nServer: dynamo-kv\r\n"
        head += f"Content-Type: {content_type}\r\nConnection: close\r\n\r\n"
        self._transport.write(head.encode() + body)
        self._transport.close()

    def _start_timer(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._server.timeout_s, self._transport.abort)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()


async def start_metrics_http(
    host: str,
    port: int,
    build_registry: Callable[[], CollectorRegistry],
    ready: Callable[[], bool],
    *,
    has_quorum: Callable[[], bool] = lambda: True,
    timeout_s: float = TIMEOUT_S,
    connections_max: int = CONNECTIONS_MAX,
    tls: Wrapper | None = None,
    requires_certificate: bool = False,
    console_of: ServedNode | None = None,
    guard: Guard | None = None,
    merge_metrics: MergeMetrics | None = None,
) -> MetricsHttp:
    """Serve /metrics and /health until `stop`. Raises CannotStart if the port cannot be used.

    /health reports `ready` and `has_quorum`; with `?check=local`, only `ready`.
    With `requires_certificate`, a TLS client that presented none may only get /health.
    With `console_of`, that node's console is served too.
    With `guard`, it authenticates the requests for /metrics that have no certificate.
    """
    checks = {"ready": lambda: ready() and has_quorum(), "local": ready, "live": lambda: True}
    server = MetricsHttp(
        build_registry,
        checks,
        timeout_s,
        connections_max,
        console_of,
        guard,
        requires_certificate,
        merge_metrics,
    )
    try:
        return await server.listen(host, port, tls)
    except OSError as error:
        address = format_address(host, port)
        raise CannotStart(
            f"{address} cannot be used for metrics: {error.strerror}; "
            "free the port or configure another"
        ) from error
