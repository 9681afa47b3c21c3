"""The iterator that queries and scans of transactional tables return, and its cursors.

A cursor holds the last item's keys or a bookmark, its indexed fields and the order of the scan. Its
checksum also covers what was selected, so it resumes no other query.
"""

from collections import deque
from collections.abc import Callable
from typing import Generic, Self
from zlib import crc32

from dynamo.codecs.codec import V
from dynamo.codecs.values import MSGPACK, decode_value, encode_value
from dynamo.errors import CannotDecode, InvalidRequest
from dynamo.transactions.engine.bookmarks import INVALID_CURSOR, parse_position
from dynamo.transactions.engine.ranges import ReadPage
from dynamo.transactions.engine.selection import Query, Scan
from dynamo.transactions.schema import Field, keep_fields
from dynamo.transactions.storage.layout import parse_keys
from dynamo.transactions.values import Record
from dynamo.util.builtin_types import is_integer
from dynamo_client._requests.arguments import is_empty
from dynamo_client.transactions.conversion import IDENTITY, Conversion

PAGE_ITEMS = 256
_CURSOR_FORMAT = b"\x02"
"""Differs from that of the other table kinds (dynamo.model.ranges)."""


class Cursors:
    """Encodes and decodes the positions within one query or scan."""

    def __init__(self, table: str, selection: Query | Scan) -> None:
        self._table, self._selection = table, selection

    def encode(self, last: Record | None) -> bytes:
        """Return the position behind a record, or at the start."""
        position = None if last is None else [*last, last.order]
        body = _CURSOR_FORMAT + encode_value(MSGPACK, position)
        return body + self._sum(body)

    def parse(self, after: object, conversion: Conversion = IDENTITY) -> Record | None:
        """Return the stored record that `after=` names, with valid keys. Raises InvalidRequest."""
        if after is None or is_empty(after):
            return None
        if isinstance(after, Record):
            keys = parse_keys(after.key, after.sort_key)
            value = None if self._selection.index is None else conversion.store(after.value)
            return Record(*keys, value).with_order(after.order)
        if not isinstance(after, bytes):
            raise InvalidRequest(f"after must be a cursor or a Record, not {type(after).__name__}")
        if after[:1] != _CURSOR_FORMAT or after[-4:] != self._sum(after[:-4]):
            raise InvalidRequest(INVALID_CURSOR)
        try:
            if (position := decode_value(MSGPACK, after[1:-4])) is None:
                return None
            key, sort_key, value, order = position
        except CannotDecode, TypeError, ValueError:
            raise InvalidRequest(INVALID_CURSOR) from None
        if type(order) is not int:
            raise InvalidRequest(INVALID_CURSOR)
        return Record(*parse_position(key, sort_key), value).with_order(order)

    def _sum(self, body: bytes) -> bytes:
        chosen = self._selection
        if isinstance(chosen, Scan):
            part = f"scan {chosen.segment}/{chosen.segments}"
        else:
            part = f"query {chosen.key!a}"
        return crc32(f"{self._table} {chosen.index!a} {part}".encode() + body).to_bytes(4)


class Records(Generic[V]):
    """An asynchronous iterator for one consumer. It can be resumed after an error."""

    def __init__(
        self,
        read: ReadPage,
        start: Callable[[], float],
        limit: int | None,
        cursors: Cursors | None = None,
        after: Record | None = None,
        conversion: Conversion = IDENTITY,
    ) -> None:
        if limit is not None and (not is_integer(limit) or limit < 1):
            raise InvalidRequest(f"limit must be a positive integer or None, got {limit!r}")
        self._read: ReadPage | None = read
        self._start, self._remaining = start, limit or 1 << 62
        self._buffer: deque[Record] = deque()
        self._cursors, self._last, self._conversion = cursors, after, conversion
        self._fields: tuple[Field, ...] = ()
        self._indexed = after and after.value

    @property
    def cursor(self) -> bytes | None:
        """An opaque position after the last item taken, or None at the end.

        Pass it as `after=` to the same query or scan, in any process.
        """
        if self._cursors is None or (self._read is None and not self._buffer):
            return None
        last = self._last and Record(*self._last[:2], self._indexed).with_order(self._last.order)
        return self._cursors.encode(last)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Record[V]:
        if not (self.ready or await self.more()):
            raise StopAsyncIteration
        return self.take()

    @property
    def ready(self) -> bool:
        """Whether a record is buffered for `take`."""
        return bool(self._buffer) and self._remaining > 0

    async def more(self) -> bool:
        """Buffer the next record; return False at the end. Raises DynamoError."""
        return await self._read_on(on_empty_page=lambda end: None)

    async def _read_on(self, *, on_empty_page: Callable[[Record], None]) -> bool:
        """Like `more`. The callback gets where an empty page has ended, and may raise to stop."""
        size = min(self._remaining, PAGE_ITEMS)
        while self._remaining and not self._buffer and self._read is not None:
            page = await self._read(size, self._start())
            self._read, self._fields = page.following, page.fields or self._fields
            self._buffer.extend(page.records)
            if page.end is not None and page.following is not None:
                self._move_behind(page.end)
                on_empty_page(page.end)
            size = min(4 * size, PAGE_ITEMS)
        return self.ready

    def take(self) -> Record[V]:
        """Return the next buffered record. Raises CannotDecode, which skips that record."""
        self._remaining -= 1
        record = self._buffer.popleft()
        self._move_behind(record)
        if self._conversion.is_identity:
            return record
        return Record(*record[:2], self._conversion.load(record.value)).with_order(record.order)

    async def take_batch(self, limit: int) -> list[Record[V]]:
        """Return the next 1 to `limit` records, or none at the end. Raises DynamoError."""
        if not (self.ready or await self.more()):
            return []
        count, take = min(limit, self._remaining, len(self._buffer)), self._buffer.popleft
        if count < 1:
            raise InvalidRequest(f"limit must be a positive integer, got {limit!r}")
        if not self._conversion.is_identity:
            return [self.take()]  # CannotDecode must skip no other record
        records = [take() for _ in range(count)]
        self._remaining -= count
        self._move_behind(records[-1])
        return records

    def _move_behind(self, record: Record) -> None:
        self._last = record
        # Copied now, because the caller may change the value before it asks for the cursor.
        self._indexed = keep_fields(record.value, self._fields) if self._fields else None
