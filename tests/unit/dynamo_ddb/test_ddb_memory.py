"""Large requests take turns."""

import asyncio

import pytest

from dynamo_ddb import memory
from dynamo_ddb.errors import ThrottlingException
from dynamo_ddb.memory import RESERVED_BYTES_MAX, MemoryBudget


async def test_reservations_are_granted_in_order_within_the_budget() -> None:
    budget, running, seen = MemoryBudget(), set[str](), list[str]()

    async def run(name: str, share: float) -> None:
        async with budget.reserve(int(share * RESERVED_BYTES_MAX)):
            running.add(name)
            seen.append("".join(sorted(running)))
            for _ in range(10):
                await asyncio.sleep(0)
            running.remove(name)

    await asyncio.gather(*map(run, "abcde", (0.5, 0.4, 3, 0.05, 0.05), strict=False))
    assert seen == ["a", "ab", "c", "d", "de"]


async def test_a_request_that_waits_too_long_is_throttled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "WAIT_TIMEOUT_S", 0.001)
    budget = MemoryBudget()
    async with budget.reserve(RESERVED_BYTES_MAX // 2):
        with pytest.raises(ThrottlingException):
            async with budget.reserve(RESERVED_BYTES_MAX):
                pass
        async with budget.reserve(RESERVED_BYTES_MAX // 2):
            pass


async def test_a_small_reservation_does_not_wait_for_large_ones() -> None:
    budget = MemoryBudget()

    async def wait_for_turn() -> None:
        async with budget.reserve(RESERVED_BYTES_MAX):
            pass

    async with budget.reserve(RESERVED_BYTES_MAX):
        waiting = asyncio.create_task(wait_for_turn())
        await asyncio.sleep(0)
        async with budget.reserve(memory.SMALL_BYTES):
            assert not waiting.done()
    await waiting
