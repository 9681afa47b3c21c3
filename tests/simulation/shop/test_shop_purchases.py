"""Purchases under message loss, store faults and crashes, checked by `ShopScenario.check`."""

import asyncio
from typing import Any

import pytest
from shop.bank import Bank
from shop.journeys import CAP, JourneyScenario
from shop.scenario import ORDER_PATH, RELEASED_PATH, STOCK, ShopScenario, purchase
from shop.seeds import seeds
from structlog.testing import capture_logs
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2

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
    services = RELEASED_PATH if seed % 5 == 2 else ORDER_PATH
    scenario = ShopScenario(
        seed, faults=(0.02, 0.005, 0.06)[seed % 3], bank=Bank(), services=services
    )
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


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(12))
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
    assert any(run_virtually(run_schedule(seed))[0] == STOCK for seed in range(52, 80, len(SIZES)))


@pytest.mark.slow
def test_some_seed_cancels_an_order() -> None:
    assert any(run_virtually(run_schedule(seed))[1] for seed in range(20))


async def run_journeys(seed: int) -> list[Any]:
    """Return the uncancelled orders."""
    scenario = JourneyScenario(seed, faults=(0.02, 0.005, 0.05)[seed % 3])
    rng = scenario.shop.rng
    scenario.shop.flags.apply({"warehouse.pick_delay_s": rng.choice((0, 2))})
    await scenario.open(rng.choice((8, 30)))
    scenario.shop.crash_rate = rng.choice((0.0, 0.05))

    async def customer(number: int) -> None:
        await passing(rng.uniform(0, 1))
        await scenario.journey(f"b{number}")

    crash_randomly = asyncio.ensure_future(scenario.crash_randomly())
    customers = asyncio.gather(*map(customer, range(6)))
    await asyncio.wait([customers], timeout=30)  # afterwards, leases can be kept
    crash_randomly.cancel()
    scenario.shop.crash_rate = 0.0
    scenario.shop.start()
    await customers
    await scenario.recover(closed_s=2100)  # the hold for three cards
    orders = scenario.check()
    discounted = sum(bool(order.breakdown.promotions) for order in orders)
    assert discounted == await scenario.count_redemptions() <= CAP
    return orders


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(5))
def test_a_schedule_of_journeys_preserves_the_invariants(
    seed: int, record_property: Any, caplog: pytest.LogCaptureFixture
) -> None:
    with capture_logs() as logs:
        orders = run_virtually(run_journeys(seed))
    assert not [line for line in logs if line["log_level"] == "error"], "a handler failed"
    assert not caplog.text, "a background task failed"
    counts = {"orders": len(orders), "returns": sum(len(order.returns) for order in orders)}
    counts["split payments"] = sum(bool(order.payments) for order in orders)
    record_property("simulated journeys", {"schedules": 1, **counts})


async def crash_after_write(writes: int) -> bool:
    """Crash the only process right after a purchase's n-th write; return whether it has so many."""
    scenario = ShopScenario(writes, faults=0.0, bank=Bank())
    await scenario.open()
    store: Any = scenario.shop.store
    write, count = store.write, 0

    async def write_and_die(*arguments: Any) -> Any:
        nonlocal count
        result = await write(*arguments)
        count += 1
        if count == writes:
            scenario.shop.start()
            scenario.front.kill()
            await asyncio.sleep(0)  # the cancellation takes effect here
        return result

    add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id="a")
    await scenario.ask("cart", "AddItem", add)
    store.write = write_and_die
    await scenario.place_order("ann", purchase("ann"))
    await passing(1)
    store.write = write
    await passing(45)
    assert len(scenario.check()) == 1
    return count >= writes


@pytest.mark.slow
def test_purchase_survives_a_crash_after_each_write() -> None:
    writes = 1
    while run_virtually(crash_after_write(writes)):
        writes += 1
    assert writes > 15
