"""Items in the order of their keys, asked for page by page as they are needed.

async for entry in table.query("alice", prefix="2024-"):
    print(entry.sort_key, entry.value)

A page is kept until its items are taken; nothing is asked ahead. `cursor` names the place behind
the last item taken, so that another query, in this process or another, goes on there.
"""

from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.messages.query import QueryResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.ranges import KeyRange, RangeScan, encode_cursor
from dynamo.model.types import ItemKey
from dynamo_client.item import Entry

ANY_NUMBER = 1 << 30
"""As many items as a page holds, which the nodes know."""

Decode = Callable[[tuple[bytes, ...]], list[Any]]
"""From what the store has of an item to its values. Raises CannotDecode."""
ReadPage = Callable[[KeyRange, int], Coroutine[Any, Any, QueryResponse]]
"""A span and how many items at most -> its first page. Raises DynamoError."""


class Entries:
    """An asynchronous iterator, for one reader. After an error it goes on where it was."""

    def __init__(self, read: ReadPage, decode: Decode, walk: RangeScan, limit: object) -> None:
        """`limit`: so many items at most; None: all. Raises InvalidRequest."""
        if limit is not None and (type(limit) is not int or limit < 1):
            raise InvalidRequest(f"a limit is a whole number above zero, not {limit!r}")
        self._read, self._decode = read, decode
        self._left: RangeScan | None = walk
        self._wanted = limit or ANY_NUMBER
        self._is_limited = limit is not None
        self._waiting: deque[tuple[ItemKey, tuple[bytes, ...], bytes]] = deque()
        self._taken = walk.span.edge

    @property
    def cursor(self) -> bytes | None:
        """Where to go on (`after=`) behind what was taken: opaque, valid for as long as the cluster
        lives. None: nothing is left."""
        if self._waiting:
            return encode_cursor(self._taken)
        return None if self._left is None else encode_cursor(self._left.span.edge)

    def __aiter__(self) -> "Entries":
        return self

    async def __anext__(self) -> Entry:
        if not await self.more():
            raise StopAsyncIteration
        return self.take()

    @property
    def ready(self) -> bool:
        """Whether an item can be taken without asking for it."""
        return bool(self._waiting) and self._wanted > 0

    async def more(self) -> bool:
        """Whether there is another item; after that it is ready. Raises DynamoError."""
        while self._wanted and not self._waiting and self._left is not None:
            page = await self._read(self._left.span, self._wanted)
            self._waiting.extend(page.items)
            self._left = self._left.behind(page.upto)
        return self.ready

    def take(self) -> Entry:
        """The next item, which is ready. Raises CannotDecode, and then goes on behind it."""
        self._taken, payloads, context = self._waiting.popleft()
        if self._is_limited:
            self._wanted -= 1
        *_, key, sort_key = parse_item_key(self._taken)
        return Entry(key, sort_key, self._decode(payloads), context)
