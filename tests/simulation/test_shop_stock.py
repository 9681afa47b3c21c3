"""Many purchases want the same goods while the store loses answers and services die.

At every end: nothing was sold that was not there, what was told to be sold is, and nothing is held
any more.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import pytest
from shop_seeds import seeds
from shop_store import Fault, MemoryStore
from virtual_loop import passing, run_virtually

from dynamo_client import DynamoError
from dynamo_shop.domain.errors import Precluded, ShopError
from dynamo_shop.inventory.logic import State, Stock, stock_from, wanted
from dynamo_shop.inventory.reservations import Reservations
from dynamo_shop.runtime.deadline import Deadline

PRODUCTS = {"bag": 1000, "cup": 8, "lid": 45, "mug": 8, "pot": 8}
"""How many there are: what is scarce is held in order, the rest at once."""
BUYERS, TTL_MS = 12, 60_000
FAULTS = (Fault.REFUSED, Fault.LOST, Fault.UNTOLD, Fault.LATE)


class World:
    """A store with faults, and processes that come and go."""

    def __init__(self, seed: int) -> None:
        self.chance = Random(seed)
        self.store = MemoryStore(self._disturb)
        self.is_calm = False
        self.sold: dict[str, dict[str, int]] = {}
        self._lasting = [self._started(), self._started()]

    def process(self) -> Reservations:
        """A new one, or one that remembers stocks as they were some time ago."""
        return self.chance.choice([*self._lasting, self._started()])

    def _started(self) -> Reservations:
        host: Any = type("Host", (), {"tables": self.store, "wall_ms": staticmethod(self.wall_ms)})
        return Reservations(host)

    def wall_ms(self) -> int:
        return int(asyncio.get_running_loop().time() * 1000) + 10**12

    async def _disturb(self, table: str, writes: bool) -> Fault | None:
        is_slow = self.chance.random() < 0.03
        await passing(self.chance.expovariate(1 / (0.1 if is_slow else 0.003)))
        if self.is_calm or self.chance.random() > 0.06:
            return None
        return self.chance.choice(FAULTS)

    async def repeated(self, act: Callable[[], Any], tries: int) -> Any:
        """The answer, or None; some calls die on their way."""
        for _ in range(tries):
            task = asyncio.ensure_future(act())
            if self.chance.random() < 0.15:
                asyncio.get_running_loop().call_later(self.chance.random() * 0.05, task.cancel)
            try:
                return (await task).state
            except Precluded:
                return None
            except (ShopError, DynamoError, asyncio.CancelledError):
                continue
        return None

    async def buyer(self, id: str) -> None:
        """Reserve, then buy, give back, or disappear; every call perhaps twice at once."""
        lines = {name: self.chance.randint(1, 3) for name in PRODUCTS if self.chance.random() < 0.7}
        lines = lines or {"cup": 1}

        async def reserve() -> Any:
            begun = wanted(lines, TTL_MS, self.wall_ms())
            return await self.process().reserve(id, begun, Deadline(1000))

        calls = [asyncio.ensure_future(self.repeated(reserve, 6)) for _ in range(2)]
        await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)  # the other one is a stray
        fate = self.chance.random()
        if fate < 0.6:
            done = await self.repeated(lambda: self.process().commit(id, Deadline(1000)), 30)
            if done is not None:
                self.sold[id] = lines
        elif fate < 0.8:
            await self.repeated(lambda: self.process().release(id, Deadline(1000)), 6)
        await asyncio.gather(*calls)


async def run(seed: int) -> World:
    world = World(seed)
    first = world.process()
    world.is_calm = True
    for name, count in PRODUCTS.items():
        change = partial(Stock.changed, difference=count, request_id="a", now_ms=world.wall_ms())
        await first.change_stock(name, change, Deadline(1000))
    world.is_calm = False
    await asyncio.gather(*(world.buyer(f"r{number}") for number in range(BUYERS)))
    world.is_calm = True
    for _ in range(3):
        await passing(TTL_MS / 1000)
        await first.alarms.ring(first.look)
    return world


@pytest.mark.parametrize("seed", seeds(60))
@pytest.mark.slow
def test_a_schedule_sells_nothing_twice_and_no_hold_outlives_its_deadline(seed: int) -> None:
    world = run_virtually(run(seed))
    told = world.store.told()
    records = {key: value for (key, _), (value,) in told["shop_reservation"].items()}
    committed = [value for value in records.values() if value[1] == State.COMMITTED.value]
    assert {id.encode() for id in world.sold} <= {
        key for key, value in records.items() if value in committed
    }
    for name in PRODUCTS:
        (value,) = told["shop_stock"][name.encode(), b""]
        stock = stock_from(value)
        sold = sum(dict(map(tuple, lines)).get(name, 0) for _, _, lines, _, _ in committed)
        assert (stock.on_hand + stock.shipped, stock.shipped) == (PRODUCTS[name], sold)
        assert not stock.holds
