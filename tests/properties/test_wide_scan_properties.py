"""A scan that reads partitions at once returns each item once and in order, in few round trips."""

import asyncio
from types import SimpleNamespace
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from simulator.simulated_regions import ALARM
from timing.virtual_loop import passing, run_virtually

from dynamo.errors import Code, Failure, Unavailable
from dynamo.messages.query import QUERY_RESPONSE, QueryResponse
from dynamo.model.keys import item_key, partition_of_key, table_bounds
from dynamo.model.ranges import KeyRange, RangeScan, build_scan_range
from dynamo.model.types import ItemKey, PartitionId, Stamp
from dynamo.operations.bulk_pacer import BulkPacer
from dynamo.operations.scheduler import ASYNCIO
from dynamo.operations.wide_scans import read_partitions
from dynamo_node.api.streams import TableStream


class Pages:
    """Serves short pages after a second each, and skips empty partitions as a node does."""

    def __init__(self, sizes: list[int], page_items: int, failing: set[int]) -> None:
        self.keys = [
            item_key(PartitionId(partition), ALARM.id, b"%03d" % number, b"")
            for partition, size in enumerate(sizes)
            for number in range(size)
        ]
        self._sizes, self._page_items, self._failing = sizes, page_items, failing
        self.requests = 0

    async def read(self, span: KeyRange, limit: int) -> QueryResponse:
        assert limit > 0
        self.requests += 1
        number = self.requests
        await passing(1)
        if number in self._failing:
            raise Failure(Code.QUORUM_NOT_REACHED).error()
        inside = [key for key in self.keys if span.after < key < span.until]
        some, last = inside[: min(limit, self._page_items)], partition_of_key(span.after)
        upto = some[-1] if len(inside) > len(some) else ItemKey(b"")
        while not inside and self._sizes[last + 1 : last + 2] == [0]:
            last = PartitionId(last + 1)
            upto = table_bounds(last, ALARM.id)[0]
        items = tuple((key, (b"value",), b"") for key in some)
        return QueryResponse(QUERY_RESPONSE, 0, items, upto, Stamp(0))


@settings(max_examples=60, deadline=None)
@given(
    sizes=st.lists(st.sampled_from([0, 0, 0, 1, 2, 30]), min_size=1, max_size=12),
    page_items=st.integers(2, 40),
    limit=st.integers(1, 50),
    failing=st.sets(st.integers(1, 20), max_size=3),
    end=st.integers(1, 12),
)
def test_items_before_the_end_come_once_and_in_order(
    sizes: list[int], page_items: int, limit: int, failing: set[int], end: int
) -> None:
    async def scan() -> list[ItemKey]:
        found: list[ItemKey] = []
        rest: RangeScan | None = build_scan_range(ALARM.id, len(sizes))
        while rest is not None and partition_of_key(rest.span.after) < end:
            try:
                items, rest = await read_partitions(pages.read, rest, limit, end)
            except Unavailable:
                continue
            assert len(items) <= limit
            assert asyncio.all_tasks() == {asyncio.current_task()}
            found += [key for key, *_ in items]
        return found

    pages = Pages(sizes, page_items, failing)
    assert run_virtually(scan()) == [key for key in pages.keys if partition_of_key(key) < end]


def test_a_grpc_scan_takes_few_round_trips_and_resumes_at_each_cursor() -> None:
    pages = Pages([0, 1, 2, 1] * 64, 100, set())

    async def send(query: Any, *_: object) -> QueryResponse:
        return await pages.read(KeyRange(query.after, query.until), query.limit)

    node = SimpleNamespace(config=SimpleNamespace(partitions=256))
    api: Any = SimpleNamespace(
        prepare_pacer=lambda: BulkPacer(ASYNCIO.now_ms),
        find_table=lambda _: ALARM,
        send=send,
        node=node,
    )

    async def scan(after: bytes) -> list[Any]:
        stream = TableStream(api, "alarm", 60_000)
        return [page async for page in stream.read_range(stream.plan_scan(), after, 0, None)]

    async def run() -> None:
        clock = asyncio.get_running_loop().time
        began_s = clock()
        first, *others = await scan(b"")
        assert round(clock() - began_s) == 8
        assert [key for page in (first, *others) for key, *_ in page.items] == pages.keys
        assert others[-1].cursor == b""
        assert await scan(first.cursor) == others

    run_virtually(run())


def test_a_large_table_is_read_one_page_at_a_time() -> None:
    async def run() -> None:
        pages = Pages([30] * 4, 10, set())
        items, _ = await read_partitions(pages.read, build_scan_range(ALARM.id, 4), 1000)
        assert (len(items), pages.requests) == (10, 1)

    run_virtually(run())
