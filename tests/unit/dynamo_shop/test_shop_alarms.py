"""Alarms ring once they are due, whoever set them, until somebody has dealt with them."""

import asyncio
from typing import Any

from shop_store import MemoryStore
from virtual_loop import passing, run_virtually

from dynamo_shop.domain.errors import Busy
from dynamo_shop.store.timers import AGAIN_MS, LATE_MS, RINGS_MAX, SLOT_MS, SWEEP_MS, Alarms

NOW_MS = 1_000 * SLOT_MS


class Watch:
    """Alarms, and what they had looked at."""

    def __init__(self) -> None:
        table: Any = MemoryStore().table("shop_alarm")
        self.now_ms = NOW_MS
        self.alarms, self.seen = Alarms(table, "hold", lambda: self.now_ms), list[str]()
        self.again_ms: int | None = None
        self.error: Exception | None = None

    async def rung(self, now_ms: int) -> list[str]:
        async def look(id: str, since_ms: int) -> int | None:
            self.seen.append(id)
            if self.error is not None:
                raise self.error
            return self.again_ms

        self.seen.clear()
        self.now_ms = now_ms
        await self.alarms.ring(look)
        return list(self.seen)


async def test_an_alarm_rings_when_it_is_due_and_once() -> None:
    watch = Watch()
    await watch.alarms.set("late", NOW_MS + 2)
    await watch.alarms.set("soon", NOW_MS + 1)
    assert await watch.rung(NOW_MS) == []
    assert await watch.rung(NOW_MS + 1) == ["soon"]
    assert await watch.rung(NOW_MS + 2) == ["late"]
    assert await watch.rung(NOW_MS + 3) == []


async def test_nothing_is_missed_after_days_without_anybody() -> None:
    watch = Watch()
    await watch.rung(NOW_MS)
    await watch.alarms.set("a", NOW_MS + SLOT_MS)
    await watch.alarms.set("b", NOW_MS + 300 * SLOT_MS)
    assert await watch.rung(NOW_MS + 3000 * SLOT_MS) == ["a", "b"]
    await watch.alarms.set("slow", NOW_MS + 3000 * SLOT_MS - LATE_MS)
    assert await watch.rung(NOW_MS + 3000 * SLOT_MS) == ["slow"]


async def test_what_is_not_over_or_fails_rings_again() -> None:
    watch = Watch()
    await watch.alarms.set("a", NOW_MS)
    watch.again_ms = NOW_MS + 5 * SLOT_MS
    assert await watch.rung(NOW_MS) == ["a"]
    assert await watch.rung(NOW_MS + 1) == []
    watch.error = Busy("later")
    assert await watch.rung(NOW_MS + 5 * SLOT_MS) == ["a"]
    watch.error = watch.again_ms = None
    assert await watch.rung(NOW_MS + 5 * SLOT_MS + AGAIN_MS) == ["a"]


async def test_one_round_has_so_many_alarms_of_a_slot() -> None:
    watch = Watch()
    for number in range(RINGS_MAX + 1):
        await watch.alarms.set(f"a{number}", NOW_MS)
    assert len(await watch.rung(NOW_MS)) == RINGS_MAX
    assert len(await watch.rung(NOW_MS)) == 1


async def test_an_early_alarm_behind_a_late_one_is_found_after_days() -> None:
    watch = Watch()
    await watch.alarms.set("late", NOW_MS + 1000 * SLOT_MS)
    await watch.alarms.set("early", NOW_MS + SLOT_MS)
    assert await watch.rung(NOW_MS + 3000 * SLOT_MS) == ["early", "late"]


async def test_a_defect_in_one_look_keeps_no_other_waiting() -> None:
    watch = Watch()
    await watch.alarms.set("a", NOW_MS)
    await watch.alarms.set("b", NOW_MS)
    watch.error = KeyError("a defect")
    assert await watch.rung(NOW_MS) == ["a", "b"]


async def test_what_several_processes_look_at_for_hours_has_one_alarm() -> None:
    """Each asks the table before the others have dealt with what is in it."""
    store: Any = MemoryStore()
    now_ms, table = NOW_MS, store.table("shop_alarm")
    processes = [Alarms(table, "hold", lambda: now_ms) for _ in range(3)]
    await processes[0].set("stuck", now_ms)

    async def look(id: str, since_ms: int) -> int:
        nonlocal now_ms
        now_ms += 1
        again_ms = now_ms + AGAIN_MS
        await asyncio.sleep(0)
        return again_ms

    for _ in range(30):
        await asyncio.gather(*(process.ring(look) for process in processes))
        now_ms += 2_000
    assert len([place for place in table.items if place[0] != b"hold"]) <= 2


def test_a_watch_hears_a_burst_in_time_and_what_was_written_late_with_the_next_sweep() -> None:
    async def run() -> None:
        loop, seen = asyncio.get_running_loop(), set[str]()
        table = MemoryStore().table("shop_alarm")
        alarms = Alarms(table, "hold", lambda: NOW_MS + int(loop.time() * 1000))

        async def look(id: str, since_ms: int) -> None:
            await passing(0.3)
            seen.add(id)

        watching = loop.create_task(alarms.watch(look, 2))
        for number in range(2 * RINGS_MAX + 1):
            await alarms.set(str(number), NOW_MS + 1000)
        await passing(20)
        assert len(seen) == 2 * RINGS_MAX + 1
        await alarms.set("late", NOW_MS - SLOT_MS)
        await passing(SWEEP_MS / 1000)
        assert "late" in seen
        watching.cancel()

    run_virtually(run())


def test_a_backlog_is_worked_off_without_going_through_all_that_has_rung() -> None:
    async def run() -> None:
        loop, seen, starts_ms = asyncio.get_running_loop(), set[str](), list[int]()
        table = MemoryStore().table("shop_alarm")
        alarms = Alarms(table, "hold", lambda: NOW_MS + int(loop.time() * 1000))
        query, first_ms = table.query, NOW_MS - SLOT_MS

        def noted(slot: str, **how: Any) -> Any:
            starts_ms.append(int(how["start"].rstrip("/")))
            return query(slot, **how)

        async def look(id: str, since_ms: int) -> None:
            seen.add(id)

        table.query = noted
        for number in range(3 * RINGS_MAX):
            await alarms.set(str(number), first_ms + 50 * number)
        watching = loop.create_task(alarms.watch(look, 2))
        await passing(1)
        starts_ms.clear()
        await passing(4)
        watching.cancel()
        assert len(seen) == 3 * RINGS_MAX
        assert min(starts_ms) > first_ms

    run_virtually(run())
