"""Durable timers fire when due and repeat until their handler succeeds."""

import asyncio
from typing import Any

import pytest
from shop.store import MemoryStore
from timing.virtual_loop import passing, run_virtually

from dynamo_client import PermissionDenied
from dynamo_shop.domain.errors import Busy
from dynamo_shop.store.timers import (
    HOUR_MS,
    LATE_MS,
    POSTPONE_MS,
    QUIET_MS,
    RETRY_DELAY_MS,
    SLOT_MS,
    SWEEP_MS,
    TIMERS_PER_POLL_MAX,
    DurableTimers,
)

NOW_MS = 1_000 * SLOT_MS


class TimerHarness:
    """Timers with a manual clock and a recording handler."""

    def __init__(self) -> None:
        table: Any = MemoryStore().table("shop_alarm")
        self.table = table
        self.now_ms = NOW_MS
        self.timers, self.seen = DurableTimers(table, "hold", lambda: self.now_ms), list[str]()
        self.again_ms: int | None = None
        self.error: Exception | None = None

    async def handle(self, id: str, since_ms: int) -> int | None:
        self.seen.append(id)
        if self.error is not None:
            raise self.error
        return self.again_ms

    async def fire_at(self, now_ms: int) -> list[str]:
        self.seen.clear()
        self.now_ms = now_ms
        await self.timers.fire_due(self.handle)
        return list(self.seen)


async def test_timer_fires_once_when_due() -> None:
    harness = TimerHarness()
    await harness.timers.set("late", NOW_MS + 2)
    await harness.timers.set("soon", NOW_MS + 1)
    assert await harness.fire_at(NOW_MS) == []
    assert await harness.fire_at(NOW_MS + 1) == ["soon"]
    assert await harness.fire_at(NOW_MS + 2) == ["late"]
    assert await harness.fire_at(NOW_MS + 3) == []


async def test_timers_survive_days_of_downtime() -> None:
    harness = TimerHarness()
    await harness.fire_at(NOW_MS)
    await harness.timers.set("a", NOW_MS + SLOT_MS)
    await harness.timers.set("b", NOW_MS + 300 * SLOT_MS)
    assert await harness.fire_at(NOW_MS + 3000 * SLOT_MS) == ["a", "b"]
    await harness.timers.set("slow", NOW_MS + 3000 * SLOT_MS - LATE_MS)
    assert await harness.fire_at(NOW_MS + 3000 * SLOT_MS) == ["slow"]


@pytest.mark.parametrize("history", ["new", "released", "secured", "secured and upgraded"])
async def test_catching_up_reads_only_the_hours_that_have_timers(history: str) -> None:
    harness, queries = TimerHarness(), list[str]()
    table, query = harness.table, harness.table.query
    for id, hours in (("a", 7), ("b", 40), ("later", 90)):
        due_ms = NOW_MS + hours * HOUR_MS
        if history == "new":
            await harness.timers.set(id, due_ms)
        else:
            await table.put("hold", NOW_MS, sort_key="start")
            await table.put(f"hold/{due_ms // SLOT_MS}", NOW_MS, sort_key=f"{due_ms:015}/{id}")

    def count_query(key: str, **options: Any) -> Any:
        queries.append(key)
        return query(key, **options)

    def deny() -> None:
        raise PermissionDenied("no grant for the whole table")

    await harness.timers.upgrade()  # the earlier release may be running, so this marks nothing
    if "upgraded" in history:
        await DurableTimers(table, "hold", lambda: NOW_MS + 50 * HOUR_MS).upgrade()
    table.query = count_query
    if history != "released":
        table.scan = deny
    for hours, due in ((50, ["a", "b"]), (50, []), (100, ["later"]), (100, [])):
        queries.clear()
        assert await harness.fire_at(NOW_MS + hours * HOUR_MS) == due
        assert len(queries) < 150 or history == "secured"
    assert not [mark async for mark in query("hold", start="due/", stop="due0")]


def test_a_backlog_from_before_a_pause_does_not_read_the_missed_minutes() -> None:
    async def run() -> None:
        harness, queries = TimerHarness(), list[str]()
        query = harness.table.query
        for number in range(TIMERS_PER_POLL_MAX + 1):
            await harness.timers.set(str(number), NOW_MS)
        harness.now_ms += 50 * HOUR_MS
        harness.table.query = lambda key, **options: queries.append(key) or query(key, **options)
        watching = asyncio.create_task(harness.timers.watch(harness.handle, 1))
        await passing(5)
        watching.cancel()
        assert len(harness.seen) == TIMERS_PER_POLL_MAX + 1
        assert len(queries) < 300

    run_virtually(run())


async def test_rescheduled_and_failed_timers_fire_again() -> None:
    harness = TimerHarness()
    await harness.timers.set("a", NOW_MS)
    harness.again_ms = NOW_MS + 5 * SLOT_MS
    assert await harness.fire_at(NOW_MS) == ["a"]
    assert await harness.fire_at(NOW_MS + 1) == []
    harness.error = Busy("later")
    assert await harness.fire_at(NOW_MS + 5 * SLOT_MS) == ["a"]
    harness.error = harness.again_ms = None
    assert await harness.fire_at(NOW_MS + 5 * SLOT_MS + RETRY_DELAY_MS) == ["a"]


async def test_timers_per_poll_limit() -> None:
    harness = TimerHarness()
    for number in range(TIMERS_PER_POLL_MAX + 1):
        await harness.timers.set(f"a{number}", NOW_MS)
    assert len(await harness.fire_at(NOW_MS)) == TIMERS_PER_POLL_MAX
    assert len(await harness.fire_at(NOW_MS)) == 1


async def test_earlier_timer_set_after_a_later_one_fires() -> None:
    harness = TimerHarness()
    await harness.timers.set("late", NOW_MS + 1000 * SLOT_MS)
    await harness.timers.set("early", NOW_MS + SLOT_MS)
    assert await harness.fire_at(NOW_MS + 3000 * SLOT_MS) == ["early", "late"]


async def test_failing_handler_does_not_block_other_timers() -> None:
    harness = TimerHarness()
    await harness.timers.set("a", NOW_MS)
    await harness.timers.set("b", NOW_MS)
    harness.error = KeyError("a defect")
    assert await harness.fire_at(NOW_MS) == ["a", "b"]


async def test_concurrent_processes_do_not_multiply_timers() -> None:
    """Every process reads the timer before any has rescheduled it."""
    store: Any = MemoryStore()
    now_ms, table = NOW_MS, store.table("shop_alarm")
    processes = [DurableTimers(table, "hold", lambda: now_ms) for _ in range(3)]
    await processes[0].set("stuck", now_ms)

    async def handler(id: str, since_ms: int) -> int:
        nonlocal now_ms
        now_ms += 1
        again_ms = now_ms + RETRY_DELAY_MS
        await asyncio.sleep(0)
        return again_ms

    for _ in range(30):
        await asyncio.gather(*(process.fire_due(handler) for process in processes))
        now_ms += 2_000
    assert len([place for place in table.items if place[0] != b"hold"]) <= 2


def test_polls_drain_a_burst_and_sweeps_find_late_writes() -> None:
    async def run() -> None:
        loop, seen = asyncio.get_running_loop(), set[str]()
        table = MemoryStore().table("shop_alarm")
        timers = DurableTimers(table, "hold", lambda: NOW_MS + int(loop.time() * 1000))

        async def handler(id: str, since_ms: int) -> None:
            await passing(0.3)
            seen.add(id)

        watching = loop.create_task(timers.watch(handler, 2))
        for number in range(2 * TIMERS_PER_POLL_MAX + 1):
            await timers.set(str(number), NOW_MS + 1000)
        await passing(20)
        assert len(seen) == 2 * TIMERS_PER_POLL_MAX + 1
        await timers.set("late", NOW_MS - SLOT_MS)
        await passing(SWEEP_MS / 1000)
        assert "late" in seen
        watching.cancel()

    run_virtually(run())


def test_watching_each_minute_fires_a_whole_backlog_on_the_minute() -> None:
    async def run() -> None:
        loop, seen = asyncio.get_running_loop(), set[str]()
        table: Any = MemoryStore().table("shop_alarm")
        timers = DurableTimers(table, "price", lambda: NOW_MS + 20_000 + int(loop.time() * 1000))

        async def handler(id: str, since_ms: int) -> None:
            seen.add(id)

        watching = loop.create_task(timers.watch_each_minute(handler))
        for number in range(2 * TIMERS_PER_POLL_MAX + 1):
            await timers.set(str(number), NOW_MS + SLOT_MS)
        await passing(39)
        assert not seen
        await passing(3)
        watching.cancel()
        assert len(seen) == 2 * TIMERS_PER_POLL_MAX + 1

    run_virtually(run())


def test_backlog_does_not_rescan_fired_timers() -> None:
    async def run() -> None:
        loop, seen, starts_ms = asyncio.get_running_loop(), set[str](), list[int]()
        table = MemoryStore().table("shop_alarm")
        timers = DurableTimers(table, "hold", lambda: NOW_MS + int(loop.time() * 1000))
        query, first_ms = table.query, NOW_MS - SLOT_MS

        def record_query(slot: str, **options: Any) -> Any:
            starts_ms.append(int(options["start"].rstrip("/")))
            return query(slot, **options)

        async def handler(id: str, since_ms: int) -> None:
            seen.add(id)

        table.query = record_query
        for number in range(3 * TIMERS_PER_POLL_MAX):
            await timers.set(str(number), first_ms + 50 * number)
        watching = loop.create_task(timers.watch(handler, 2))
        await passing(1)
        starts_ms.clear()
        await passing(4)
        watching.cancel()
        assert len(seen) == 3 * TIMERS_PER_POLL_MAX
        assert min(starts_ms) > first_ms

    run_virtually(run())


async def test_a_short_postponement_writes_nothing_and_survives_a_crash(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("dynamo_shop.store.timers.POSTPONED_MAX", TIMERS_PER_POLL_MAX)
    harness, ids = TimerHarness(), [f"{number:03}" for number in range(TIMERS_PER_POLL_MAX + 1)]

    def restart() -> None:
        harness.timers = DurableTimers(harness.table, "hold", lambda: harness.now_ms, True)

    def list_due_ms() -> list[int]:
        return sorted(int(at[:15]) for key, at in harness.table.items if key != b"hold")

    restart()
    for id in ids:
        await harness.timers.set(id, NOW_MS)
    harness.again_ms = later_ms = NOW_MS + POSTPONE_MS
    assert [await harness.fire_at(NOW_MS) for _ in range(3)] == [ids[:-1], ids[-1:], []]
    assert list_due_ms() == [NOW_MS] * TIMERS_PER_POLL_MAX + [later_ms]
    assert await harness.fire_at(later_ms - 1) == []
    restart()
    assert await harness.fire_at(later_ms - 1) == ids[:-1]
    harness.again_ms = later_ms + SLOT_MS
    assert sorted(await harness.fire_at(later_ms)) == ids
    assert list_due_ms() == [later_ms] + [later_ms + SLOT_MS] * TIMERS_PER_POLL_MAX


def test_an_idle_process_reads_little_and_still_fires_on_time() -> None:
    async def run() -> None:
        loop, reads, late_ms = asyncio.get_running_loop(), list[str](), list[int]()

        async def record(table: str, writes: bool) -> None:
            reads.append(table)

        def wall_ms() -> int:
            return NOW_MS + int(loop.time() * 1000)

        async def handler(due_ms: str, since_ms: int) -> None:
            late_ms.append(wall_ms() - int(due_ms))

        table = MemoryStore(record).table("shop_alarm")
        own, other = (DurableTimers(table, "hold", wall_ms) for _ in range(2))
        watching = loop.create_task(own.watch(handler, 2))
        await passing(600)
        assert len(reads) < 600 / 4
        for setter, delay_ms in [(own, 1_000), (other, QUIET_MS)] * 10:
            await setter.set(str(due_ms := wall_ms() + delay_ms), due_ms)
            await passing(33)
        watching.cancel()
        assert len(late_ms) == 20
        assert 0 <= min(late_ms) <= max(late_ms) <= 2_000

    run_virtually(run())
