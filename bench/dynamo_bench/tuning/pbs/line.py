"""A bare connection to a node that tells of each message when its frame was sent."""

import asyncio
from collections.abc import Callable
from typing import cast

from dynamo.wire import FrameDecoder, FrameEncoder, Hello, HelloDecoder, Message, encode_hello

HELLO = Hello("client", "dynamo-bench", b"")


class Line(asyncio.Protocol):
    """One of them. A `Link` keeps the stamps to itself."""

    def __init__(self, received: Callable[[Message, float], None]) -> None:
        self._received = received
        self._greeter: HelloDecoder | None = HelloDecoder()
        self._decoder, self._encoder = FrameDecoder(), FrameEncoder()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Introduce ourselves; the node takes what follows at once."""
        self._transport = cast(asyncio.Transport, transport)
        self._transport.write(encode_hello(HELLO))

    def data_received(self, data: bytes) -> None:
        """Hand on what arrives, in order."""
        if self._greeter is not None:
            if self._greeter.feed(data) is None:
                return
            data, self._greeter = self._greeter.rest, None
        messages = self._decoder.feed(data)
        stamp, cuts = self._decoder.stamp, dict(self._decoder.cuts)
        for at, message in enumerate(messages):
            stamp = cuts.get(at, stamp)
            self._received(message, stamp / 1000)

    @property
    def is_lost(self) -> bool:
        """Whether nobody listens any more."""
        return self._transport.is_closing()

    def send(self, messages: list[Message]) -> None:
        """One frame; it says nothing of when it was sent, so no node takes it for late. Nothing on
        a line that is lost: who waits for an answer sees that there is none."""
        if not self.is_lost:
            self._transport.writelines(self._encoder.frames(messages, False))

    def close(self) -> None:
        """The end."""
        self._transport.close()
