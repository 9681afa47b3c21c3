"""The daily sales equal the sums of the orders' CSV file, in virtual time."""

from collections import Counter
from copy import copy
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import product
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from shop.journeys import JourneyScenario, in_shop
from shop.payment_stack import euros
from shop.store import Fault
from timing.virtual_loop import passing

from dynamo_protos.shop import order_pb2, pricing_pb2, shipping_pb2
from dynamo_shop.domain.money import from_message
from dynamo_shop.domain.spreadsheets import ORDER_COLUMNS, build_order_row
from dynamo_shop.domain.time_zones import find_day_start_ms
from dynamo_shop.services.order import sales
from dynamo_shop.services.order.logic import as_value, from_value
from dynamo_shop.services.order.sales_sums import (
    Figures,
    SalesSum,
    decode_parts,
    list_periods,
    merge_parts,
    name_period,
)

pytestmark = pytest.mark.slow
DAY_S = 86_400


async def check_report(shop: JourneyScenario) -> Any:
    report = await shop.ask("order", "GetDailySales", order_pb2.GetDailySalesRequest())
    assert (len(report.days), report.is_counting) == (90, False)
    expected, reported = Counter[Any](), Counter[Any]()
    for (value,) in shop.shop.store.dump()["shop_order"].values():
        row = dict(zip(ORDER_COLUMNS, build_order_row(from_value(value)), strict=True))
        placed = datetime.fromisoformat(row["placed_at_utc"]).replace(tzinfo=UTC)
        if (
            placed_on := f"{placed.astimezone(ZoneInfo(report.time_zone)):%Y-%m-%d}"
        ) >= report.days[0].date:
            paid, back, taken = (Decimal(row[n]) for n in ("total", "refunded", "charged_back"))
            for at, figure in enumerate((1, paid, back, taken, paid - back - taken)):
                expected[placed_on, row["currency"], at] += figure
    for day in report.days:
        for each in day.sales:
            amounts = each.revenue, each.refunds, each.chargebacks, each.net
            for at, figure in enumerate(
                (each.orders, *(from_message("", a).amount for a in amounts))
            ):
                reported[day.date, each.revenue.currency_code, at] = figure
    assert reported == expected
    return report


async def buy(shop: JourneyScenario, name: str, **fields: Any) -> str:
    id: str = (await shop.buy(name, **fields)).order_id
    await passing(8)
    return id


async def refund(shop: JourneyScenario, id: str, units: int) -> None:
    request = order_pb2.RefundOrderRequest(order_id=id, request_id="r", amount=euros(units))
    await shop.ask("order", "RefundOrder", request, timeout=10)
    await passing(8)


def test_the_latest_revision_wins_in_any_order() -> None:
    sums = [SalesSum(revision, {"EUR": Figures(1, revision << 70)}) for revision in (1, 2, 3)]
    for updates in product(sums, repeat=3):
        value = None
        for update in updates:
            value = merge_parts([("order", update)], value)
        assert decode_parts(value) == {"order": max(updates, key=lambda each: each.revision)}


@in_shop
async def test_days_currencies_refunds_and_chargebacks(shop: JourneyScenario) -> None:
    first = await buy(shop, "ann")
    await shop.close_for(DAY_S)
    await buy(shop, "bob", currency_code="USD")
    id = await buy(shop, "cat")
    taken = order_pb2.PaymentShare(payment_id=id, amount=euros(3))
    await shop.ask("order", "Advance", order_pb2.AdvanceRequest(order_id=id, charged_back=taken))
    await refund(shop, first, 2)
    *_, yesterday, today = (await check_report(shop)).days
    assert (yesterday.sales[0].refunds, today.sales[0].chargebacks) == (euros(2), euros(3))


@pytest.mark.parametrize("writes_before", range(4))
@in_shop
async def test_a_crash_between_two_periods(shop: JourneyScenario, writes_before: int) -> None:
    id, writes = await buy(shop, "ann"), []

    async def crash(table: str, is_write: bool) -> Fault | None:
        await passing(0.001)
        if (table, is_write) == ("shop_sales", True):
            writes.append(table)
            if len(writes) == writes_before + 1:
                shop.shop.processes[0].kill()
                shop.front = shop.shop.start()
                return Fault.ACK_LOST
        return None

    shop.shop.store.fault_hook = crash
    await refund(shop, id, 2)
    await passing(20)
    assert len(shop.shop.processes) == 2
    assert (await check_report(shop)).totals[0].refunds == euros(2)


@in_shop
async def test_stored_orders_are_counted_and_the_report_reads_none(
    shop: JourneyScenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sales, "SCAN_BATCH_ORDERS", 30)
    order, store = await shop.get_order(await buy(shop, "ann")), shop.shop.store
    for age in range(1, 100):
        old = copy(order)
        old.order_id, old.placed_ms = f"old-{age}", order.placed_ms - age * DAY_S * 1000
        await store.strong("shop_order").put(old.order_id, as_value(old, len(old.history)))
    store.strong("shop_sales").items.clear()
    assert (await shop.ask("order", "GetDailySales", order_pb2.GetDailySalesRequest())).is_counting
    await shop.close_for(1)
    shop.shop.operations.clear()
    assert (await check_report(shop)).totals[0].orders == 90
    assert shop.shop.operations["shop_sales", False] <= 5
    assert shop.shop.operations["shop_order", False] == 0


@in_shop
async def test_a_backup_whose_sums_and_events_are_ahead_of_its_orders(
    shop: JourneyScenario,
) -> None:
    await buy(shop, "ann")
    earlier = shop.shop.store.back_up()
    await buy(shop, "bob")
    backup = shop.shop.store.back_up()
    for name in ("shop_order", "shop_saga", "shop_event_group"):
        backup[0][name] = earlier[0][name]
    await shop.restore(backup)
    await passing(20)
    assert (await check_report(shop)).totals[0].orders == 1


@pytest.mark.parametrize("name", ["America/Havana", "America/Santiago", "Australia/Lord_Howe"])
def test_each_instant_is_in_its_local_day_across_changes_of_the_clocks(name: str) -> None:
    """These clocks skip midnight, repeat it, or move by half an hour."""
    zone = ZoneInfo(name)
    for day in (date(2026, 1, 1) + timedelta(days=n) for n in range(365)):
        start_ms, stop_ms = (find_day_start_ms(day + timedelta(days=n), zone) for n in (0, 1))
        periods = tuple(list_periods(start_ms, stop_ms))
        for at_ms in (start_ms - 1, start_ms, start_ms + 3_600_000, stop_ms - 1, stop_ms):
            is_local = datetime.fromtimestamp(at_ms // 1000, zone).date() == day
            assert name_period(at_ms, 19).startswith(periods) == is_local


@in_shop
async def test_sales_and_the_order_list_follow_a_change_of_the_time_zone(
    shop: JourneyScenario,
) -> None:
    order, store = await shop.get_order(await buy(shop, "ann")), shop.shop.store
    for age in range(1, 150):
        old = copy(order)
        old.order_id, old.placed_ms = f"old-{age}", order.placed_ms - age * 13 * 60_000
        await store.strong("shop_order").put(old.order_id, as_value(old, len(old.history)))
    store.strong("shop_sales").items.clear()
    await store.table("shop_alarm").delete("order", sort_key="orders are indexed")
    await shop.close_for(1)
    rates = await shop.ask("shipping", "GetRates", shipping_pb2.GetRatesRequest())
    for rates.time_zone in ("Asia/Kathmandu", "Pacific/Pago_Pago", "Pacific/Kiritimati"):
        await shop.ask("shipping", "PutRates", rates)
        report = await check_report(shop)
        assert (report.time_zone, report.totals[0].orders) == (rates.time_zone, 150)
        day = report.days[-2]
        request = order_pb2.SearchOrdersRequest(from_date=day.date, to_date=day.date, limit=100)
        first = await shop.ask("order", "SearchOrders", request)
        listed, request.page_token = [*first.orders], first.next_page_token
        if request.page_token:
            listed += (await shop.ask("order", "SearchOrders", request)).orders
        assert len(listed) == day.sales[0].orders


@in_shop
async def test_uses_of_a_promotion_in_an_earlier_release_are_counted_once(
    shop: JourneyScenario,
) -> None:
    offer = pricing_pb2.Promotion(promotion_id="p", kind="PROMOTION_KIND_PERCENTAGE", percent="5")
    await shop.ask("pricing", "PutPromotion", offer)
    for name in ("ann", "bob"):
        await buy(shop, name)
    table = shop.shop.store.strong("shop_redemption")
    table.items.clear()
    await table.put("past orders are counted", True)  # release 0.9.0, before a rollback
    for _ in range(2):
        await shop.close_for(1)
        await passing(10)
        listed = await shop.ask("pricing", "ListPromotions", pricing_pb2.ListPromotionsRequest())
        assert listed.promotions[-1].redemptions == 2
    counted = dict(table.items)
    await buy(shop, "cat")
    await passing(10)
    table.items = counted  # as if an earlier release had consumed the order's events
    await shop.close_for(1)
    await passing(10)
    listed = await shop.ask("pricing", "ListPromotions", pricing_pb2.ListPromotionsRequest())
    assert listed.promotions[-1].redemptions == 3
