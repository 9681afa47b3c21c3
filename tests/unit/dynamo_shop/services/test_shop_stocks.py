"""The stock cache saves reads and never affects correctness."""

import asyncio
from collections import Counter
from random import Random
from typing import Any

import pytest
from shop.store import MemoryStore
from timing.virtual_loop import passing, run_virtually

from dynamo_shop.domain.errors import FailedPrecondition
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.inventory import stocks
from dynamo_shop.services.inventory.logic import LINES_MAX, build_reservation
from dynamo_shop.services.inventory.reservations import RETENTION_MS, Reservations
from dynamo_shop.util.deadline import Deadline


class TwoProcesses:
    """Two processes on one store."""

    def __init__(self) -> None:
        self.operations: Counter[str] = Counter()
        self.now_ms = 10**12
        self.store = MemoryStore(self._count)
        host: Any = ServiceHost(None, self.store, None, lambda: self.now_ms)  # type: ignore[arg-type]
        self.one, self.other = Reservations(host), Reservations(host)

    async def _count(self, table: str, writes: bool) -> None:
        if table == "shop_stock":
            self.operations["writes" if writes else "reads"] += 1
        await asyncio.sleep(0)


async def receive(process: Reservations, product_id: str, count: int) -> None:
    await process.change_stock(
        product_id, lambda stock: stock.apply_change(count, str(count), 0), Deadline(60_000)
    )


async def reserve(process: Reservations, id: str, **lines: int) -> None:
    await process.reserve(id, build_reservation(lines, 60_000, 10**12), Deadline(3000))


async def test_a_line_is_two_writes_and_no_read() -> None:
    processes = TwoProcesses()
    await receive(processes.one, "mug", 5)
    processes.operations.clear()
    await reserve(processes.one, "r", mug=1)
    await processes.one.commit("r", Deadline(3000))
    assert processes.operations == {"writes": 2}


async def test_concurrent_purchases_share_writes_and_read_nothing() -> None:
    processes = TwoProcesses()
    await receive(processes.one, "mug", 1000)
    processes.operations.clear()

    async def buy(id: str) -> None:
        await reserve(processes.one, id, mug=1)
        await processes.one.commit(id, Deadline(3000))

    await asyncio.gather(*(buy(f"r{number}") for number in range(20)))
    assert processes.operations["writes"] <= 6
    assert processes.operations["reads"] == 0
    (stock,) = await processes.one.stocks(["mug"], Deadline(3000))
    assert (stock.on_hand, stock.holds) == (980, {})


def test_delayed_retry_in_the_same_process_does_not_hold_sold_units() -> None:
    """The retry sees HOLDING, then stalls on one product until the first call has committed."""

    async def run(rng: Random) -> None:
        processes = TwoProcesses()
        for name in ("cup", "mug", "pot"):
            await receive(processes.one, name, 10)
        processes.store.fault_hook = lambda table, writes: passing(rng.random() ** 8 / 10)
        lines = {"cup": 1, "mug": 1, "pot": 1}
        calls = [asyncio.create_task(reserve(processes.one, "r", **lines)) for _ in range(3)]
        await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
        await processes.one.commit("r", Deadline(3000))
        await asyncio.gather(*calls)
        stocks = await processes.one.stocks(lines, Deadline(3000))
        assert [(stock.on_hand, stock.holds) for stock in stocks] == [(9, {})] * 3

    for seed in range(40):
        run_virtually(run(Random(seed)))


async def test_stale_cache_causes_no_refusal_oversell_or_leak() -> None:
    processes = TwoProcesses()
    await receive(processes.one, "mug", 1)
    await receive(processes.other, "mug", 2)
    await reserve(processes.one, "a", mug=2)
    with pytest.raises(FailedPrecondition, match="not enough"):
        await reserve(processes.other, "b", mug=2)
    await reserve(processes.one, "c", mug=1)
    await processes.other.commit("c", Deadline(3000))
    (stock,) = await processes.one.stocks(["mug"], Deadline(3000))
    assert (stock.on_hand, list(stock.holds)) == (2, ["a"])


async def test_cached_hold_is_not_reused_by_a_later_reservation() -> None:
    processes = TwoProcesses()
    await receive(processes.one, "mug", 1)
    await reserve(processes.one, "r", mug=1)
    await processes.other.commit("r", Deadline(3000))
    processes.now_ms += 2 * RETENTION_MS
    assert await processes.other.on_timer("r", 10**12) is None
    with pytest.raises(FailedPrecondition, match="not enough"):
        await processes.one.reserve(
            "r", build_reservation({"mug": 1}, 60_000, processes.now_ms), Deadline(3000)
        )


async def test_stock_cache_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stocks, "CACHE_ENTRIES_MAX", 2)
    processes = TwoProcesses()
    for name in ("cup", "mug", "pot"):
        await receive(processes.one, name, 5)
    processes.operations.clear()
    await reserve(processes.one, "r", cup=1, mug=1, pot=1)
    assert processes.operations["reads"] == 1


def test_full_cart_is_reserved_within_the_step_timeout() -> None:
    async def run() -> None:
        processes, lines = TwoProcesses(), {f"p{number}": 1 for number in range(LINES_MAX)}
        for name in lines:
            await receive(processes.one, name, 100)
        processes.store.fault_hook = lambda table, writes: passing(0.1)
        await reserve(processes.other, "r", **lines)

    run_virtually(run())


def test_exactly_one_buyer_gets_the_last_units() -> None:
    async def run(rng: Random) -> None:
        processes = TwoProcesses()
        for name in ("cup", "mug"):
            await receive(processes.one, name, 1)
        processes.store.fault_hook = lambda table, writes: passing(rng.random() / 100)
        both = [reserve(processes.other, id, cup=1, mug=1) for id in "ab"]
        assert (await asyncio.gather(*both, return_exceptions=True)).count(None) == 1

    for seed in range(20):
        run_virtually(run(Random(seed)))
