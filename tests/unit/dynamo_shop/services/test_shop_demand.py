"""Demand pricing and price history, driven by order events and the catalog's feed."""

import asyncio
from decimal import Decimal
from typing import Any

import pytest
from shop.server import FakeTables, running_shop

from dynamo_protos import hipstershop_pb2, hipstershop_pb2_grpc
from dynamo_protos.shop import (
    catalog_pb2,
    common_pb2,
    events_pb2,
    events_pb2_grpc,
    order_pb2,
    pricing_pb2,
    pricing_pb2_grpc,
)
from dynamo_shop.runtime.events import ORDERS, build_event
from dynamo_shop.runtime.service import wall_ms
from dynamo_shop.services.pricing import updates
from dynamo_shop.services.pricing.demand import parse_policies


def usd(units: int) -> common_pb2.Money:
    return common_pb2.Money(currency_code="USD", units=units)


@pytest.mark.parametrize(
    ("sold", "expected"), [(0, "0.9"), (9, "0.98"), (10, "1"), (15, "1.1"), (10**9, "1.25")]
)
def test_the_multiplier_is_clamped(sold: int, expected: str) -> None:
    policy = pricing_pb2.DemandPolicy(
        product_id="mug", target_per_hour=10, sensitivity="0.2", min_multiplier="0.9"
    )
    demand = parse_policies(pricing_pb2.DemandPolicyList(policies=[policy]))["mug"]
    assert demand.compute_multiplier(sold) == Decimal(expected)


@pytest.mark.slow
async def test_sales_move_only_enabled_prices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(updates, "UPDATE_INTERVAL_S", 0.02)
    monkeypatch.setattr(updates, "FEED_PAUSE_S", 0.02)
    monkeypatch.setattr("dynamo_shop.services.hipstershop.servicer.PRICING_TIMEOUT_MS", 30_000)
    tables = FakeTables()
    tables.known.clear()
    async with running_shop(
        names=["catalog", "events", "currency", "hipstershop", "pricing"], tables=tables
    ) as shop:
        pricing: Any = pricing_pb2_grpc.PricingServiceStub(shop.channel)
        events: Any = events_pb2_grpc.EventsServiceStub(shop.channel)

        async def set_price(units: int) -> None:
            product = catalog_pb2.Product(product_id="mug", name="Mug", price=usd(units))
            await shop.catalog.PutProduct(catalog_pb2.PutProductRequest(product=product))

        async def wait_for_history(*expected: int) -> None:
            request, prices = pricing_pb2.GetPriceHistoryRequest(product_id="mug"), []
            async with asyncio.timeout(60):
                while len(prices) < len(expected):
                    prices = [
                        c.price.units for c in (await pricing.GetPriceHistory(request)).changes
                    ]
            assert tuple(prices) == expected

        await set_price(100)
        policy = pricing_pb2.DemandPolicy(product_id="mug", enabled=True, target_per_hour=10)
        await pricing.PutDemandPolicy(policy)
        work = asyncio.create_task(shop.server.running[-1].servicer.work())
        await wait_for_history(100)
        lines = [order_pb2.OrderLine(product_id=id, quantity=20) for id in ("mug", "hat")]
        order = order_pb2.Order(order_id="o", lines=lines, placed_ms=wall_ms())
        sale = build_event("order.confirmed", "o", order_pb2.OrderChange(order=order))
        await events.Publish(events_pb2.PublishRequest(topic=ORDERS, events=[sale, sale]))
        await wait_for_history(110, 100)
        listed = [
            pricing_pb2.BasketLine(product_id=id, quantity=1, list_price=usd(100))
            for id in ("mug", "hat")
        ]
        prices = await pricing.GetPrices(pricing_pb2.GetPricesRequest(lines=listed))
        assert list(prices.prices) == [usd(110), usd(100)]
        basket = pricing_pb2.PriceBasketRequest(lines=listed, shipping_cost=usd(0))
        assert (await pricing.PriceBasket(basket)).total == usd(210)
        boutique: Any = hipstershop_pb2_grpc.ProductCatalogServiceStub(shop.channel)
        shown = await boutique.GetProduct(hipstershop_pb2.GetProductRequest(id="mug"))
        assert shown.price_usd.units == 110
        await set_price(200)
        await wait_for_history(220, 110, 100)
        order.state = order_pb2.ORDER_STATE_CANCELLED
        order.fulfilment_state = order_pb2.FULFILMENT_STATE_CANCELLED
        undone = build_event("order.cancelled", "o", order_pb2.OrderChange(order=order))
        await events.Publish(events_pb2.PublishRequest(topic=ORDERS, events=[undone]))
        await wait_for_history(200, 220, 110, 100)
        policy.min_multiplier = "0.5"
        await pricing.PutDemandPolicy(policy)
        await wait_for_history(180, 200, 220, 110, 100)
        await pricing.PutDemandPolicy(pricing_pb2.DemandPolicy(product_id="mug"))
        await wait_for_history(200, 180, 200, 220, 110, 100)
        work.cancel()
        await asyncio.wait([work])
