"""A transport without a socket, and a protocol that records what it receives."""

import asyncio
from collections.abc import Iterable
from typing import Any


class MemoryTransport(asyncio.Transport):
    """Collects what `protocol` writes. Closing it needs a running event loop."""

    def __init__(self, protocol: asyncio.Protocol) -> None:
        super().__init__({"peername": ("127.0.0.1", 1), "sockname": ("127.0.0.1", 7400)})
        self.protocol, self.sent = protocol, bytearray()
        self._is_closing = self._has_sent_eof = False
        protocol.connection_made(self)

    def receive(self, data: bytes) -> None:
        """Pass bytes to the protocol, as a socket would."""
        if data and not self._is_closing:
            self.protocol.data_received(data)

    def take(self, size: int) -> bytes:
        """Remove and return the first bytes that were sent."""
        data = bytes(self.sent[:size])
        del self.sent[:size]
        return data

    def write(self, data: Any) -> None:
        assert not self._has_sent_eof, "a real transport raises on a write after write_eof"
        if not self._is_closing:
            self.sent += data

    def writelines(self, list_of_data: Iterable[Any]) -> None:
        self.write(b"".join(list_of_data))

    def get_write_buffer_size(self) -> int:
        return 0

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._has_sent_eof = True

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        if not self._is_closing:
            self._is_closing = True
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    abort = close


class RecordingProtocol(asyncio.Protocol):
    """Stays open after the peer's EOF."""

    def __init__(self) -> None:
        self.received, self.eofs = b"", 0
        self.lost: list[Exception | None] = []

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.received += data

    def eof_received(self) -> bool:
        self.eofs += 1
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.append(exc)
