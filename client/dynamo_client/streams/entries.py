"""The iterator that queries and scans return. It fetches one page at a time, on demand."""

from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Generic, Self

from dynamo.codecs.codec import V
from dynamo.errors import InvalidRequest
from dynamo.messages.query import PARTIAL_QUERY_RESPONSE, Expiries, QueryResponse
from dynamo.model.keys import parse_keys_of_item
from dynamo.model.ranges import KeyRange, RangeScan, encode_cursor
from dynamo.model.types import ItemKey
from dynamo.operations.wide_scans import read_next
from dynamo.records.expiry_times import NEVER
from dynamo.util.builtin_types import is_integer
from dynamo_client._requests.ttl import parse_reported_ms
from dynamo_client.item import Entry
from dynamo_client.merging import Decode, MergingDecoder

NO_LIMIT = 1 << 30
"""Leaves the page size to the node."""

ReadPage = Callable[[KeyRange, int], Coroutine[Any, Any, QueryResponse]]
"""(key range, item limit) -> the range's first page. Raises DynamoError."""


class _PartialEntry(Entry[V]):
    __slots__ = ()
    _partial = True


class Entries(Generic[V]):
    """An asynchronous iterator for one consumer. It can be resumed after an error."""

    _entry_type: type[Entry[Any]] = Entry

    def __init__(
        self, read: ReadPage, decode: Decode, scan: RangeScan, limit: object, is_wide: bool = False
    ) -> None:
        """Yield up to `limit` items, or all if it is None. Raises InvalidRequest.

        With `is_wide`, a scan reads several partitions at once.
        """
        if limit is not None and (not is_integer(limit) or limit < 1):
            raise InvalidRequest(f"limit must be a positive integer or None, got {limit!r}")
        self._read, self._decode, self._is_wide = read, decode, is_wide
        self.partial = False
        """Whether a page so far came from fewer than R owners, and so may lack items."""
        self._unread: RangeScan | None = scan
        self._remaining = limit or NO_LIMIT
        self._is_limited = limit is not None
        self._buffer: deque[tuple[ItemKey, tuple[bytes, ...], bytes]] = deque()
        self._expiries: Expiries = {}
        self._last_key = scan.span.edge
        self._key = self._prefix = b""
        """The latest partition key, and what precedes the sort key in its items' keys."""

    @property
    def cursor(self) -> bytes | None:
        """An opaque position after the last item taken, or None at the end.

        Pass it as `after=`, in any process. It stays valid for the lifetime of the cluster.
        """
        if self._buffer:
            return encode_cursor(self._last_key)
        return None if self._unread is None else encode_cursor(self._unread.span.edge)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Entry[V]:
        if not (self.ready or await self.more()):
            raise StopAsyncIteration
        return self.take()

    @property
    def ready(self) -> bool:
        """Whether an item is buffered for `take`."""
        return self._remaining > 0 if self._buffer else False

    def _has_ended(self) -> bool:
        return not self._remaining or (self._unread is None and not self._buffer)

    async def more(self) -> bool:
        """Buffer the next item; return False at the end. Raises DynamoError."""
        while self._remaining and not self._buffer and self._unread is not None:
            items, self._expiries, self._unread = await read_next(
                self._read_page, self._unread, min(self._remaining, NO_LIMIT), is_wide=self._is_wide
            )
            self._buffer.extend(items)
        return self.ready

    async def _read_page(self, span: KeyRange, limit: int) -> QueryResponse:
        page = await self._read(span, limit)
        if page.kind == PARTIAL_QUERY_RESPONSE:
            self.partial = True
            self._entry_type = _PartialEntry
        return page

    def take(self) -> Entry[V]:
        """Return the next buffered item. Raises CannotDecode, which skips that item."""
        stored_key, payloads, context = self._buffer.popleft()
        self._last_key = stored_key
        if self._is_limited:
            self._remaining -= 1
        sort_key = stored_key.removeprefix(self._prefix)
        if sort_key == stored_key:
            self._key, sort_key = parse_keys_of_item(stored_key)
            self._prefix = stored_key.removesuffix(sort_key)
        expiries = self._expiries
        expiry_ms = parse_reported_ms(expiries[stored_key]) if stored_key in expiries else NEVER
        return self._entry_type(self._key, sort_key, self._decode(payloads), context, expiry_ms)


class MergedEntries(Entries[V]):
    """`Entries` with one value each. An error of the merge function skips that item."""

    _decode: MergingDecoder

    @property
    def ready(self) -> bool:
        return super().ready and self._decode.is_ready(self._buffer[0][1])

    async def more(self) -> bool:
        await super().more()
        if super().ready:
            await self._decode.prepare(self._buffer[0][1])
        return self.ready
