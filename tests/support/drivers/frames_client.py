"""A raw native-protocol client that can send malformed input to a test's node."""

import asyncio
import time
from itertools import count
from types import TracebackType
from typing import Any

import msgpack

from dynamo.messages.batch import CONTENTION_NOTICE
from dynamo.messages.kv import (
    CLUSTER_REQUEST,
    GET,
    PUT,
    REPLICA_GET,
    ClusterRequest,
    Get,
    Put,
    ReplicaGet,
    ReplicaRecord,
)
from dynamo.messages.registry import Message, parse
from dynamo.model.keys import item_key
from dynamo.model.types import TableId
from dynamo.records.codec import decode_record, live_payloads
from dynamo.records.record import operation_id
from dynamo.ring import partition_of, token_of
from dynamo.wire import FrameDecoder, FrameEncoder, Hello, HelloDecoder, Refusal, encode_hello
from dynamo.wire.frames import FRAME_FORMAT
from dynamo.wire.link import KIND_GOODBYE, KIND_PING, KIND_PONG
from dynamo_client._cluster.view import parse_view

ANSWER_S = 30.0
CART, SESSION, CATALOG = TableId(1), TableId(2), TableId(3)
CLIENT = Hello("client", "a test", b"")


def framed(body: bytes, form: int = FRAME_FORMAT) -> bytes:
    """Wrap arbitrary bytes in a frame without a send time."""
    return (9 + len(body)).to_bytes(4, "big") + bytes((form, *bytes(8))) + body


class FramesClient:
    """One connection. Pings are answered only while the caller awaits a message."""

    def __init__(self, port: int, hello: Hello | None = CLIENT) -> None:
        """With `hello=None`, skip the handshake."""
        self._port, self._hello = port, hello
        self._decoder, self._encoder = FrameDecoder(), FrameEncoder()
        self._waiting: list[tuple[Any, ...]] = []
        self._ids, self._partitions = count(1), 0
        self.theirs: Hello | Refusal | None = None

    async def __aenter__(self) -> FramesClient:
        self._reader, self._writer = await asyncio.open_connection("127.0.0.1", self._port)
        if self._hello is not None:
            self._writer.write(encode_hello(self._hello))
            self.theirs, rest = await self.greeting()
            self._waiting += self._decoder.feed(rest)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._writer.transport.abort()

    async def greeting(self) -> tuple[Hello | Refusal | None, bytes]:
        """Return the node's handshake, or None at EOF, and the bytes after it."""
        decoder = HelloDecoder()
        async with asyncio.timeout(ANSWER_S):
            while data := await self._reader.read(1 << 16):
                if (theirs := decoder.feed(data)) is not None:
                    return theirs, decoder.rest
        return None, b""

    def say(self, data: bytes) -> None:
        """Send raw bytes."""
        self._writer.write(data)

    def send(self, *messages: Any) -> None:
        """Send one frame. The messages may be malformed."""
        self._writer.writelines(self._encoder.frames([*messages], False))

    async def ask(self, message: Any) -> Any:
        """Send a request with a new id and return its response."""
        id = next(self._ids)
        self.send(message._replace(id=id))
        async with asyncio.timeout(ANSWER_S):
            while True:
                answer = await self.next()
                assert answer is not None, "the node closed the connection"
                if answer.id == id:  # type: ignore[union-attr]
                    return answer

    async def read_own(self, key: bytes) -> tuple[bytes, ...]:
        """Return the node's own values of a cart. At R=1 it asks others while it catches up."""
        if not self._partitions:
            cluster = await self.ask(ClusterRequest(CLUSTER_REQUEST, 0))
            self._partitions = parse_view(cluster).ring.partitions
        item = item_key(partition_of(token_of(CART, key), self._partitions), CART, key, b"")
        answer = await self.ask(ReplicaGet(REPLICA_GET, 0, item, None))
        assert isinstance(answer, ReplicaRecord), answer
        return live_payloads(decode_record(answer.record), "siblings") if answer.record else ()

    async def next(self) -> Message | None:
        """Return the next message other than a ping, pong or notice, or None once closed."""
        while (raw := await self.next_raw()) is not None:
            if raw[0] == KIND_PING:
                self.send((KIND_PONG,))
            elif raw[0] not in (KIND_PONG, CONTENTION_NOTICE):
                return None if raw[0] == KIND_GOODBYE else parse(raw)
        return None

    async def farewell(self) -> str:
        """Wait for the node to close the connection; return its reason, if it gave one."""
        async with asyncio.timeout(ANSWER_S):
            while (raw := await self.next_raw()) is not None:
                if raw[0] == KIND_GOODBYE:
                    return str(raw[1])
        return ""

    async def next_raw(self) -> tuple[Any, ...] | None:
        while not self._waiting:
            try:
                data = await self._reader.read(1 << 16)
            except ConnectionError:
                return None
            if not data:
                return None
            self._waiting += self._decoder.feed(data)
        return self._waiting.pop(0)


def put(key: bytes, value: bytes | None = b"\xa1v", /, **changes: Any) -> Put:
    """Build a put with a new operation id."""
    stamp = (time.time_ns() // 1_000_000) << 16
    operation = operation_id(stamp, 99, next(_sequence))
    message = Put(PUT, 0, 20_000, 0, CART, key, b"", None, value, operation, 0)
    return message._replace(**changes)


def get(key: bytes, /, **changes: Any) -> Get:
    return Get(GET, 0, 20_000, 0, CART, key, b"", 0)._replace(**changes)


def packed(value: Any) -> bytes:
    """Encode a value as the client's default codec does."""
    data: bytes = msgpack.packb(value)
    return data


_sequence = count(1)
