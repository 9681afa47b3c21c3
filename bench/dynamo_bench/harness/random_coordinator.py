"""Puts and gets through whichever node chance picks.

    worker ─▶ one of all nodes, another one each time ─▶ an owner of the item ─▶ the others

So do applications behind a balancer, which do not know the ring. In a strong table the client
library sends all changes of an item to one node, which then needs one round trip each; here its
ballot is taken from it between any two.
"""

import asyncio
import random
import time
from contextlib import AsyncExitStack
from itertools import count
from types import TracebackType
from typing import Any, NamedTuple

from dynamo.messages.kv import GET, PUT, Failed, Get, Put, failure_of, parse
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.types import OperationId, Stamp, TableId
from dynamo.records.record import operation_id
from dynamo.wire import Callbacks, Hello, Link, LinkSet, Message

ANY_VERSION = -1
TIMEOUT_MS = 5000


class Seen(NamedTuple):
    """What a get found."""

    values: tuple[bytes, ...]
    context: bytes

    @property
    def found(self) -> bool:
        """Whether there is any value."""
        return bool(self.values)


class Anyone:
    """A link to each node of a cluster."""

    def __init__(self, seeds: str, table: TableId, seed: int = 0) -> None:
        """`seeds`: HOST:PORT of every node, separated by commas; `seed`: of the choices."""
        self._places = [place.rpartition(":") for place in seeds.split(",")]
        self._table, self._chance = table, random.Random(seed)
        self._numbers, self._session = count(1), random.getrandbits(64)
        self._open: dict[int, asyncio.Future[Any]] = {}
        self._links: list[Link] = []
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> "Anyone":
        hello = Hello("client", "dynamo-bench", b"")
        callbacks = Callbacks(lambda _: hello, lambda *_: None, self._answered, self._lost)
        links = await self._stack.enter_async_context(LinkSet(callbacks))
        for host, _, port in self._places:
            self._links.append(await links.dial(host, int(port)))
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._stack.aclose()

    async def put(self, key: bytes, value: bytes) -> None:
        """Write a value into a strong table, whatever is there. Raises DynamoError."""
        changed = (self._table, key, b"", ANY_VERSION, value, self._operation())
        await self._told(StrongPut(STRONG_PUT, next(self._numbers), TIMEOUT_MS, 0, *changed))

    async def get(self, key: bytes, *, r: int | None = None, sort_key: bytes = b"") -> Seen:
        """Read an item of any other table. Raises DynamoError."""
        where = (next(self._numbers), TIMEOUT_MS, 0, self._table, key, sort_key)
        told = await self._told(Get(GET, *where, r or 0))
        return Seen(told.payloads, told.context)

    async def replace(
        self, key: bytes, value: bytes, context: bytes | None, sort_key: bytes = b""
    ) -> bytes:
        """Write one there, in the place of what `context` covers; the next. Raises DynamoError."""
        where = (next(self._numbers), TIMEOUT_MS, 0, self._table, key, sort_key)
        told = await self._told(Put(PUT, *where, context, value, self._operation(), 0))
        return bytes(told.context)

    def _operation(self) -> OperationId:
        stamp = Stamp((time.time_ns() // 1_000_000) << 16)
        return operation_id(stamp, self._session, next(self._numbers))

    async def _told(self, message: Message) -> Any:
        """Of one of the nodes, which answers before the deadline in the message."""
        if not self._links:
            raise ConnectionError("no node is left")
        self._open[message[1]] = answer = asyncio.get_running_loop().create_future()
        self._chance.choice(self._links).send(tuple(message))
        told = await answer
        if isinstance(told, Failed):
            raise failure_of(told).error()
        return told

    def _answered(self, link: Link, messages: list[Message]) -> None:
        for message in messages:
            if (answer := self._open.pop(message[1], None)) is not None:
                answer.set_result(parse(message))

    def _lost(self, link: Link, reason: str | None) -> None:
        if link in self._links:
            self._links.remove(link)
        for answer in self._open.values():
            answer.set_exception(ConnectionError(reason or "a node hung up"))
        self._open.clear()
