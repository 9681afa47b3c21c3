"""A client's concurrent writes of one strong item, in virtual time."""

import asyncio

import pytest
from timing.virtual_loop import passing, run_virtually

from dynamo.errors import DeadlineExceeded
from dynamo.model.types import TableId
from dynamo_client._cluster import write_slots
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.write_slots import WriteSlots

ITEM = TableId(1), b"k", b""


def test_writes_beyond_the_slots_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """One that times out or is cancelled while it waits neither takes nor adds a slot."""
    monkeypatch.setattr(write_slots, "ITEM_SLOTS_MAX", 2)

    async def scenario() -> None:
        calls = Calls()
        slots = WriteSlots(calls)

        async def write(timeout_ms: float) -> int:
            if not slots.enter(ITEM):
                await slots.wait(ITEM, timeout_ms)
            began_ms = round(calls.now_ms())
            await passing(0.1)
            slots.leave(ITEM)
            return began_ms

        timeouts_ms = (1000, 1000, 50, 1000, 1000, 1000, 1000)
        writes = [asyncio.create_task(write(each)) for each in timeouts_ms]
        await passing(0.01)
        writes[3].cancel()
        results = await asyncio.gather(*writes, return_exceptions=True)
        assert [*map(type, results[2:4])] == [DeadlineExceeded, asyncio.CancelledError]
        assert results[:2] + results[4:] == [0, 0, 100, 100, 200]
        assert not slots.writers
        assert not calls.waiting_writes

    run_virtually(scenario())


def test_writes_that_give_up_together_leave_no_extra_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_slots, "ITEM_SLOTS_MAX", 3)

    async def scenario() -> None:
        slots = WriteSlots(Calls())
        began: list[str] = []

        async def write(name: str) -> None:
            if not slots.enter(ITEM):
                await slots.wait(ITEM, 1000)
            try:
                began.append(name)
                await passing(0.5)
            finally:
                slots.leave(ITEM)

        writes = [asyncio.create_task(write("early")) for _ in range(6)]
        await passing(0.01)
        for task in writes[1:]:
            task.cancel()
        await passing(0.01)
        writes += [asyncio.create_task(write("late")) for _ in range(5)]
        await passing(0.01)
        assert began.count("late") == 2
        await asyncio.gather(*writes, return_exceptions=True)
        assert began.count("late") == 5
        assert not slots.writers

    run_virtually(scenario())


def test_a_write_that_is_cancelled_as_it_gets_its_slot_passes_it_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(write_slots, "ITEM_SLOTS_MAX", 1)

    async def scenario() -> None:
        slots = WriteSlots(Calls())
        assert [slots.enter(ITEM) for _ in range(3)] == [True, False, False]
        second, third = [asyncio.create_task(slots.wait(ITEM, 1000)) for _ in range(2)]
        await passing(0.01)
        slots.leave(ITEM)
        second.cancel()
        await third
        slots.leave(ITEM)
        assert not slots.writers

    run_virtually(scenario())
