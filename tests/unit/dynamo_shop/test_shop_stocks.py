"""What a process remembers of stocks saves reads, and decides nothing."""

import asyncio
from collections import Counter
from random import Random
from typing import Any

import pytest
from shop_store import MemoryStore
from virtual_loop import passing, run_virtually

from dynamo_shop.domain.errors import Precluded
from dynamo_shop.inventory import stocks
from dynamo_shop.inventory.logic import LINES_MAX, wanted
from dynamo_shop.inventory.reservations import KEPT_MS, Reservations
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import Host


class Depot:
    """Two processes on one store."""

    def __init__(self) -> None:
        self.asked: Counter[str] = Counter()
        self.now_ms = 10**12
        self.store = MemoryStore(self._count)
        host: Any = Host(None, self.store, None, lambda: self.now_ms)  # type: ignore[arg-type]
        self.one, self.other = Reservations(host), Reservations(host)

    async def _count(self, table: str, writes: bool) -> None:
        if table == "shop_stock":
            self.asked["writes" if writes else "reads"] += 1
        await asyncio.sleep(0)


async def receive(process: Reservations, product_id: str, count: int) -> None:
    await process.change_stock(
        product_id, lambda stock: stock.changed(count, str(count), 0), Deadline(60_000)
    )


async def reserve(process: Reservations, id: str, **lines: int) -> None:
    await process.reserve(id, wanted(lines, 60_000, 10**12), Deadline(3000))


async def test_a_line_is_two_writes_and_no_read() -> None:
    depot = Depot()
    await receive(depot.one, "mug", 5)
    depot.asked.clear()
    await reserve(depot.one, "r", mug=1)
    await depot.one.commit("r", Deadline(3000))
    assert depot.asked == {"writes": 2}


async def test_what_is_remembered_neither_refuses_nor_sells_nor_leaves_a_hold() -> None:
    depot = Depot()
    await receive(depot.one, "mug", 1)
    await receive(depot.other, "mug", 2)
    await reserve(depot.one, "a", mug=2)
    with pytest.raises(Precluded, match="not enough"):
        await reserve(depot.other, "b", mug=2)
    await reserve(depot.one, "c", mug=1)
    await depot.other.commit("c", Deadline(3000))
    (stock,) = await depot.one.stocks(["mug"], Deadline(3000))
    assert (stock.on_hand, list(stock.holds)) == (2, ["a"])


async def test_a_remembered_hold_does_not_serve_a_later_reservation_of_its_id() -> None:
    depot = Depot()
    await receive(depot.one, "mug", 1)
    await reserve(depot.one, "r", mug=1)
    await depot.other.commit("r", Deadline(3000))
    depot.now_ms += 2 * KEPT_MS
    assert await depot.other.look("r", 10**12) is None
    with pytest.raises(Precluded, match="not enough"):
        await depot.one.reserve("r", wanted({"mug": 1}, 60_000, depot.now_ms), Deadline(3000))


async def test_a_process_remembers_so_many_stocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stocks, "REMEMBERED_MAX", 2)
    depot = Depot()
    for name in ("cup", "mug", "pot"):
        await receive(depot.one, name, 5)
    depot.asked.clear()
    await reserve(depot.one, "r", cup=1, mug=1, pot=1)
    assert depot.asked["reads"] == 1


def test_the_fullest_cart_is_held_within_one_step_of_a_slow_store() -> None:
    async def run() -> None:
        depot, lines = Depot(), {f"p{number}": 1 for number in range(LINES_MAX)}
        for name in lines:
            await receive(depot.one, name, 100)
        depot.store.disturb = lambda table, writes: passing(0.1)
        await reserve(depot.other, "r", **lines)

    run_virtually(run())


def test_of_two_who_want_the_last_of_two_products_one_gets_them() -> None:
    async def run(chance: Random) -> None:
        depot = Depot()
        for name in ("cup", "mug"):
            await receive(depot.one, name, 1)
        depot.store.disturb = lambda table, writes: passing(chance.random() / 100)
        both = [reserve(depot.other, id, cup=1, mug=1) for id in "ab"]
        assert (await asyncio.gather(*both, return_exceptions=True)).count(None) == 1

    for seed in range(20):
        run_virtually(run(Random(seed)))
