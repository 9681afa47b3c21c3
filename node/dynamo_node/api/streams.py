"""Queries, scans and change streams as sequences of pages.

Every page has a cursor. A stream that reaches its deadline ends without an error, and the caller
resumes from the last cursor at any node.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from dynamo.coordination.reads.query import PAGE_BYTES_MAX
from dynamo.errors import Code, DeadlineExceeded, Failure, InvalidQuorum, KeyTooLarge
from dynamo.messages.query import (
    PARTIAL_QUERY_RESPONSE,
    QUERY,
    QUERY_KEYS,
    PageItem,
    Query,
    QueryKeys,
    QueryResponse,
)
from dynamo.messages.stream import WATCH, Watch, WatchResponse
from dynamo.messages.strong import STRONG_GET, BallotFields, StrongGet, StrongResponse
from dynamo.messages.versions import STRONG_VERSIONS, StrongVersions, VersionsResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.pr import PR_AS_R
from dynamo.model.ranges import (
    KeyRange,
    RangeScan,
    build_query_range,
    build_scan_range,
    encode_cursor,
)
from dynamo.model.types import ItemKey
from dynamo.operations.changes import (
    ChangeStream,
    PendingRead,
    read_history,
    read_latest,
    read_overlapping,
)
from dynamo.operations.scheduler import ASYNCIO
from dynamo.operations.strong_pages import resolve_with_expiries
from dynamo.operations.wide_scans import read_next
from dynamo.ring.hashing import partition_of, token_of
from dynamo_node.api.charges import charged_once
from dynamo_node.api.service import (
    ApiService,
    ReadOptions,
    StoredItem,
    encode_quorum,
    start_countdown,
)

NO_LIMIT = 1 << 30
ATTEMPT_MS = 1000
"""The timeout of one poll or read of a change stream. Raising it: fewer empty pages; lowering it: a
stopping node waits less for its streams."""
IDLE_MS = 5000
"""A change stream ends after this long without a change, or of retrying one request, because its
node may be partitioned. Raising it: consumers leave such a node later; lowering it: more calls."""

_TRANSIENT = (
    Code.QUORUM_NOT_REACHED,
    Code.DEADLINE_EXCEEDED,
    Code.NOT_SERVING,
    Code.WRONG_RING,
    Code.RATE_LIMITED,
)
"""Overload is excluded: a stream that waited would keep holding its call slot. A rate limit is not,
or a stream would never get past a page with more changes than the limit."""


class Page(NamedTuple):
    """Items and the cursor to resume from. Only change streams have a lag."""

    items: Sequence[PageItem]
    cursor: bytes
    lag: int = 0
    expiries_ms: Sequence[int] = ()
    """The `expires_ms` of each item."""
    is_partial: bool = False


class TableStream:
    """One streaming call on a table."""

    def __init__(self, api: ApiService, table_name: str, timeout_ms: int) -> None:
        self.table = api.find_table(table_name)
        self._api = api
        self._left_ms = start_countdown(timeout_ms)

    def plan_query(
        self, key: bytes, start: bytes, stop: bytes | None, prefix: bytes, *, reverse: bool
    ) -> RangeScan:
        """Return a range of sort keys within one partition key. Raises InvalidRequest."""
        config = self._api.node.config
        if not 0 < len(key) <= config.limits.key_bytes_max:
            raise KeyTooLarge(
                f"the key has {len(key)} bytes; use 1 to {config.limits.key_bytes_max}"
            )
        partition = partition_of(token_of(self.table.id, key), config.partitions)
        return build_query_range(
            partition,
            self.table.id,
            key,
            start,
            stop,
            prefix,
            reverse=reverse,
            sort_key_bytes_max=config.limits.sort_key_bytes_max,
        )

    def plan_scan(self) -> RangeScan:
        """Return the range of the whole table."""
        return build_scan_range(self.table.id, self._api.node.config.partitions)

    async def read_range(
        self, scan: RangeScan, after: bytes, limit: int, r: int | None, pr: int = PR_AS_R
    ) -> AsyncIterator[Page]:
        """Yield up to `limit` items (0 for all) after a cursor. An empty cursor marks the end."""
        if self.table.is_strong and r is not None:
            raise InvalidQuorum(f"{self.table.name} is strong and always reads a majority; omit r")
        quorum = encode_quorum("r", r, self.table)
        rest: RangeScan | None = scan.resumed(after) if after else scan
        count = 0
        is_partial = False

        async def read(span: KeyRange, most: int) -> QueryResponse:
            nonlocal is_partial
            page = await self.read_page(span, most, quorum, pr)
            is_partial = page.kind == PARTIAL_QUERY_RESPONSE
            return page

        while rest is not None and (not limit or count < limit):
            left = limit - count if limit else NO_LIMIT
            found, expiries, rest = await read_next(
                read, rest, left, is_wide=bool(self.table.regions)
            )
            count += len(found)
            for items, is_last in _split_by_size(found):
                position = (rest and rest.span.edge) if is_last else items[-1][0]
                expiries_ms = [expiries.get(key, 0) for key, _, _ in items]
                cursor = encode_cursor(position) if position else b""
                yield Page(items, cursor, 0, expiries_ms, is_partial)

    async def watch(self, cursor: bytes) -> AsyncIterator[Page]:
        """Yield the changes after a cursor. Empty pages keep an idle table's cursor fresh."""
        is_strong = self.table.is_strong
        history = partial(read_history, self._get_register, self._get_versions)
        stream: ChangeStream[Any] = ChangeStream(
            ASYNCIO,
            self._poll,
            history if is_strong else partial(read_latest, self._get_latest),
            cursor=cursor,
            retry_ms=IDLE_MS,
            may_retry=self._may_retry,
        )
        idle_left_ms = start_countdown(IDLE_MS)
        while True:
            try:
                if not stream.has_pending:
                    await stream.poll(wait=True)
                is_active = stream.has_pending
                await stream.read_pending()
            except DeadlineExceeded:
                if cursor:
                    return
                raise
            for items, _ in _split_by_size(list(stream.ready)):
                for _ in range(len(items)):
                    stream.ready.popleft()
                expiries_ms = tuple(map(stream.find_expires_ms, items))
                yield Page(items, stream.cursor or b"", stream.lag, expiries_ms)
            if is_active:
                idle_left_ms = start_countdown(IDLE_MS)
            # A strong stream ends before it evicts a position, so it never repeats a version.
            if not stream.has_pending and (idle_left_ms() <= 0 or (is_strong and stream.is_full)):
                return

    async def read_page(
        self, span: KeyRange, limit: int, r: int, pr: int = PR_AS_R
    ) -> QueryResponse:
        """Return the first items of a span within one partition."""
        read = partial(self._request_page, span, r, pr)
        pacer, deadline_ms = self._api.prepare_pacer(), ASYNCIO.now_ms() + self._left_ms()
        is_wide = bool(self.table.regions)
        return await pacer.read_page(span, limit, deadline_ms, read, is_wide=is_wide)

    @charged_once
    async def _request_page(self, span: KeyRange, r: int, pr: int, limit: int) -> QueryResponse:
        timeout_ms = self._left_ms()
        if not self.table.is_strong:
            query = Query(QUERY, 0, timeout_ms, 0, *span, limit, r, pr)
            return await self._api.send(query, QueryResponse, timeout_ms)
        keys = QueryKeys(QUERY_KEYS, 0, timeout_ms, 0, *span, limit)
        page = await self._api.send(keys, QueryResponse, timeout_ms)
        return await resolve_with_expiries(page, limit, self._get_register)

    async def _get_register(self, item: ItemKey) -> tuple[bytes | None, int, int]:
        _, table, key, sort_key = parse_item_key(item)
        message = StrongGet(STRONG_GET, 0, self._left_ms(), 0, table, key, sort_key)
        response = await self._api.send(message, StrongResponse, message.deadline_ms)
        return response.payload, response.version, response.expires_ms

    async def _poll(self, cursor: bytes, _wait: bool) -> WatchResponse:
        message = Watch(WATCH, 0, self._attempt_ms(), self.table.id, cursor)
        return await self._api.send(message, WatchResponse, message.deadline_ms)

    async def _get_latest(self, item: ItemKey) -> tuple[PageItem, int]:
        *_, key, sort_key = parse_item_key(item)

        async def read(r: int) -> StoredItem:
            options = ReadOptions(r=r, blocking_repair=True)
            return await self._api.get(self.table, key, sort_key, options, self._attempt_ms())

        stored = await read_overlapping(partial(self._api.find_table, self.table.name), read)
        return (item, stored.payloads, stored.context), stored.expires_ms

    async def _get_versions(self, read: PendingRead, known: BallotFields) -> VersionsResponse:
        _, table, key, sort_key = parse_item_key(read.key)
        timeout_ms = self._attempt_ms()
        message = StrongVersions(
            STRONG_VERSIONS, 0, timeout_ms, 0, table, key, sort_key, read.cursor, known, read.mark
        )
        return await self._api.send(message, VersionsResponse, timeout_ms)

    def _attempt_ms(self) -> int:
        return min(ATTEMPT_MS, self._left_ms())

    def _may_retry(self, failure: Failure) -> bool:
        has_time = self._left_ms() > ATTEMPT_MS
        return has_time and failure.code in _TRANSIENT and not self._api.is_stopping


async def deliver[T](
    pages: AsyncIterator[T], write: Callable[[T], Awaitable[None]], timeout_ms: int
) -> None:
    """Write pages until they end or time runs out. A timeout is an error only before the first."""
    left_ms = start_countdown(timeout_ms)
    has_written = False
    try:
        async for page in pages:
            async with asyncio.timeout(left_ms() / 1000):
                await write(page)
            has_written = True
    except DeadlineExceeded:
        if not has_written:
            raise
    except TimeoutError:
        if not has_written:
            reason = f"the client took no page in {timeout_ms} ms; read the stream as it arrives"
            raise Failure(Code.DEADLINE_EXCEEDED, reason).error() from None


def _split_by_size(items: Sequence[PageItem]) -> Iterator[tuple[Sequence[PageItem], bool]]:
    """Yield (items, is_last) at least once, in parts sized for gRPC's default 4 MiB limit."""
    start = size = 0
    for index, (_, payloads, _) in enumerate(items):
        if size >= PAGE_BYTES_MAX:
            yield items[start:index], False
            start, size = index, 0
        size += sum(map(len, payloads))
    yield items[start:], True
