"""A minimal keep-alive HTTP client.

It shares the cores with the shop, and a general client costs more CPU than a shed request does. It
relies on the gateway's responses always having a Content-Length.
"""

import asyncio
import json
import re
import time
from typing import Any, NamedTuple
from urllib.parse import urlsplit

TIMEOUT_S = 15.0
IDLE_S = 3.0
"""Below the time after which the gateway closes an idle connection."""
NO_RESPONSE = 0

_LENGTH = re.compile(rb"content-length: (\d+)")


class Reply(NamedTuple):
    status: int
    """NO_RESPONSE after a timeout or a broken connection."""
    body: bytes

    def parse(self) -> Any:
        return json.loads(self.body)


class HttpClient:
    def __init__(self, url: str) -> None:
        self._address = urlsplit(url)
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter, float]] = []

    async def send(self, line: str, body: object = None, token: str = "", key: str = "") -> Reply:
        """Send a request such as `GET /api/cart`, with a bearer token and an Idempotency-Key."""
        content = "" if body is None else json.dumps(body)
        head = f"{line} HTTP/1.1\r\nhost: {self._address.netloc}\r\n"
        if content:
            head += f"content-type: application/json\r\ncontent-length: {len(content)}\r\n"
        if token:
            head += f"authorization: Bearer {token}\r\n"
        if key:
            head += f"idempotency-key: {key}\r\n"
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await self._exchange(f"{head}\r\n{content}".encode())
        except (OSError, EOFError):
            return Reply(NO_RESPONSE, b"")

    def close(self) -> None:
        while self._idle:
            self._idle.pop()[1].close()

    async def _exchange(self, request: bytes) -> Reply:
        if self._idle and time.monotonic() - self._idle[-1][2] > IDLE_S:
            self.close()
        if self._idle:
            reader, writer, _ = self._idle.pop()
        else:
            reader, writer = await asyncio.open_connection(
                self._address.hostname, self._address.port
            )
        try:
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            length = _LENGTH.search(head)
            body = await reader.readexactly(int(length[1]) if length else 0)
        except BaseException:
            writer.close()
            raise
        if b"connection: close" in head:
            writer.close()
        else:
            self._idle.append((reader, writer, time.monotonic()))
        return Reply(int(head[9:12]), body)
