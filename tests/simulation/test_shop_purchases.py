"""Purchases under message loss, store faults and crashes, checked by `ShopScenario.check`."""

import asyncio
from typing import Any

import pytest
from shop_bank import Bank
from shop_scenario import STOCK, ShopScenario
from shop_seeds import seeds
from structlog.testing import capture_logs
from virtual_loop import passing, run_virtually

STEPS = 12
SIZES = ((10, STOCK), (3, 1), (5, 3), (4, 2))
"""(buyers, units in stock)"""
CROWD, CROWDS_STOCK, CROWD_EVERY = 200, 20, 50
"""Large schedules are rare because each costs as much as twenty small ones."""


def size_of(seed: int) -> tuple[int, int]:
    is_crowd = seed % CROWD_EVERY == CROWD_EVERY - 1
    return (CROWD, CROWDS_STOCK) if is_crowd else SIZES[seed % len(SIZES)]


async def run_schedule(seed: int) -> tuple[int, int]:
    """Return the orders sold and cancelled. Only the provider never crashes."""
    buyers, stock = size_of(seed)
    scenario = ShopScenario(seed, faults=(0.02, 0.005, 0.06)[seed % 3], bank=Bank())
    await scenario.open(stock)
    scenario.shop.crash_rate = scenario.shop.rng.choice((0.0, 0.01, 0.05))
    within_s = scenario.shop.rng.choice((0.0, 0.1)) * buyers
    cancel_rate = scenario.shop.rng.choice((0.0, 0.5))

    async def buyer(number: int) -> None:
        await passing(scenario.shop.rng.uniform(0, within_s))
        buying = asyncio.ensure_future(scenario.buyer(f"b{number}"))
        if scenario.shop.rng.random() < cancel_rate:
            await scenario.cancel_order(f"b{number}", buying)
        await buying

    crash_randomly = asyncio.ensure_future(scenario.crash_randomly())
    await asyncio.gather(*map(buyer, range(buyers)))
    crash_randomly.cancel()
    await scenario.recover()
    sold = len(scenario.check())
    return sold, len(scenario.shop.store.strong("shop_order").items) - sold


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(20))
def test_a_schedule_of_purchases_preserves_the_invariants(
    seed: int, record_property: Any, caplog: pytest.LogCaptureFixture
) -> None:
    with capture_logs() as logs:
        orders, cancelled = run_virtually(run_schedule(seed))
    assert not [line for line in logs if line["log_level"] == "error"], "a timer handler failed"
    assert not caplog.text, "a background task failed"
    record_property("simulated shops", {"schedules": 1, "orders": orders, "cancelled": cancelled})


@pytest.mark.slow
def test_some_seed_sells_out() -> None:
    assert any(run_virtually(run_schedule(seed))[0] == STOCK for seed in range(20, 48, len(SIZES)))


@pytest.mark.slow
def test_some_seed_cancels_an_order() -> None:
    assert any(run_virtually(run_schedule(seed))[1] for seed in range(20))


async def crash_after_save(saves: int) -> None:
    """Crash the only process right after the saga's n-th save."""
    scenario = ShopScenario(saves, faults=0.0)
    await scenario.open()
    sagas: Any = scenario.shop.store.strong("shop_saga")
    put, count = sagas.put, 0

    async def put_and_die(*arguments: Any, **options: Any) -> int:
        nonlocal count
        version: int = await put(*arguments, **options)
        count += 1
        if count == saves:
            scenario.shop.start()
            scenario.front.kill()
            await asyncio.sleep(0)  # the cancellation takes effect here
        return version

    sagas.put = put_and_die
    scenario.shop.rng.seed(3)  # a good card
    await scenario.buyer("ann")
    await scenario.recover()
    assert len(scenario.check()) == 1
    assert count > saves


@pytest.mark.slow
def test_purchase_survives_a_crash_after_each_save() -> None:
    for saves in range(1, STEPS):
        run_virtually(crash_after_save(saves))
