"""Sends batches, scans and long queries in slices beside other requests.

A slice takes a fixed time, for its round trips and its sync, plus a time per item. An occasional
slice of one item measures the fixed time, and the others are sized to take a small multiple of it.
Other requests then wait for a few times their usual latency, and most of a slice's time is still
spent on its items, however slow the disks or the network are.

Invariant: every item is sent exactly once. What remains after YIELD_SHARE of its timeout is sent
without pacing, as is everything while there are no other requests.

See design/requests.md#bulk-work.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from math import ceil
from typing import Final, TypeVar

from dynamo.messages.query import QueryResponse
from dynamo.model.ranges import KeyRange
from dynamo.operations.capacity import Capacity

LATENCY_FACTOR: Final = 3.0
"""A slice's target latency, as a multiple of one item's. Raising it speeds up bulk work; lowering
it speeds up the other requests. Below 2, bulk work loses over half of its rate."""
WRITE_SLICE_MIN: Final = 64
READ_SLICE_MIN: Final = 128
PAGE_SLICE_MIN: Final = 64
"""The smallest slices, by weight. A batch or page of that size is not bulk work and never waits."""
LONG_QUERY_ITEMS: Final = 1024
"""A query is bulk work after this many items. Lowering it slows queries that a user waits for."""
QUERIES_KEPT: Final = 256
"""The unfinished queries whose items are counted. The oldest is forgotten, and starts at 0."""
TABLES_KEPT: Final = 256
"""The tables whose values are known to be large. The one read longest ago is forgotten."""
SAMPLED_ITEMS: Final = 8
"""How many results of a read are measured to estimate the size of the next ones."""
ITEM_BYTES: Final = 4096
"""A value counts as one more item for each such part of it."""
SLOTS: Final = 1024
"""The parts into which concurrent slices divide their turn, and the items of the largest slice."""
PROBE_INTERVAL: Final = 64
PROBES_KEPT: Final = 5
"""The full slices between two slices of one item, and how many of those the estimate covers."""
SHARED_WORK_MS: Final = 300.0
"""How much bulk work is paced after the last sign of other requests. Idle time does not count,
so the first batch after a pause is paced too."""
YIELD_SHARE: Final = 1 / 3
STALL_MS: Final = 500.0
"""A slice that takes longer is probably waiting for a failed node, and gives up its turn."""

T = TypeVar("T")


def weigh(value_bytes: int) -> int:
    """Return how many items a value counts as."""
    return 1 + value_bytes // ITEM_BYTES


def _weigh_first(page: QueryResponse) -> int:
    return weigh(sum(map(len, page.items[0][1]))) if page.items else 0


class SliceSize:
    """The number of items that one kind of bulk work may have in flight."""

    def __init__(self, minimum: int, maximum: int = SLOTS, factor: float = LATENCY_FACTOR) -> None:
        self.minimum, self.items = minimum, float(minimum)
        self._maximum, self._factor = maximum, factor
        self._probes_ms: deque[float] = deque(maxlen=PROBES_KEPT)
        self._until_probe = 0.0

    @property
    def fixed_ms(self) -> float:
        """The median latency of one item; 0 until it has been measured."""
        probes_ms = sorted(self._probes_ms)
        return probes_ms[(len(probes_ms) - 1) // 2] if probes_ms else 0.0

    def choose(self) -> int:
        """Return the size of the next slice, which is 1 for a probe."""
        if self._until_probe > 0:
            return int(self.items)
        self._until_probe = PROBE_INTERVAL if len(self._probes_ms) > 1 else 1
        return 1

    def record(self, chosen: int, share: float, took_ms: float) -> None:
        """Adapt to the latency of a slice that had `share` of the `chosen` size."""
        if chosen == 1:
            self._probes_ms.append(took_ms)
            return
        self._until_probe -= share
        ratio = self._factor * self.fixed_ms / took_ms if took_ms else 1.0
        items = self.items * min(max(ratio, 0.5), self._factor) ** (share / 2)
        self.items = min(max(items, self.minimum), self._maximum)


class BulkPacer:
    """The bulk work of one client, or of all API callers of one node."""

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self._now_ms, self.turns = now_ms, Capacity(SLOTS)
        self.writes, self.strong_writes = SliceSize(WRITE_SLICE_MIN), SliceSize(WRITE_SLICE_MIN)
        self.reads, self._pages = SliceSize(READ_SLICE_MIN), SliceSize(PAGE_SLICE_MIN)
        self.running = 0
        """The large batches and pages in progress."""
        self._shared_ms = 0.0
        self._page_weight, self._item_weight = 0, 1
        """The weight of recent pages, which decays, and of the last page's first item."""
        self._queries: dict[bytes, int] = {}
        """The weight that each unfinished query has read, by the position of its next page."""
        self._read_weights: dict[int | str, int] = {}
        """The mean weight of the items that a batch last read from each table, if it is above 1."""

    def note_other_request(self) -> None:
        """Pace the next SHARED_WORK_MS of bulk work."""
        self._shared_ms = SHARED_WORK_MS

    async def run(
        self,
        size: SliceSize,
        weights: Sequence[int],
        deadline_ms: float,
        send: Callable[[int, int], Awaitable[list[T]]],
    ) -> list[T]:
        """Call `send(start, end)` for consecutive ranges of a batch, and join its results."""
        if sum(weights) <= size.minimum:
            return await send(0, len(weights))
        self.running += 1
        try:
            if self._shared_ms <= 0:
                return await send(0, len(weights))
            return await self._send_slices(size, weights, self._limit_yield(deadline_ms), send)
        finally:
            self.running -= 1

    async def read_batch(
        self,
        size: SliceSize,
        table: int | str,
        count: int,
        deadline_ms: float,
        read: Callable[[int, int], Awaitable[list[T]]],
        count_bytes: Callable[[T], int],
    ) -> list[T]:
        """Like `run`, for reads. Unread items are assumed to be as large as the latest ones."""
        if count <= 1:
            return await read(0, count)
        weights = [self._read_weights.get(table, 1)] * count

        async def read_slice(start: int, end: int) -> list[T]:
            results = await read(start, end)
            sample = results[:: ceil(len(results) / SAMPLED_ITEMS)]
            if sizes := [*filter(None, map(count_bytes, sample))]:
                weight = weigh(sum(sizes) // len(sizes))
                self._record_read(table, weight)
            else:  # Missing items say nothing about the table, but need no small slices.
                weight = ceil(weights[start] / 2)
            weights[end:] = [weight] * (count - end)
            return results

        return await self.run(size, weights, deadline_ms, read_slice)

    def _record_read(self, table: int | str, weight: int) -> None:
        self._read_weights.pop(table, None)
        if weight > 1:
            if len(self._read_weights) >= TABLES_KEPT:
                del self._read_weights[next(iter(self._read_weights))]
            self._read_weights[table] = weight

    async def read_page(
        self,
        span: KeyRange,
        limit: int,
        deadline_ms: float,
        read: Callable[[int], Awaitable[QueryResponse]],
        *,
        is_wide: bool = False,
    ) -> QueryResponse:
        """Return `read(limit)`. A scan or long query may wait for its turn, and get a shorter page.

        A scan that `is_wide` begins many partitions at once, and discards those behind a short
        page. The first page of each partition is therefore not paced.
        """
        if limit <= self._pages.minimum:
            return await read(limit)
        if span.after[:6] != span.until[:6]:
            may_yield = not is_wide or len(span.after) > 6
            return await self._read_bulk_page(limit, deadline_ms, read, may_yield=may_yield)
        weight = self._queries.pop(span.edge, 0)
        if weight < LONG_QUERY_ITEMS:
            page = await read(limit)
        else:
            page = await self._read_bulk_page(limit, deadline_ms, read, may_yield=True)
        if page.upto:
            if len(self._queries) >= QUERIES_KEPT:
                del self._queries[next(iter(self._queries))]
            self._queries[page.upto] = weight + len(page.items) * _weigh_first(page)
        return page

    async def _read_bulk_page(
        self,
        limit: int,
        deadline_ms: float,
        read: Callable[[int], Awaitable[QueryResponse]],
        *,
        may_yield: bool,
    ) -> QueryResponse:
        size = self._pages
        self.running += 1
        try:
            reading = None
            if may_yield and self._shared_ms > 0 and self._page_weight >= size.minimum // 2:
                chosen, until_ms = size.choose(), self._limit_yield(deadline_ms)
                most = min(limit, ceil(chosen / self._item_weight))
                weight = min(most * self._item_weight, 2 * self._page_weight)
                reading = await self._take_turn(size, chosen, weight, until_ms, lambda: read(most))
            page = await (read(limit) if reading is None else reading)
        finally:
            self.running -= 1
        if page.items:
            self._item_weight = _weigh_first(page)
        self._page_weight = max(len(page.items) * self._item_weight, self._page_weight * 7 // 8)
        return page

    def _limit_yield(self, deadline_ms: float) -> float:
        now_ms = self._now_ms()
        return now_ms + YIELD_SHARE * (deadline_ms - now_ms)

    async def _send_slices(
        self,
        size: SliceSize,
        weights: Sequence[int],
        until_ms: float,
        send: Callable[[int, int], Awaitable[list[T]]],
    ) -> list[T]:
        slices: list[asyncio.Future[list[T]]] = []
        start, count = 0, len(weights)
        try:
            while start < count and self._shared_ms > 0:
                chosen, end, weight = size.choose(), start, 0
                while end < count and weight < chosen:
                    end, weight = end + 1, weight + weights[end]
                sent = await self._take_turn(
                    size, chosen, weight, until_ms, partial(send, start, end)
                )
                if sent is None:
                    break
                slices.append(sent)
                start = end
            if start < count:
                slices.append(asyncio.ensure_future(send(start, count)))
            return [result for part in await asyncio.gather(*slices) for result in part]
        finally:
            for each in slices:
                each.cancel()

    async def _take_turn(
        self,
        size: SliceSize,
        chosen: int,
        weight: int,
        until_ms: float,
        send: Callable[[], Awaitable[T]],
    ) -> asyncio.Future[T] | None:
        """Send a slice and wait until it ends or stalls. Return None if its turn comes too late."""
        share, left_ms = min(weight / chosen, 1.0), until_ms - self._now_ms()
        slots = ceil(share * SLOTS)
        if left_ms <= 0 or not await self.turns.acquire(slots, left_ms):
            return None
        sent_ms, sending = self._now_ms(), asyncio.ensure_future(send())
        try:
            await asyncio.wait([sending], timeout=min(until_ms - sent_ms, STALL_MS) / 1000)
        except asyncio.CancelledError:
            sending.cancel()
            raise
        finally:
            self.turns.release(slots)
        took_ms = self._now_ms() - sent_ms
        if sending.done() or took_ms >= size.fixed_ms:
            size.record(chosen, share, took_ms)
        # A node renews its notice only when a slice arrives, so one slice must not outlast it.
        self._shared_ms -= min(took_ms, SHARED_WORK_MS / 3) * share
        return sending
