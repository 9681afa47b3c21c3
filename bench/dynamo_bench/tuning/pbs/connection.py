"""A node connection that exposes each frame's send timestamp, which `Link` hides."""

import asyncio
from collections.abc import Callable
from typing import cast

from dynamo.wire import FrameDecoder, FrameEncoder, Hello, HelloDecoder, Message, encode_hello

HELLO = Hello("client", "dynamo-bench", b"")


class TimestampedConnection(asyncio.Protocol):
    """Calls `received(message, sent_ms)` for each message."""

    def __init__(self, received: Callable[[Message, float], None]) -> None:
        self._received = received
        self._hello_decoder: HelloDecoder | None = HelloDecoder()
        self._decoder, self._encoder = FrameDecoder(), FrameEncoder()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.write(encode_hello(HELLO))

    def data_received(self, data: bytes) -> None:
        if self._hello_decoder is not None:
            if self._hello_decoder.feed(data) is None:
                return
            data, self._hello_decoder = self._hello_decoder.rest, None
        messages = self._decoder.feed(data)
        stamp, cuts = self._decoder.stamp, dict(self._decoder.cuts)
        for at, message in enumerate(messages):
            stamp = cuts.get(at, stamp)
            self._received(message, stamp / 1000)

    @property
    def is_lost(self) -> bool:
        return self._transport.is_closing()

    def send(self, messages: list[Message]) -> None:
        """Send one frame without a timestamp, so that it is never shed as late.

        Does nothing on a closed connection.
        """
        if not self.is_lost:
            self._transport.writelines(self._encoder.frames(messages, False))

    def close(self) -> None:
        self._transport.close()
