"""Live KPIs."""

from pathlib import Path
from typing import Any

import pytest
from shop.backoffice import BackOffice, back_office
from shop.gateway import running_gateway
from timing.polling import eventually

from dynamo_protos.shop.common_pb2 import Money
from dynamo_protos.shop.order_pb2 import Order, OrderChange, OrderEvent, OrderLine
from dynamo_shop.runtime.events import ORDERS, build_event
from dynamo_shop.runtime.hosting.serve import run_background_tasks
from dynamo_shop.services.analytics.logic import MINUTE_MS, WINDOW_MINUTES_MAX

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo_shop.services.analytics.servicer.PACE_S", 0)


def build_change(id: str, sequence: int, kind: str, at_ms: int, product: str = "mug") -> Any:
    event = OrderEvent(sequence=sequence, kind=f"order.{kind}", at_ms=at_ms)
    if kind == "refunded":
        event.amount.CopyFrom(Money(currency_code="EUR", nanos=100_000_000))
    total = Money(currency_code="EUR", nanos=300_000_000)
    lines = [OrderLine(product_id=product, quantity=2)]
    order = Order(order_id=id, user_id=id, total=total, lines=lines)
    return build_event(event.kind, id, OrderChange(event=event, order=order))


async def count(office: BackOffice, events: list[Any], orders: int) -> Any:
    await office.call("events.Publish", topic=ORDERS, events=events)

    async def read() -> Any:
        kpis = await office.call("analytics.GetKpis", minutes=3)
        return kpis if kpis.orders >= orders else None

    return await eventually(read)


async def test_repeated_events_count_once_and_missing_stock_is_oversold() -> None:
    async with back_office("analytics", "events", "inventory") as office:
        office.start_work("analytics")
        now_ms, kinds = office.now_ms, ("confirmed", "paid", "refunded")
        first = [build_change("a", n, kind, now_ms - MINUTE_MS) for n, kind in enumerate(kinds)]
        await count(office, [*first, *first], 1)
        old = build_change("old", 1, "confirmed", now_ms - 3 * MINUTE_MS)
        kpis = await count(office, [*first, old, build_change("b", 1, "confirmed", now_ms)], 2)
    assert (kpis.orders_by_minute, kpis.oversold_units) == ([0, 1, 1], 4)
    assert kpis.orders_per_minute == pytest.approx(2 / (2 + now_ms % MINUTE_MS / MINUTE_MS))
    assert kpis.revenue == [Money(currency_code="EUR", nanos=200_000_000)]
    assert not kpis.HasField("conversion")


@pytest.mark.parametrize(
    "limit", ["logic.HASHES_MAX", "logic.PRODUCTS_MAX", "servicer.CHECKED_PRODUCTS_MAX"]
)
async def test_kpi_limits(monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(f"dynamo_shop.services.analytics.{limit}", 1)
    async with back_office("analytics", "events", "inventory") as office:
        office.start_work("analytics")
        events = [build_change(id, 1, "confirmed", office.now_ms, id) for id in "abb"]
        kpis = await count(office, events, 2)
        assert (kpis.orders, kpis.oversold_units) == ((3, 6) if "HASHES" in limit else (2, 2))
        assert await office.refuse("analytics.GetKpis", minutes=WINDOW_MINUTES_MAX + 1) == "minutes"


async def test_kpis_of_real_visits_and_orders(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        names = ("analytics", "checkout", "order", "payment")
        work = {s.name: each.work for s, each in web.shop.server.running if s.name in names}
        async with run_background_tasks(work):
            await web.stock("mug", "10")
            ann = await web.sign_up("ann", "staff")
            visits = {ann: "cart_add", web.guest(): "cart_add", web.guest(): "click"}
            for client, kind in (visits | {web.guest(): "page_view"}).items():
                event = {"event_id": "e", "kind": kind, "product_id": "mug"}
                await client.ok("POST", "/api/events", events=[event])
            order = await ann.ok("GET", f"/api/orders/{await ann.buy('mug')}")

            async def read() -> Any:
                kpis = await ann.ok("GET", "/api/admin/kpis")
                return kpis if kpis["revenue"] and kpis["visitors"] == 4 else None

            kpis = await eventually(read)
    assert (kpis["orders"], kpis["revenue"], kpis["oversold_units"]) == (1, [order["total"]], 0)
    assert (kpis["conversion"], kpis["cart_abandonment"]) == (0.25, 0.5)
