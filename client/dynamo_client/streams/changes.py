"""The iterator that `Table.watch` returns; `dynamo.operations.changes` has the algorithm.

changes = table.watch(cursor)
async for change in changes:
    print(change.key, change.values)
    save(changes.cursor)
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Self

from dynamo.codecs.codec import V
from dynamo.messages.query import PageItem, QueryResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.ranges import KeyRange, RangeScan
from dynamo.model.types import ItemKey, NodeId
from dynamo.operations.changes import Backfill, ChangeStream, Poll, digest_context, read_latest
from dynamo.operations.scheduler import AsyncioScheduler
from dynamo_client._cluster.connections import JITTER
from dynamo_client._requests.handles import TableHandle, TimeLimit
from dynamo_client._requests.item_operations import ItemOperations
from dynamo_client._requests.operations import Operations
from dynamo_client._requests.ttl import parse_reported_ms, to_reported_ms
from dynamo_client.item import Entry
from dynamo_client.merging import Decode, MergingDecoder
from dynamo_client.streams.waiting import ChangeSource


class Change(Entry[V]):
    """An item after a write. A deleted item has no values."""

    __slots__ = ()

    @property
    def version(self) -> str:
        """A digest of the item's history. Use it to recognize repeats after resuming."""
        return digest_context(self.context).hex()


class ChangeIterator[T: Entry](ChangeSource[T]):
    """An endless asynchronous iterator for one consumer. It can be resumed after an error."""

    _change_type: type[T]

    def __init__(self, stream: ChangeStream[Any], decode: Decode) -> None:
        self._stream = stream
        self._decode = decode

    @property
    def cursor(self) -> bytes | None:
        """An opaque position for `watch(cursor)`, valid in any process and at any node.

        It is None before `begin` and while existing items are being delivered.
        """
        return self._stream.cursor

    @property
    def left(self) -> int:
        """The consumer's lag: the writes that a node had yet to report at the last poll."""
        return self._stream.lag

    @property
    def ready(self) -> bool:
        """Whether a change is buffered for `take`."""
        return bool(self._stream.ready)

    def only(self, wanted: Callable[[ItemKey], bool]) -> Self:
        """Skip the items that `wanted` rejects. Call it before iterating."""
        self._stream.key_filter = wanted
        return self

    async def begin(self) -> None:
        """Start the stream now rather than at the first iteration. No later write is missed."""
        await self._stream.start()

    async def _fill(self) -> None:
        await self._stream.fill()

    def take(self) -> T:
        """Return the next buffered change. Raises CannotDecode, which skips that change."""
        item_key, payloads, context = change = self._stream.ready.popleft()
        *_, key, sort_key = parse_item_key(item_key)
        values = self._decode(payloads) if payloads else []
        expiry_ms = parse_reported_ms(self._stream.find_expires_ms(change))
        return self._change_type(key, sort_key, values, context, expiry_ms)


class Changes(ChangeIterator[Change[V]]):
    """Yields every acknowledged write or a later version; an item never goes backwards."""

    _change_type: type[Change[V]] = Change

    async def take_keys(self) -> list[tuple[bytes, bytes]]:
        """Wait for writes, and return their keys and sort keys without reading the items.

        Use it instead of iterating if you only invalidate a cache, or read the items yourself with
        `batch_get`. `cursor` advances past these writes. Every replica of an item reports the same
        write, so a key can be returned several times. Raises DynamoError.
        """
        return [parse_item_key(key)[2:] for key in await self._stream.take_keys()]


class MergedChanges(Changes[V]):
    """`Changes` with at most one value each. An error of the merge function skips that change."""

    _decode: MergingDecoder

    @property
    def ready(self) -> bool:
        return super().ready and self._decode.is_ready(self._stream.ready[0][1])

    async def _fill(self) -> None:
        await super()._fill()
        await self._decode.prepare(self._stream.ready[0][1])


def open_stream(
    operations: ItemOperations,
    handle: TableHandle,
    timeout: TimeLimit,
    cursor: bytes | None,
    existing: RangeScan | None,
    retry_ms: float,
) -> ChangeStream[bytes]:
    """Connect a plain table's change stream to the client's requests."""

    async def get(key: ItemKey) -> tuple[PageItem, int]:
        item = await operations.current(handle, key, timeout)
        return (key, tuple(item.values), item.context), to_reported_ms(item._expiry_ms)

    async def read_page(span: KeyRange, limit: int) -> QueryResponse:
        return await operations.page(handle, span, limit, None, timeout)

    return ChangeStream(
        AsyncioScheduler(JITTER),
        build_poll(operations, handle),
        partial(read_latest, get),
        cursor=cursor,
        retry_ms=retry_ms,
        backfill=None if existing is None else Backfill(existing, read_page),
    )


def build_poll(operations: ItemOperations | Operations, handle: TableHandle) -> Poll:
    """Return a poll that moves on to another node when one fails or reports nothing."""
    tried: list[NodeId] = []
    return lambda cursor, wait: operations.poll_changes(handle, cursor, tried, wait)
