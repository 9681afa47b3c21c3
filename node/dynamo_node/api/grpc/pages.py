"""Queries and scans over gRPC: streams of pages.

    request ─▶ walk ─▶ Query ─▶ node ─▶ QueryResponse ─▶ ItemsPage with its cursor ─┐
                         ▲                                                      │
                         └────────── what is left, until the time is over ◀─────┘

The stream ends well when its time is over: who reads goes on from the last cursor. A client that
takes no page at all is given up with that time as well. Strong tables are asked for a page in
their own way (dynamo_node.api.grpc.strong_pages).
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial

from dynamo.config import ClusterConfig, TableConfig
from dynamo.coordination.reads.query import PAGE_BYTES_MAX
from dynamo.errors import Code, Failure, KeyTooLarge
from dynamo.messages.kv import Failed
from dynamo.messages.query import QUERY, PageItem, Query, QueryResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.ranges import RangeScan, encode_cursor, query_of, scan_of
from dynamo.model.types import ItemKey
from dynamo.ring.hashing import partition_of, token_of
from dynamo_node.api.grpc.documents import fields_of
from dynamo_node.api.grpc.strong_pages import strong_page
from dynamo_node.api.node_api import Answer, Ask
from dynamo_protos import kv_pb2

ANY_NUMBER = 1 << 30
"""As many items as a page holds."""

NOT_TAKEN = Failure(Code.DEADLINE_EXCEEDED, "the pages were not taken in time")
Write = Callable[[kv_pb2.ItemsPage], Awaitable[None]]


class Pages:
    """One stream."""

    def __init__(self, table: TableConfig, time_ms: int, limit: int, r: int) -> None:
        """`limit`, `r`: 0 for none and for the table's own."""
        self._until_s = asyncio.get_running_loop().time() + time_ms / 1000
        self._table, self._limit, self._r = table, limit, r
        self.stamp = 0
        """The highest that was told."""

    async def tell(self, walk: RangeScan, ask: Ask, write: Write) -> Answer | Failure | None:
        """Write pages until all is told or the time is over; or why there is none."""
        if self._table.is_strong:
            ask = partial(strong_page, ask)
        left: RangeScan | None = walk
        told = items = 0
        while left is not None and (items < self._limit or not self._limit):
            wanted = self._limit - items if self._limit else ANY_NUMBER
            time_ms = self._left_ms()
            query = Query(QUERY, 0, time_ms, 0, *left.span, wanted, self._r)
            answer = await ask(query, time_ms)
            if not isinstance(answer, QueryResponse):
                return None if told and _is_late(answer) else answer
            self.stamp = max(self.stamp, answer.stamp)
            items += len(answer.items)
            for some, is_last in portions(answer.items):
                assert left is not None, "only the last portion ends a walk"
                left = left.behind(answer.upto if is_last else some[-1][0])
                if not await is_taken(write(self._page(some, left)), self._until_s):
                    return None if told else NOT_TAKEN
                told += 1
        return None

    def _page(self, items: Sequence[PageItem], left: RangeScan | None) -> kv_pb2.ItemsPage:
        entries = [entry_of(self._table, *item) for item in items]
        cursor = b"" if left is None else encode_cursor(left.span.edge)
        return kv_pb2.ItemsPage(items=entries, cursor=cursor)

    def _left_ms(self) -> int:
        return int((self._until_s - asyncio.get_running_loop().time()) * 1000)


def query_walk(
    config: ClusterConfig, table: TableConfig, request: kv_pb2.QueryRequest
) -> RangeScan:
    """Where a query begins. Raises InvalidRequest."""
    limits, key = config.limits, request.key
    if not 0 < len(key) <= limits.key_bytes_max:
        most = limits.key_bytes_max
        raise KeyTooLarge(f"the key has {len(key)} bytes, it must have 1 to {most}")
    walk = query_of(
        partition_of(token_of(table.id, key), config.partitions),
        table.id,
        key,
        request.start,
        request.stop if request.HasField("stop") else None,
        request.prefix,
        reverse=request.reverse,
        sort_key_bytes_max=limits.sort_key_bytes_max,
    )
    return walk.resumed(request.after) if request.after else walk


def scan_walk(config: ClusterConfig, table: TableConfig, request: kv_pb2.ScanRequest) -> RangeScan:
    """Where a scan begins. Raises InvalidRequest."""
    walk = scan_of(table.id, config.partitions)
    return walk.resumed(request.after) if request.after else walk


async def is_taken(writing: Awaitable[None], until_s: float) -> bool:
    """Whether a page was written before the time was over."""
    try:
        async with asyncio.timeout_at(until_s):
            await writing
    except TimeoutError:
        return False
    return True


def portions(items: Sequence[PageItem]) -> Iterator[tuple[Sequence[PageItem], bool]]:
    """What goes into one message each, and whether it is the last one; there is one at least. A
    client takes 4 MiB, unless it says otherwise."""
    first = size = 0
    for at, (_, values, _) in enumerate(items):
        if size >= PAGE_BYTES_MAX:
            yield items[first:at], False
            first, size = at, 0
        size += sum(map(len, values))
    yield items[first:], True


def entry_of(
    table: TableConfig, item: ItemKey, values: tuple[bytes, ...], context: bytes
) -> kv_pb2.Entry:
    """An item with its keys."""
    *_, key, sort_key = parse_item_key(item)
    if table.is_strong:
        number = int.from_bytes(context, "big")
        version = number if values else 0
        return kv_pb2.Entry(
            key=key, sort_key=sort_key, values=values, version=version, number=number
        )
    entry = kv_pb2.Entry(key=key, sort_key=sort_key, context=context)
    if table.conflict_rule == "crdt":
        entry.fields.extend(fields_of(values))
    else:
        entry.values.extend(values)
    return entry


def _is_late(answer: Answer | Failure) -> bool:
    return isinstance(answer, Failed | Failure) and answer.code == Code.DEADLINE_EXCEEDED
