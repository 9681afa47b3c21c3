"""The baseline's transport: msgpack messages, one write per event loop iteration.

A request is (number, verb, key, value) and a reply is (number, value). Only one side of a
connection sends requests, so messages need no type tag.
"""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any, cast

import msgpack

ReplyCallback = Callable[[Any], object]


STORE, FETCH, PUT, GET = range(4)
"""STORE and FETCH go to replicas, PUT and GET to coordinators. Ints are faster than an Enum."""


class Wire(asyncio.Protocol):
    """Either end of a connection. Passes the messages of each read to `received`, in order."""

    def __init__(self, received: Callable[[Wire, Iterator[Any]], None]) -> None:
        self._received = received
        self._loop = asyncio.get_running_loop()
        self._incoming = msgpack.Unpacker(strict_map_key=False, max_buffer_size=1 << 28)
        self._outgoing = msgpack.Packer(autoreset=False)
        self._flush_due = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.WriteTransport, transport)

    def data_received(self, data: bytes) -> None:
        self._incoming.feed(data)
        self._received(self, self._incoming)

    def send(self, message: tuple[Any, ...]) -> None:
        """Queue a message for the end of this loop tick."""
        self._outgoing.pack(message)
        if not self._flush_due:
            self._flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_due = False
        self._transport.write(self._outgoing.bytes())
        self._outgoing.reset()


class Requester:
    """The client end of a connection: matches replies to callbacks."""

    def __init__(self) -> None:
        self._waiting: dict[int, ReplyCallback] = {}
        self._number = 0

    async def connect(self, port: int) -> None:
        """Connect, retrying until the server listens."""
        loop = asyncio.get_running_loop()
        while True:
            try:
                _, self._wire = await loop.create_connection(
                    lambda: Wire(self._on_replies), "127.0.0.1", port
                )
                return
            except ConnectionRefusedError:
                await asyncio.sleep(0.02)

    def request(self, verb: int, key: bytes, value: bytes | None, done: ReplyCallback) -> None:
        """Send a request; `done` gets the reply's value."""
        self._number = number = self._number + 1
        self._waiting[number] = done
        self._wire.send((number, verb, key, value))

    def _on_replies(self, _: Wire, replies: Iterator[Any]) -> None:
        pop_callback = self._waiting.pop
        for number, value in replies:
            pop_callback(number)(value)
