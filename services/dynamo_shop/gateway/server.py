"""Run the gateway on uvicorn until SIGTERM or Ctrl-C."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, NamedTuple, cast

import httptools
import structlog
import uvicorn
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from dynamo.toolkit.process.listening import bind_sockets, format_address
from dynamo.toolkit.process.signals import stop_signal
from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.gateway.app import create_app
from dynamo_shop.gateway.guard import HEAD_BYTES_MAX
from dynamo_shop.gateway.visit import Gateway
from dynamo_shop.runtime import tracing
from dynamo_shop.runtime.flags import follow_config
from dynamo_shop.runtime.hosting.process import ready_file

CONNECTIONS_MAX = 2048
HEAD_TIMEOUT_S = 10.0
GRACE_S = 10


class ListenOptions(NamedTuple):
    host: str = "127.0.0.1"
    port: int = 0
    trusted_proxies: Sequence[str] = ()
    ready_file: Path | None = None
    metrics_port: int | None = None


async def serve_gateway(gateway: Gateway, options: ListenOptions) -> None:
    """Serve until a signal. Raises CannotServe."""
    log, stop = structlog.get_logger(), stop_signal()
    async with AsyncExitStack() as stack:
        stack.enter_context(tracing.configure("gateway"))
        await stack.enter_async_context(gateway.peers)
        if options.metrics_port is not None:
            stack.enter_context(gateway.metrics.serve_http(options.host, options.metrics_port))
        for work in (
            gateway.load.run(),
            gateway.revocations.run(),
            follow_config(gateway.flags, gateway.peers),
        ):
            stack.callback(asyncio.create_task(work).cancel)
        port = await stack.enter_async_context(listen(gateway, options))
        with ready_file(options.ready_file, options.host, port):
            log.info("serving", host=options.host, port=port)
            await stop
        log.info("stopping")


@asynccontextmanager
async def listen(gateway: Gateway, options: ListenOptions) -> AsyncIterator[int]:
    """Serve HTTP within the context and yield the port. Raises CannotServe."""
    config = uvicorn.Config(
        create_app(gateway),
        http=_BoundedProtocol,
        ws="websockets-sansio",
        ws_max_size=HEAD_BYTES_MAX,
        lifespan="off",
        log_config=None,
        access_log=False,
        server_header=False,
        proxy_headers=bool(options.trusted_proxies),
        forwarded_allow_ips=list(options.trusted_proxies),
        limit_concurrency=CONNECTIONS_MAX,
        timeout_graceful_shutdown=GRACE_S,
    )
    config.load()
    try:
        listeners = bind_sockets(options.host, options.port)
    except OSError as error:
        cause = f"{error.strerror}; choose another --port or --host"
        address = format_address(options.host, options.port)
        raise CannotServe(f"{address} cannot be used: {cause}") from None
    with ExitStack() as stack:
        for listener in listeners:
            stack.enter_context(listener)
        server, port = _Server(config), listeners[0].getsockname()[1]
        serving = asyncio.create_task(server.serve(listeners))
        try:
            yield port
        finally:
            server.should_exit = True
            await serving


class _Server(uvicorn.Server):
    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave signals to the caller."""
        yield


class _JoiningTransport:
    """Sends a response's head with its body; uvicorn's separate write costs a packet."""

    def __init__(self, transport: asyncio.Transport, loop: asyncio.AbstractEventLoop) -> None:
        self._transport, self._loop, self._head = transport, loop, b""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def write(self, data: bytes) -> None:
        if not self._head and data[:9] == b"HTTP/1.1 " and data[-4:] == b"\r\n\r\n":
            self._head = data
            self._loop.call_soon(self._flush)  # there may be no body
        else:
            head, self._head = self._head, b""
            self._transport.write(head + data)

    def close(self) -> None:
        self._flush()
        self._transport.close()

    def _flush(self) -> None:
        head, self._head = self._head, b""
        if head and not self._transport.is_closing():
            self._transport.write(head)


class _PausingParser(httptools.HttpRequestParser):
    """Keeps the data that follows an ignored request to upgrade, whose body uvicorn drops."""

    is_upgrade_ignored: Callable[[], bool]
    unparsed: memoryview | None = None

    def feed_data(self, data: Any) -> None:
        try:
            super().feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            if not self.is_upgrade_ignored():
                raise
            self.unparsed = memoryview(data)[upgrade.args[0] :]


class _Http1Protocol(HttpToolsProtocol):
    """Ignores an `Upgrade` to anything but WebSocket (RFC 9110, section 7.8).

    httptools skips the body of such a request, so a new parser reads its head without that header.
    """

    parser: _PausingParser

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self._replace_parser()

    def data_received(self, data: bytes | memoryview) -> None:
        super().data_received(data)
        # uvicorn discards the parser after a CONNECT.
        while self.parser is not None and (rest := self.parser.unparsed) is not None:
            version = self.parser.get_http_version().encode()
            line = b"%b %b HTTP/%b\r\n" % (self.parser.get_method(), self.url, version)
            fields = [b"%b: %b\r\n" % each for each in self.headers if each[0] != b"upgrade"]
            self._replace_parser()
            super().data_received(b"".join((line, *fields, b"\r\n")))
            super().data_received(rest)

    def on_headers_complete(self) -> None:
        if not self._is_upgrade_ignored():
            super().on_headers_complete()

    def on_message_complete(self) -> None:
        if not self._is_upgrade_ignored():
            super().on_message_complete()

    def _is_upgrade_ignored(self) -> bool:
        is_offered = self.parser.should_upgrade() and self.parser.get_method() != b"CONNECT"
        return is_offered and not self._should_upgrade()

    def _unsupported_upgrade_warning(self) -> None:
        """A CONNECT is refused, which is no reason to log."""

    def _replace_parser(self) -> None:
        self.parser = _PausingParser(self)
        self.parser.is_upgrade_ignored = self._is_upgrade_ignored
        self.parser.set_dangerous_leniencies(lenient_data_after_close=True)  # as uvicorn does


class _BoundedProtocol(_Http1Protocol):
    """Closes a connection whose request head is too long or too slow; uvicorn bounds neither."""

    _head_timer: asyncio.TimerHandle | None = None
    _head_bytes = 0

    def connection_made(self, transport: Any) -> None:
        super().connection_made(cast(asyncio.Transport, _JoiningTransport(transport, self.loop)))
        self._expect_head()

    def connection_lost(self, exc: Exception | None) -> None:
        self._end_head()
        super().connection_lost(exc)

    def data_received(self, data: bytes | memoryview) -> None:
        super().data_received(data)
        if self._head_timer is not None:
            self._head_bytes += len(data)
            if self._head_bytes > 4 * HEAD_BYTES_MAX:  # the guard answers smaller ones with 431
                self.transport.close()

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self._expect_head()

    def on_headers_complete(self) -> None:
        self._end_head()
        super().on_headers_complete()

    def _expect_head(self) -> None:
        if self._head_timer is None:
            self._head_timer = self.loop.call_later(HEAD_TIMEOUT_S, self.transport.close)
            self._head_bytes = 0

    def _end_head(self) -> None:
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None
