"""A minimal HTTP client for load. A general one would use more CPU time than the servers do.

A response without a Content-Length is taken to have no body.
"""

import asyncio
import re
from typing import cast

_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


class KeepAliveConnection[Response](asyncio.Protocol):
    """A connection with one request in flight."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._missing_bytes = 0
        """Of the body, once the head is complete."""
        self._loop = asyncio.get_running_loop()
        self._response: asyncio.Future[Response] | None = None

    def send(self, request: bytes) -> asyncio.Future[Response]:
        """Return the result of `parse`. Raises ConnectionError, and what `parse` raises."""
        if self.transport.is_closing():
            raise ConnectionResetError("the server closed the connection")
        self._response = self._loop.create_future()
        self.transport.write(request)
        return self._response

    def parse(self, head: bytes, body: bytes) -> Response:
        """Convert a complete response; the status is `head[9:12]`."""
        raise NotImplementedError

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._chunks.append(data)
        self._missing_bytes -= len(data)
        if self._missing_bytes > 0:
            return
        head, separator, body = b"".join(self._chunks).partition(b"\r\n\r\n")
        length, response = _LENGTH.search(head), self._response
        self._missing_bytes = int(length[1]) - len(body) if separator and length else 0
        if not separator or self._missing_bytes > 0:
            return
        self._chunks = []
        if response is not None and not response.done():
            try:
                response.set_result(self.parse(head, body))
            except Exception as error:
                response.set_exception(error)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._response is not None and not self._response.done():
            self._response.set_exception(ConnectionResetError("the server closed the connection"))
