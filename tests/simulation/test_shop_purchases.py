"""Purchases while requests and answers are lost, the store fails and every process may die.

In the end no more is sold than there was, nothing is held, what was taken from cards is what was
bought, each order has its mail, and one key is one purchase (Town.check). Of what is called off
in time, goods and money are back.
"""

import asyncio
from typing import Any

import pytest
from shop_bank import Bank
from shop_seeds import seeds
from shop_town import STOCK, Town
from structlog.testing import capture_logs
from virtual_loop import passing, run_virtually

STEPS = 12
SIZES = ((10, STOCK), (3, 1), (5, 3), (4, 2))
"""Buyers, and what there is for them."""
CROWD, CROWDS_STOCK, CROWD_EVERY = 200, 20, 50
"""One schedule of so many has a crowd, which takes as long as twenty others."""


def size_of(seed: int) -> tuple[int, int]:
    is_crowd = seed % CROWD_EVERY == CROWD_EVERY - 1
    return (CROWD, CROWDS_STOCK) if is_crowd else SIZES[seed % len(SIZES)]


async def disaster(seed: int) -> tuple[int, int]:
    """How many were sold, and cancelled. The payment service dies too; the provider does not."""
    buyers, stock = size_of(seed)
    town = Town(seed, faults=(0.02, 0.005, 0.06)[seed % 3], bank=Bank())
    await town.open(stock)
    town.shop.deaths = town.shop.chance.choice((0.0, 0.01, 0.05))
    within_s = town.shop.chance.choice((0.0, 0.1)) * buyers
    regrets = town.shop.chance.choice((0.0, 0.5))

    async def buyer(number: int) -> None:
        await passing(town.shop.chance.uniform(0, within_s))
        buying = asyncio.ensure_future(town.buyer(f"b{number}"))
        if town.shop.chance.random() < regrets:
            await town.call_off(f"b{number}", buying)
        await buying

    disasters = asyncio.ensure_future(town.disasters())
    await asyncio.gather(*map(buyer, range(buyers)))
    disasters.cancel()
    await town.calm()
    sold = len(town.check())
    return sold, len(town.shop.store.strong("shop_order").items) - sold


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(20))
def test_a_schedule_of_purchases_survives_anything(
    seed: int, record_property: Any, caplog: pytest.LogCaptureFixture
) -> None:
    with capture_logs() as logs:
        orders, cancelled = run_virtually(disaster(seed))
    assert not [line for line in logs if line["log_level"] == "error"], "no look has a defect"
    assert not caplog.text, "nor has a task that nobody waits for"
    record_property("simulated shops", {"schedules": 1, "orders": orders, "cancelled": cancelled})


@pytest.mark.slow
def test_in_spite_of_all_somebody_buys_the_last_one() -> None:
    assert any(run_virtually(disaster(seed))[0] == STOCK for seed in range(20, 48, len(SIZES)))


@pytest.mark.slow
def test_somebody_calls_a_purchase_off_in_time() -> None:
    assert any(run_virtually(disaster(seed))[1] for seed in range(20))


async def death_after(saves: int) -> None:
    """The only process dies just after the saga was saved for the n-th time."""
    town = Town(saves, faults=0.0)
    await town.open()
    sagas: Any = town.shop.store.strong("shop_saga")
    put, count = sagas.put, 0

    async def put_and_die(*arguments: Any, **options: Any) -> int:
        nonlocal count
        version: int = await put(*arguments, **options)
        count += 1
        if count == saves:
            town.shop.start()
            town.front.kill()
            await asyncio.sleep(0)  # here it ends
        return version

    sagas.put = put_and_die
    town.shop.chance.seed(3)  # a good card
    await town.buyer("ann")
    await town.calm()
    assert len(town.check()) == 1
    assert count > saves


@pytest.mark.slow
def test_a_death_at_every_step_changes_nothing() -> None:
    for saves in range(1, STEPS):
        run_virtually(death_after(saves))
