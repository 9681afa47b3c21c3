"""Sends each request to a random node, like a load balancer that does not know the ring.

This is the worst case for strong tables. The client library sends an item's writes to one node,
which keeps its ballot and needs one round trip; here coordinators keep preempting each other.
"""

import asyncio
import random
import time
from contextlib import AsyncExitStack
from itertools import count
from typing import Any, NamedTuple

from dynamo.messages.kv import GET, PUT, Failed, Get, Put, failure_of
from dynamo.messages.registry import parse
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.types import OperationId, Stamp, TableId
from dynamo.records.record import operation_id
from dynamo.wire import Callbacks, Hello, Link, LinkSet, Message

ANY_VERSION = -1
TIMEOUT_MS = 5000


class ReadResult(NamedTuple):
    values: tuple[bytes, ...]
    context: bytes

    @property
    def found(self) -> bool:
        return bool(self.values)


class RandomCoordinator:
    def __init__(self, seeds: str, table: TableId, seed: int = 0) -> None:
        """`seeds` lists HOST:PORT of every node, comma-separated; `seed` seeds the RNG."""
        self._addresses = [address.rpartition(":") for address in seeds.split(",")]
        self._table, self._rng = table, random.Random(seed)
        self._numbers, self._session = count(1), random.getrandbits(64)
        self._pending: dict[int, asyncio.Future[Any]] = {}
        self._links: list[Link] = []
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> RandomCoordinator:
        hello = Hello("client", "dynamo-bench", b"")
        callbacks = Callbacks(lambda _: hello, lambda *_: None, self._on_messages, self._lost)
        links = await self._stack.enter_async_context(LinkSet(callbacks))
        for host, _, port in self._addresses:
            self._links.append(await links.dial(host, int(port)))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def put(self, key: bytes, value: bytes) -> None:
        """Write to a strong table unconditionally. Raises DynamoError."""
        body = (self._table, key, b"", ANY_VERSION, value, self._operation())
        await self._request(StrongPut(STRONG_PUT, next(self._numbers), TIMEOUT_MS, 0, *body))

    async def get(self, key: bytes, *, r: int | None = None, sort_key: bytes = b"") -> ReadResult:
        """Read from an eventually consistent table. Raises DynamoError."""
        header = (next(self._numbers), TIMEOUT_MS, 0, self._table, key, sort_key)
        response = await self._request(Get(GET, *header, r or 0))
        return ReadResult(response.payloads, response.context)

    async def replace(
        self, key: bytes, value: bytes, context: bytes | None, sort_key: bytes = b""
    ) -> bytes:
        """Write to an eventually consistent table; return the new context. Raises DynamoError."""
        header = (next(self._numbers), TIMEOUT_MS, 0, self._table, key, sort_key)
        response = await self._request(Put(PUT, *header, context, value, self._operation(), 0))
        return bytes(response.context)

    def _operation(self) -> OperationId:
        stamp = Stamp((time.time_ns() // 1_000_000) << 16)
        return operation_id(stamp, self._session, next(self._numbers))

    async def _request(self, message: Message) -> Any:
        """Needs no local timeout: the node responds by the deadline in the message."""
        if not self._links:
            raise ConnectionError("lost the connections to all nodes; check that they are running")
        self._pending[message[1]] = future = asyncio.get_running_loop().create_future()
        self._rng.choice(self._links).send(tuple(message))
        response = await future
        if isinstance(response, Failed):
            raise failure_of(response).error()
        return response

    def _on_messages(self, link: Link, messages: list[Message]) -> None:
        for message in messages:
            if (future := self._pending.pop(message[1], None)) is not None:
                future.set_result(parse(message))

    def _lost(self, link: Link, reason: str | None) -> None:
        if link in self._links:
            self._links.remove(link)
        for future in self._pending.values():
            future.set_exception(ConnectionError(reason or "a node closed the connection"))
        self._pending.clear()
