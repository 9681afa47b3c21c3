"""Read several partitions of a scan at once, where each request may cross regions.

Invariant: the result is what consecutive pages would have returned. Pages are joined in partition
order, up to the first that fails or does not end its partition, and the others are discarded.
Nothing is kept between calls, so no page is older than the call that returns it.

See design/regions.md#scans.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from dynamo.errors import DynamoError
from dynamo.messages.query import Expiries, PageItem, QueryResponse, collect_expiries
from dynamo.model.keys import partition_of_key, table_bounds, table_of_key
from dynamo.model.ranges import KeyRange, RangeScan
from dynamo.model.types import PartitionId
from dynamo.operations.strong_pages import PAGE_BYTES_TARGET

PARTITIONS_AT_ONCE = 64
"""Raising it saves round trips in small tables; lowering it sends smaller bursts of requests."""
SKEW_FACTOR, SKEW_ITEMS = 4, 16
"""A partition is asked for this multiple of the sampled one's items, plus this many. Raising them
discards fewer pages behind a large partition; lowering them holds fewer items at once."""

ReadSpan = Callable[[KeyRange, int], Awaitable[QueryResponse]]
"""(range within one partition, item limit) -> its first page. Raises DynamoError."""


async def read_next(
    read: ReadSpan, scan: RangeScan, limit: int, *, is_wide: bool
) -> tuple[Sequence[PageItem], Expiries, RangeScan | None]:
    """Return one page, or with `is_wide` those of `read_partitions`, and what remains."""
    if not is_wide:
        page = await read(scan.span, limit)
        return page.items, collect_expiries(page), scan.behind(page.upto)
    expiries: Expiries = {}

    async def read_page(span: KeyRange, most: int) -> QueryResponse:
        page = await read(span, most)
        expiries.update(collect_expiries(page))
        return page

    items, rest = await read_partitions(read_page, scan, limit)
    return items, expiries, rest


async def read_partitions(
    read: ReadSpan, scan: RangeScan, limit: int, end: int | None = None
) -> tuple[list[PageItem], RangeScan | None]:
    """Return up to `limit` items, perhaps none, and what remains of the scan or query.

    One whole partition is read first, and its size decides how many are then read at once. Those
    from `end` on are not read. Raises what the first read raises.
    """
    end = scan.partitions if end is None else min(end, scan.partitions)
    page = await read(scan.span, limit)
    items, sample, rest = list(page.items), list(page.items), scan.behind(page.upto)

    def may_continue() -> bool:
        has_room = len(items) < limit and _measure(items) < PAGE_BYTES_TARGET
        return has_room and rest is not None and _is_whole(rest) and _locate(rest) < end

    if not _is_whole(scan):  # the end of a partition says nothing about its size
        if not may_continue():
            return items, rest
        assert rest is not None, "the scan continues"
        start, left = rest, limit - len(items)
        sample, rest = await _join_pages(read, start, 1, left, left)
        if rest == start:
            return items, rest
        items += sample
    if not may_continue():
        return items, rest
    assert rest is not None, "the scan continues"
    count, left = len(sample), limit - len(items)
    width = min(
        PARTITIONS_AT_ONCE,
        end - _locate(rest),
        left // count if count else left * SKEW_FACTOR,
        (PAGE_BYTES_TARGET - _measure(items)) // max(_measure(sample), 1),
    )
    more, rest = await _join_pages(read, rest, width, SKEW_FACTOR * count + SKEW_ITEMS, left)
    return items + more, rest


async def _join_pages(
    read: ReadSpan, scan: RangeScan, width: int, limit_each: int, limit: int
) -> tuple[list[PageItem], RangeScan | None]:
    """Read `width` partitions from their starts. A failure is left for the next call to raise."""
    first, table = _locate(scan), table_of_key(scan.span.after)
    reads = {
        at: asyncio.ensure_future(
            read(KeyRange(*table_bounds(PartitionId(at), table)), min(limit_each, limit))
        )
        for at in range(first, first + width)
    }
    items: list[PageItem] = []
    rest: RangeScan | None = scan
    size = 0
    try:
        while rest is not None and _is_whole(rest) and _locate(rest) in reads:
            try:
                page = await reads[_locate(rest)]
            except DynamoError:
                break
            if len(items) + len(page.items) > limit or size >= PAGE_BYTES_TARGET:
                break
            items += page.items
            size, rest = size + _measure(page.items), rest.behind(page.upto)
    finally:
        for each in reads.values():
            each.cancel()
        await asyncio.gather(*reads.values(), return_exceptions=True)
    return items, rest


def _locate(scan: RangeScan) -> int:
    return partition_of_key(scan.span.after)


def _is_whole(scan: RangeScan) -> bool:
    """Return whether the scan is at the start of a partition."""
    after = scan.span.after
    return after == table_bounds(partition_of_key(after), table_of_key(after))[0]


def _measure(items: Sequence[PageItem]) -> int:
    return sum(len(payload) for _, payloads, _ in items for payload in payloads)
