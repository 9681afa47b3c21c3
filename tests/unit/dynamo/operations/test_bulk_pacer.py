"""Bulk work beside single requests, on a server of fixed capacity, in virtual time."""

import asyncio
from types import SimpleNamespace

import pytest
from timing.virtual_loop import passing, run_virtually

from dynamo.model.ranges import build_scan_range
from dynamo.operations.bulk_pacer import WRITE_SLICE_MIN, BulkPacer, weigh
from dynamo.operations.scheduler import ASYNCIO

ITEM_MS = 0.08
now_ms = ASYNCIO.now_ms


class Server:
    """Handles items in order. Each response then takes `fixed_ms`, as for a sync."""

    def __init__(self, fixed_ms: float = 1.5) -> None:
        self.pacer, self.fixed_ms, self.free_ms = BulkPacer(now_ms), fixed_ms, 0.0
        self.slices: list[int] = []

    async def serve(self, weight: int) -> None:
        self.free_ms = max(self.free_ms, now_ms()) + weight * ITEM_MS
        await passing((self.free_ms + self.fixed_ms - now_ms()) / 1000)

    async def put(self, items: int = 500, weight: int = 1, timeout_ms: float = 20_000) -> None:
        async def send(start: int, end: int) -> list[int]:
            self.slices.append(end - start)
            await self.serve((end - start) * weight)
            return [*range(start, end)]

        deadline_ms = now_ms() + timeout_ms
        results = await self.pacer.run(self.pacer.writes, [weight] * items, deadline_ms, send)
        assert results == [*range(items)]
        assert now_ms() < deadline_ms

    async def put_large(self) -> None:
        await self.put(30, weigh(64 << 10))

    async def get(self, value_bytes: int = 64 << 10, table: int = 1) -> None:
        async def read(start: int, end: int) -> list[int]:
            self.slices.append(end - start)
            await self.serve((end - start) * weigh(value_bytes))
            return [*range(start, end)]

        size, deadline_ms = self.pacer.reads, now_ms() + 20_000
        results = await self.pacer.read_batch(
            size, table, 30, deadline_ms, read, lambda _: value_bytes
        )
        assert results == [*range(30)]

    async def scan(self) -> None:
        async def read(limit: int) -> SimpleNamespace:
            await self.serve(min(limit, 256))
            return SimpleNamespace(items=[(b"", (b"value",), b"")] * min(limit, 256))

        span, left = build_scan_range(1, 8).span, 2000
        while left > 0:
            left -= len((await self.pacer.read_page(span, 1 << 30, now_ms() + 9000, read)).items)


async def measure(job, fixed_ms: float, *, yields: bool) -> tuple[float, float]:
    """Return the time that two tasks take for their jobs, and the others' 95th percentile."""
    server, latencies_ms = Server(fixed_ms), []

    async def repeat() -> None:
        for _ in range(25):
            await job(server)

    jobs = asyncio.gather(repeat(), repeat())
    while not jobs.done():
        if yields:
            server.pacer.note_other_request()
        latencies_ms.append(max(server.free_ms - now_ms(), 0) + ITEM_MS + fixed_ms)
        await passing(0.011)
    await jobs
    return now_ms(), sorted(latencies_ms)[len(latencies_ms) * 95 // 100]


@pytest.mark.parametrize("fixed_ms", [2, 10, 80])
@pytest.mark.parametrize("job", [Server.put, Server.put_large, Server.scan])
def test_bulk_work_yields_and_keeps_half_of_its_rate(job, fixed_ms: float) -> None:
    full_ms, delayed_ms = run_virtually(measure(job, fixed_ms, yields=False))
    paced_ms, others_ms = run_virtually(measure(job, fixed_ms, yields=True))
    assert paced_ms <= 2 * full_ms
    one_item_ms = fixed_ms + ITEM_MS * (weigh(64 << 10) if job is Server.put_large else 1)
    assert others_ms <= 3.5 * one_item_ms
    assert delayed_ms > 30 + fixed_ms or fixed_ms > 2


@pytest.mark.parametrize("fixed_ms", [2, 10, 80])
def test_reads_of_large_values_keep_half_of_their_rate(fixed_ms: float) -> None:
    full_ms, delayed_ms = run_virtually(measure(Server.get, fixed_ms, yields=False))
    paced_ms, others_ms = run_virtually(measure(Server.get, fixed_ms, yields=True))
    assert paced_ms <= 2 * full_ms
    assert others_ms < delayed_ms / 2 or fixed_ms > 10


def test_large_values_do_not_slow_down_later_reads_of_small_ones() -> None:
    async def scenario() -> None:
        server = Server()
        server.pacer.note_other_request()
        await server.get(1 << 20)
        await server.get(100, table=2)
        assert server.slices == [30, 30]
        await server.get(100)
        await server.get(100)
        assert server.slices[2:] == [1, 29, 30]

    run_virtually(scenario())


def test_missing_items_neither_end_pacing_nor_are_read_one_by_one() -> None:
    async def scenario() -> None:
        server = Server()
        server.pacer.note_other_request()
        await server.get(1 << 20)
        await server.get(0)
        assert len(server.slices) < 12
        server.slices.clear()
        await server.get(1 << 20)
        assert server.slices[0] <= 4, "the largest slice holds 4 MiB"

    run_virtually(scenario())


def test_a_wide_scan_yields_except_at_the_start_of_a_partition() -> None:
    async def scenario() -> None:
        pacer, start, limits = BulkPacer(now_ms), build_scan_range(1, 8).span, []

        async def read(limit: int) -> SimpleNamespace:
            limits.append(limit)
            return SimpleNamespace(items=[(b"", (b"value",), b"")] * limit)

        pacer.note_other_request()
        for span in start, start.behind(start.after + b"key"), start:
            await pacer.read_page(span, 256, 9000, read, is_wide=True)
        assert [limit < 256 for limit in limits] == [False, True, False]

    run_virtually(scenario())


def test_pacing_outlasts_a_pause_but_ends_without_other_requests() -> None:
    async def scenario() -> None:
        server = Server()
        await server.put()
        server.pacer.note_other_request()
        await passing(60)
        for _ in range(7):
            await server.put()
        assert server.slices[0] == server.slices[-1] == 500
        assert max(server.slices[1:30]) == WRITE_SLICE_MIN

    run_virtually(scenario())


def test_a_batch_stops_yielding_in_time_for_its_deadline() -> None:
    async def scenario() -> None:
        server = Server()
        server.pacer.note_other_request()
        await asyncio.gather(*(server.put(timeout_ms=200) for _ in range(4)))
        assert min(server.slices[-4:]) > 300

    run_virtually(scenario())


def test_a_stuck_slice_blocks_nothing_and_is_cancelled_with_its_batch() -> None:
    async def scenario() -> None:
        server, sent, stuck = Server(), [], asyncio.Future()
        pacer = server.pacer

        async def send(start: int, end: int) -> list[int]:
            sent.extend(range(start, end))
            return [] if start else await stuck

        pacer.note_other_request()
        batch = asyncio.create_task(pacer.run(pacer.writes, [1] * 200, 60_000, send))
        await passing(0.001)
        await server.put(10)
        assert now_ms() < 5, "a small batch does not wait"
        await passing(1)
        assert sent == [*range(200)]
        batch.cancel()
        await server.put()
        assert stuck.cancelled()
        assert not pacer.running

    run_virtually(scenario())
