"""Contended reservations under faults: no overselling, and no unit lost in any warehouse."""

import asyncio
from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import pytest
from shop.seeds import seeds
from shop.store import Fault, MemoryStore
from timing.virtual_loop import passing, run_virtually

from dynamo_client import DynamoError
from dynamo_shop.domain.errors import FailedPrecondition, ShopError
from dynamo_shop.services.inventory.logic import (
    ReservationState,
    Stock,
    build_reservation,
    extend_reservation,
)
from dynamo_shop.services.inventory.records import from_value, stock_from_value
from dynamo_shop.services.inventory.reservations import Reservations
from dynamo_shop.util.deadline import Deadline

PRODUCTS = {"bag": 1000, "cup": 8, "lid": 45, "mug": 8, "pot": 8}
"""Initial units: a mix of scarce and plentiful products, which are held differently."""
SPREAD = ("bag", "lid", "mug")
"""The products that are moved between warehouses and get a quota."""
WAREHOUSES = ("default", "east", "west")
BUYERS, TTL_MS = 12, 60_000
FAULTS = (Fault.REFUSED, Fault.LOST, Fault.ACK_LOST, Fault.LATE)


class InventorySimulation:
    """A faulty store shared by several inventory processes."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.store = MemoryStore(self._inject_fault)
        self.faults_off = False
        self.sold: dict[str, dict[str, int]] = {}
        self.allocations: list[tuple[str, Any]] = []
        self.transfers: dict[str, tuple[str, str, str, int]] = {}
        self._long_lived = [self._start(), self._start()]

    def process(self) -> Reservations:
        """Pick a new process or one with a stale cache."""
        return self.rng.choice([*self._long_lived, self._start()])

    def _start(self) -> Reservations:
        host: Any = type("Host", (), {"tables": self.store, "wall_ms": staticmethod(self.wall_ms)})
        return Reservations(host)

    def wall_ms(self) -> int:
        return int(asyncio.get_running_loop().time() * 1000) + 10**12

    async def _inject_fault(self, table: str, writes: bool) -> Fault | None:
        is_slow = self.rng.random() < 0.03
        await passing(self.rng.expovariate(1 / (0.1 if is_slow else 0.003)))
        if self.faults_off or self.rng.random() > 0.06:
            return None
        return self.rng.choice(FAULTS)

    async def retry(self, act: Callable[[], Any], tries: int) -> Any:
        """Retry a call, cancelling some attempts; return its result or None."""
        for _ in range(tries):
            task = asyncio.ensure_future(act())
            if self.rng.random() < 0.15:
                asyncio.get_running_loop().call_later(self.rng.random() * 0.05, task.cancel)
            try:
                return await task
            except FailedPrecondition:
                return None
            except ShopError, DynamoError, asyncio.CancelledError:
                continue
        return None

    async def buyer(self, id: str) -> None:
        """Reserve twice concurrently, then commit, release or abandon."""
        lines = {name: self.rng.randint(1, 3) for name in PRODUCTS if self.rng.random() < 0.7}
        lines = lines or {"cup": 1}
        channel = self.rng.choice(["", "app"])

        async def reserve() -> Any:
            requested = build_reservation(lines, TTL_MS, self.wall_ms())._replace(channel=channel)
            return await self.process().reserve(id, requested, Deadline(1000))

        calls = [asyncio.ensure_future(self.retry(reserve, 6)) for _ in range(2)]
        await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)  # the other arrives late
        if self.rng.random() < 0.3:
            later = partial(extend_reservation, ttl_ms=TTL_MS + 30_000, now_ms=self.wall_ms())
            extend = self.retry(lambda: self.process().extend(id, later, Deadline(1000)), 2)
            calls.append(asyncio.ensure_future(extend))
        draw = self.rng.random()
        if draw < 0.6:
            done = await self.retry(lambda: self.process().commit(id, Deadline(1000)), 30)
            if done is not None:
                self.sold[id] = lines
                await asyncio.gather(*(self._allocate(id) for _ in range(self.rng.randrange(3))))
        elif draw < 0.8:
            await self.retry(lambda: self.process().release(id, Deadline(1000)), 6)
        await asyncio.gather(*calls)

    async def clerk(self, number: int) -> None:
        """Transfer units and set a quota while the buyers run."""
        await passing(self.rng.random() * number / 50)
        name, id, units = self.rng.choice(SPREAD), f"t{number}", self.rng.randint(1, 6)
        source, target = ("default", "east") if number < 4 else self.rng.sample(WAREHOUSES, 2)
        self.transfers[id] = name, source, target, units
        await self._change(name, lambda stock: stock.transfer(source, target, units, id, 10**12))
        await self._change(name, lambda stock: stock.with_quota("app", units, f"q{id}", 10**12))

    async def _change(self, name: str, change: Callable[[Stock], Stock]) -> None:
        await self.retry(lambda: self.process().change_stock(name, change, Deadline(1000)), 3)

    async def _allocate(self, id: str) -> None:
        order = self.rng.sample(WAREHOUSES, 3)
        taken = await self.retry(
            lambda: self.process().allocations.allocate(id, order, Deadline(1000)), 3
        )
        if taken is not None:
            self.allocations.append((id, taken))


async def run(seed: int) -> InventorySimulation:
    simulation = InventorySimulation(seed)
    first = simulation.process()
    simulation.faults_off = True
    for name, count in PRODUCTS.items():
        change = partial(
            Stock.apply_change, difference=count, request_id="a", now_ms=simulation.wall_ms()
        )
        await first.change_stock(name, change, Deadline(1000))
    simulation.faults_off = False
    buyers = [simulation.buyer(f"r{number}") for number in range(BUYERS)]
    await asyncio.gather(*buyers, *map(simulation.clerk, range(8)))
    simulation.faults_off = True
    for _ in range(3):
        await passing(TTL_MS / 1000)
        await first.timers.fire_due(first.on_timer)
    return simulation


@pytest.mark.parametrize("seed", seeds(60))
@pytest.mark.slow
def test_a_schedule_sells_nothing_twice_and_no_hold_outlives_its_deadline(seed: int) -> None:
    simulation = run_virtually(run(seed))
    dump = simulation.store.dump()
    records = {key.decode(): from_value(v) for (key, _), (v,) in dump["shop_reservation"].items()}
    committed = {
        id: record.allocation or {name: {"default": units} for name, units in record.lines}
        for id, record in records.items()
        if record.state is ReservationState.COMMITTED
    }
    assert simulation.sold.keys() <= committed.keys()
    for id, taken in simulation.allocations:
        assert taken == committed[id]
    for name in PRODUCTS:
        (value,) = dump["shop_stock"][name.encode(), b""]
        stock = stock_from_value(value)
        sold = sum(dict(records[id].lines).get(name, 0) for id in committed)
        assert (stock.on_hand + stock.shipped, stock.shipped) == (PRODUCTS[name], sold)
        assert (stock.holds, stock.sales) == ({}, {})
        assert min(stock.available(), stock.available("app"), *stock.warehouses.values()) >= 0
        expected = Counter(default=PRODUCTS[name])
        for id, (moved, source, target, units) in simulation.transfers.items():
            if moved == name and id in stock.changes:
                expected.update({source: -units, target: units})
        for taken in committed.values():
            expected.subtract(taken.get(name, {}))
        assert Counter(stock.warehouses) == expected
