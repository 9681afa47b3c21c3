"""An HTTP/1.1 server on llhttp (`httptools`), with a bound on everything that a client can fill.

A connection handles one request at a time. It stops reading while further requests wait or while
the client does not take its responses.
"""

import asyncio
import ssl
from collections import deque
from contextlib import suppress
from typing import cast

import httptools

from dynamo.toolkit.process import real_time as time
from dynamo.toolkit.process.listening import accept_connections, format_address
from dynamo_ddb.errors import (
    DynamoDBError,
    SerializationException,
    ServiceUnavailable,
    ValidationException,
)
from dynamo_ddb.http.messages import Handler, Request, Response, build_error_response, encode_head

BODY_BYTES_MAX = 16 << 20
"""DynamoDB's limit."""
HEAD_BYTES_MAX = 64 << 10
BUFFERED_BYTES_MAX = 32 << 20
"""Bodies of all unanswered requests. Beyond it, large requests get 503, which SDKs retry."""
UNSENT_BYTES_MAX = 16 << 20
"""Responses that clients have not taken. Beyond it, those that stalled for STALL_S are dropped."""
STALL_S = 2.0
SMALL_BODY_BYTES = 16 << 10
"""A body up to this size is always admitted, so that stalled uploads cannot block everything."""
CONNECTIONS_MAX = 900
"""Fits the common limit of 1,024 open files. At the bound the longest idle connection is closed."""
IDLE_TIMEOUT_S = 300.0
"""Longer than SDKs keep idle connections, so that they close first."""
TRANSFER_TIMEOUT_S = 30.0
"""For receiving one request or sending one response."""
LINGER_S = 2.0
"""How long a refused request is read and discarded, so that the client gets the response."""
DRAIN_TIMEOUT_S = 10.0
_CLOSE_TIMEOUT_S = 0.5
"""Clients do not read their pooled connections, so they never confirm the end of a TLS session."""
_EXPIRY_INTERVAL_S = 1.0

_Waiting = tuple[Request, bytes]
"""A complete request, with the `Connection` header of its response."""


class HttpServer:
    """Passes each request to `handler`, which must not raise."""

    def __init__(self, handler: Handler) -> None:
        self.handler = handler
        self.connections: set[_Connection] = set()
        self.tasks: set[asyncio.Task[None]] = set()
        self.buffered_bytes = 0
        self.is_stopping = False

    async def start(
        self, host: str, port: int, tls: ssl.SSLContext | None = None, *, is_shared: bool = False
    ) -> int:
        """Listen, and return the port, which other workers may share. Raises OSError."""
        self._listener = await accept_connections(
            lambda: _Connection(self),
            host,
            port,
            is_shared=is_shared,
            backlog=CONNECTIONS_MAX,
            ssl=tls,
            ssl_handshake_timeout=5.0 if tls else None,
        )
        self._expire_connections()
        return self._listener.port

    async def stop(self) -> None:
        """Stop listening, answer the requests in progress, and close all connections."""
        self.is_stopping = True
        await self._listener.stop()
        self._expiry.cancel()
        limit_s = time.monotonic() + DRAIN_TIMEOUT_S
        deadline_s = time.monotonic() + _CLOSE_TIMEOUT_S
        while time.monotonic() < deadline_s and (self.connections or self.tasks):
            idle = [each for each in self.connections if each.is_idle]
            if self.tasks or len(idle) < len(self.connections):
                deadline_s = min(time.monotonic() + _CLOSE_TIMEOUT_S, limit_s)
            for connection in idle:
                if not connection.transport.is_closing():
                    connection.transport.close()
            await asyncio.sleep(0.005)
        for connection in list(self.connections):
            connection.transport.abort()
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)

    def admit(self, connection: _Connection) -> bool:
        """Register a connection, unless the server is full of busy ones."""
        if len(self.connections) >= CONNECTIONS_MAX:
            waiting = [each for each in self.connections if not each.is_handling]
            if not waiting:
                return False
            oldest = min(waiting, key=lambda each: each.deadline_s)
            self.connections.discard(oldest)
            oldest.transport.abort()
        self.connections.add(connection)
        return True

    def _expire_connections(self) -> None:
        now_s = time.monotonic()
        unsent = sum(each.transport.get_write_buffer_size() for each in self.connections)
        for connection in list(self.connections):
            is_stalled = connection.has_stalled(now_s) and unsent > UNSENT_BYTES_MAX
            if is_stalled or (connection.deadline_s < now_s and not connection.is_handling):
                connection.transport.abort()
        loop = asyncio.get_running_loop()
        self._expiry = loop.call_later(_EXPIRY_INTERVAL_S, self._expire_connections)


class _Refused(Exception):
    """Stops the parser."""

    def __init__(self, status: int, error: DynamoDBError) -> None:
        self.response = build_error_response(error, status)


class _Connection(asyncio.Protocol):
    """The `on_` methods are the parser's callbacks."""

    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._parser: httptools.HttpRequestParser | None = httptools.HttpRequestParser(self)
        self._url = b""
        self._headers: dict[bytes, bytes] = {}
        self._chunks: list[bytes] = []
        self._received_bytes = self._body_bytes = 0
        self._waiting: deque[_Waiting] = deque()
        self._unsent_bytes, self._progressed_s = 0, 0.0
        self._refusal: Response | None = None
        self._task: asyncio.Task[None] | None = None
        """Set while a request is handled."""
        self._idle: tuple[asyncio.Task[None], asyncio.Future[_Waiting | None]] | None = None
        """The same task between requests, and what wakes it. That is cheaper than a new task."""
        self._is_read_paused = self._is_write_paused = self._has_eof = False
        self.deadline_s = time.monotonic() + TRANSFER_TIMEOUT_S

    @property
    def is_handling(self) -> bool:
        return self._task is not None

    @property
    def is_idle(self) -> bool:
        return not (self._task or self._waiting or self._received_bytes or self._is_write_paused)

    def has_stalled(self, now_s: float) -> bool:
        """Return whether the client has taken nothing of its response for STALL_S."""
        unsent = self.transport.get_write_buffer_size()
        if not unsent or unsent != self._unsent_bytes:
            self._unsent_bytes, self._progressed_s = unsent, now_s
        return now_s - self._progressed_s > STALL_S

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        host, port, *_ = transport.get_extra_info("peername") or ("", 0)
        self._address = format_address(host, port)
        if not self._server.admit(self):
            self.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        # A running handler finishes: cancelling it would leave a transaction to recovery.
        self._server.connections.discard(self)
        self._stop_parsing()
        self._server.buffered_bytes -= sum(len(request.body) for request, _ in self._waiting)
        self._waiting.clear()
        if self._idle is not None and not self._idle[1].done():
            # A cancelled task's traceback would keep the TLS buffers until the next collection.
            self._idle[1].set_result(None)

    def eof_received(self) -> bool:
        self._has_eof = True
        is_tls = self.transport.get_extra_info("sslcontext") is not None
        return not is_tls and (self.is_handling or bool(self._waiting))

    def pause_writing(self) -> None:
        self._is_write_paused = True
        self.deadline_s = time.monotonic() + TRANSFER_TIMEOUT_S

    def resume_writing(self) -> None:
        self._is_write_paused = False
        self.deadline_s = time.monotonic() + IDLE_TIMEOUT_S
        self._proceed()

    def data_received(self, data: bytes) -> None:
        if self._parser is None:
            return
        is_first = not self._received_bytes
        self._received_bytes += len(data)
        try:
            self._parse(self._parser, data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            if isinstance(error.__context__, _Refused):
                self._refuse(error.__context__.response)
            else:
                problem = SerializationException(f"The request is not valid HTTP/1.1: {error}")
                self._refuse(build_error_response(problem))
        if self._received_bytes:
            # Chunk headers count as well, hence the share of the body.
            if self._received_bytes - self._body_bytes > HEAD_BYTES_MAX + self._body_bytes:
                too_long = ValidationException(f"The headers exceed {HEAD_BYTES_MAX} bytes")
                self._refuse(build_error_response(too_long, 431))
            elif is_first:
                self.deadline_s = time.monotonic() + TRANSFER_TIMEOUT_S
        self._proceed()

    def _parse(self, parser: httptools.HttpRequestParser, data: bytes | memoryview) -> None:
        """Ignore `Upgrade` (RFC 9110, section 7.8). httptools skips the body of a request that
        has it, so a new parser reads the head again without that header."""
        while True:
            try:
                return parser.feed_data(data)
            except httptools.HttpParserUpgrade as upgrade:
                if parser.get_method() == b"CONNECT":
                    raise
                data = memoryview(data)[upgrade.args[0] :]
            version, headers = parser.get_http_version().encode(), self._headers
            line = b"%b %b HTTP/%b\r\n" % (parser.get_method(), self._url, version)
            self._url, self._headers = b"", {b"upgrade": headers.pop(b"upgrade", b"")}  # if signed
            self._parser = parser = httptools.HttpRequestParser(self)
            parser.feed_data(line + b"".join(b"%b: %b\r\n" % each for each in headers.items()))
            parser.feed_data(b"\r\n")

    def on_url(self, url: bytes) -> None:
        self._url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        name, headers = name.lower(), self._headers
        headers[name] = headers[name] + b"," + value if name in headers else value

    def on_headers_complete(self) -> None:
        if self._parser is not None and self._parser.should_upgrade():
            return
        length = self._headers.get(b"content-length", b"")
        if len(length) > 7 and int(length) > BODY_BYTES_MAX:
            raise _refuse_large_body()
        if b"expect" in self._headers and self._task is None and not self._waiting:
            self.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def on_body(self, chunk: bytes) -> None:
        self._chunks.append(chunk)
        self._body_bytes += len(chunk)
        self._server.buffered_bytes += len(chunk)
        if self._body_bytes > SMALL_BODY_BYTES:
            if self._body_bytes > BODY_BYTES_MAX:
                raise _refuse_large_body()
            if self._server.buffered_bytes > BUFFERED_BYTES_MAX:
                raise _Refused(503, ServiceUnavailable("Too many large requests at once; retry"))
            if len(self._chunks) > 1024:  # Tiny chunks cost more memory than their bytes.
                self._chunks = [b"".join(self._chunks)]

    def on_message_complete(self) -> None:
        parser = self._parser
        assert parser is not None
        if parser.should_upgrade():
            return
        body = b"".join(self._chunks)
        request = Request(parser.get_method(), self._url, self._headers, body, self._address)
        if not parser.should_keep_alive():
            connection = _CLOSE
        else:
            connection = _KEEP_ALIVE if b"connection" in self._headers else b""
        self._waiting.append((request, connection))
        self._url, self._headers, self._chunks = b"", {}, []
        self._received_bytes = self._body_bytes = 0

    def _refuse(self, response: Response) -> None:
        self._refusal = response
        self._stop_parsing()

    def _stop_parsing(self) -> None:
        self._server.buffered_bytes -= self._body_bytes
        self._parser, self._chunks, self._headers = None, [], {}
        self._received_bytes = self._body_bytes = 0

    def _proceed(self) -> None:
        if self._task is None and not self._is_write_paused:
            if self._waiting:
                self._start(self._waiting.popleft())
            elif self._refusal is not None:
                self._send_refusal(self._refusal)
            elif self._has_eof:
                self.transport.close()
        if bool(self._waiting) != self._is_read_paused and not self.transport.is_closing():
            self._is_read_paused = not self._is_read_paused
            if self._is_read_paused:
                self.transport.pause_reading()
            else:
                self.transport.resume_reading()

    def _send_refusal(self, response: Response) -> None:
        self._refusal, self._received_bytes = None, 1  # Not idle while it lingers.
        self.deadline_s = time.monotonic() + LINGER_S
        if not self.transport.is_closing():
            self.transport.write(encode_head(response, _CLOSE) + response.body)
            with suppress(NotImplementedError, OSError):  # TLS has no half-close.
                self.transport.write_eof()

    def _start(self, waiting: _Waiting) -> None:
        idle, self._idle = self._idle, None
        if idle is None or idle[0].done() or idle[1].done():
            self._task = self._loop.create_task(self._serve(waiting))
        else:
            self._task = idle[0]
            idle[1].set_result(waiting)
        self._server.tasks.add(self._task)

    async def _serve(self, waiting: _Waiting | None) -> None:
        server, task = self._server, cast("asyncio.Task[None]", self._task)
        while waiting is not None:
            request, connection = waiting
            try:
                response = await server.handler(request)
            finally:
                server.buffered_bytes -= len(request.body)
                server.tasks.discard(task)
                self._task = None
            if self.transport.is_closing():
                return
            wake: asyncio.Future[_Waiting | None] = self._loop.create_future()
            self._idle = task, wake
            self._respond(request, response, connection)
            del request, response, waiting  # an idle connection holds no bodies
            if wake.done():  # pipelined requests must let other connections run
                await asyncio.sleep(0)
            waiting = await wake
            del wake

    def _respond(self, request: Request, response: Response, connection: bytes) -> None:
        transport = self.transport
        if self._server.is_stopping:
            connection = _CLOSE
        timeout_s = TRANSFER_TIMEOUT_S if self._received_bytes else IDLE_TIMEOUT_S
        self.deadline_s = time.monotonic() + timeout_s
        head = encode_head(response, connection)
        transport.writelines((head,) if request.method == b"HEAD" else (head, response.body))
        if connection is _CLOSE:
            transport.close()
        else:
            self._proceed()


_CLOSE = b"Connection: close\r\n"
_KEEP_ALIVE = b"Connection: keep-alive\r\n"


def _refuse_large_body() -> _Refused:
    return _Refused(413, ValidationException(f"The request exceeds {BODY_BYTES_MAX} bytes"))
