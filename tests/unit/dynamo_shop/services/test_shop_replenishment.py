"""Forecasts, reorder points and purchase orders."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import numpy as np
import pytest
from shop.backoffice import BackOffice, back_office
from shop.store import Fault
from timing.polling import eventually

from dynamo_protos.shop.replenishment_pb2 import Forecast
from dynamo_shop.domain.errors import InvalidArgument, PeerFailed
from dynamo_shop.domain.purchases import DAY_MS, Purchase
from dynamo_shop.services.replenishment.forecasting import HISTORY_DAYS, build_forecast
from dynamo_shop.services.replenishment.logic import (
    CANCELLED,
    DAYS_MAX,
    FORECASTS_MAX,
    ORDERED,
    PROPOSED,
    RECEIVED,
    RECEIVING,
)
from dynamo_shop.services.replenishment.servicer import HISTORY_MAX
from dynamo_shop.tools.batch.backtest import TEST_DAYS, run_backtest, simulate

ADVANCE, PUT = "replenishment.AdvancePurchaseOrder", "replenishment.PutForecasts"


@pytest.fixture
async def office() -> AsyncIterator[BackOffice]:
    async with back_office("replenishment", "inventory", "events") as office:
        yield office


async def stock(office: BackOffice, units: int, id: str = "mug") -> None:
    await office.call("inventory.Adjust", product_id=id, difference=units, request_id=f"r{units}")


async def forecast(office: BackOffice, *ids: str) -> Any:
    """Two units a day give a reorder point of 14 and a target of 42."""
    forecasts = [Forecast(product_id=id, daily_units=[2]) for id in ids or ["mug"]]
    return await office.call(PUT, forecasts=forecasts)


async def list_orders(office: BackOffice) -> list[tuple[int, int, int]]:
    page = await office.call("replenishment.ListPurchaseOrders")
    return [(each.number, each.quantity, each.state) for each in page.purchase_orders]


async def read_on_hand(office: BackOffice) -> int:
    found = await office.call("inventory.GetAvailability", product_ids=["mug"])
    return int(found.stocks[0].on_hand)


@pytest.mark.slow
async def test_low_stock_is_proposed_ordered_and_received_once(office: BackOffice) -> None:
    await stock(office, 100)
    (stored,) = (await forecast(office, "mug", "never-stocked")).forecasts
    assert (stored.reorder_point, stored.target_units, await list_orders(office)) == (14, 42, [])
    office.start_work("inventory")
    office.start_work("replenishment")
    await stock(office, -88)
    assert await eventually(lambda: list_orders(office)) == [(1, 30, PROPOSED)]
    order = {"product_id": "mug", "number": 1}
    assert await office.refuse(ADVANCE, state=RECEIVED, **order) == "ILLEGAL_TRANSITION"
    await office.call(ADVANCE, state=ORDERED, **order)
    assert await read_on_hand(office) == 12
    assert [each.event_id for each in await office.read_events("purchasing")] == ["mug/1"]
    await asyncio.gather(*(office.call(ADVANCE, state=RECEIVED, **order) for _ in range(5)))
    assert (await read_on_hand(office), await list_orders(office)) == (42, [(1, 30, RECEIVED)])
    assert await office.refuse(ADVANCE, state=CANCELLED, **order) == "ILLEGAL_TRANSITION"


@pytest.mark.parametrize(
    ("mode", "orders"),
    [("off", []), ("propose", [(1, 37, PROPOSED)]), ("order", [(1, 37, ORDERED)])],
)
async def test_racing_reviews_create_one_order_and_leave_the_stock(
    office: BackOffice, mode: str, orders: list[Any]
) -> None:
    office.host.flags.apply({"replenishment.mode": mode})
    await stock(office, 5)
    await asyncio.gather(*(forecast(office) for _ in range(5)))
    assert (await list_orders(office), await read_on_hand(office)) == (orders, 5)


async def test_an_interrupted_delivery_is_finished_by_its_timer(office: BackOffice) -> None:
    office.host.flags.apply({"replenishment.mode": "order"})
    await stock(office, 5)
    await forecast(office)
    healthy, writes = office.store.fault_hook, []

    async def fail_after_the_delivery(table: str, is_write: bool) -> Fault | None:
        writes.append(table if is_write else "")
        return Fault.REFUSED if "shop_stock" in writes and table == "shop_purchase_order" else None

    office.store.fault_hook = fail_after_the_delivery
    with pytest.raises(PeerFailed) as failed:
        await office.call(ADVANCE, product_id="mug", number=1, state=RECEIVED)
    office.store.fault_hook = healthy
    assert (failed.value.unknown, await list_orders(office)) == (True, [(1, 37, RECEIVING)])
    office.now_ms += 120_000
    office.start_work("replenishment")

    async def is_received() -> bool:
        return await list_orders(office) == [(1, 37, RECEIVED)]

    await eventually(is_received)
    assert await read_on_hand(office) == 42


async def test_purchase_order_limits(office: BackOffice, monkeypatch: pytest.MonkeyPatch) -> None:
    await stock(office, 5)
    await stock(office, 5, "pot")
    for number in range(1, HISTORY_MAX + 2):
        await forecast(office, "mug", "pot")
        await office.call(ADVANCE, product_id="mug", number=number, state=CANCELLED)
    assert await office.refuse(ADVANCE, product_id="mug", number=1, state=ORDERED) == "NOT_FOUND"
    monkeypatch.setattr("dynamo_shop.services.replenishment.servicer.PAGE_MAX", 1)
    first = await office.call("replenishment.ListPurchaseOrders")
    last = await office.call("replenishment.ListPurchaseOrders", page_token=first.next_page_token)
    assert [each.product_id for each in (*first.purchase_orders, *last.purchase_orders)] == [
        "mug",
        "pot",
    ]
    assert not last.next_page_token


async def test_invalid_forecasts_change_nothing(office: BackOffice) -> None:
    await stock(office, 5)
    good = Forecast(product_id="mug", daily_units=[1])
    for units in ([], [-1], [float("nan")], [1] * (DAYS_MAX + 1)):
        bad = Forecast(product_id="pot", daily_units=units)
        assert await office.refuse(PUT, forecasts=[good, bad]) == "forecasts.daily_units"
    many = [Forecast(product_id=f"p{n}", daily_units=[1]) for n in range(FORECASTS_MAX + 1)]
    assert await office.refuse(PUT, forecasts=many) == "forecasts"
    assert await office.refuse("replenishment.GetForecast", product_id="mug") == "NOT_FOUND"


def test_a_new_product_is_forecast_from_its_first_sale() -> None:
    assert set(build_forecast("mug", np.array([0.0] * 100 + [4, 2])).daily_units) == {3}


def test_simulation_loses_what_a_low_forecast_does_not_stock() -> None:
    demand = np.full(28, 2)
    assert simulate([Forecast(daily_units=[2])], demand)[0] == 56
    assert simulate([Forecast(daily_units=[0])], demand) == (0, 0)


@pytest.mark.slow
def test_holt_winters_beats_the_baselines_on_noisy_weekly_demand() -> None:
    days = HISTORY_DAYS + TEST_DAYS + 1
    units = np.random.default_rng(1).poisson(np.resize([30, 20, 20, 25, 60, 2, 10], days))
    purchases = [Purchase({"mug": int(n)}, at_ms=day * DAY_MS) for day, n in enumerate(units)]
    scores = run_backtest(purchases, 10).scores
    assert min(scores, key=lambda name: scores[name].daily_wape) == "Holt-Winters"
    assert scores["Holt-Winters"].fill_rate > 0.95
    with pytest.raises(InvalidArgument, match="backtest needs"):
        run_backtest(purchases[:30], 10)
