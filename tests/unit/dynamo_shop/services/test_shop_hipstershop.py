"""The Online Boutique API, through its generated stubs, against the whole shop."""

import asyncio
import json
from collections.abc import AsyncIterator
from importlib.resources import files
from pathlib import Path
from random import Random
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio
from shop.server import Shop, whole_shop

from dynamo_bench.shop.boutique import run_visits
from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos import hipstershop_pb2_grpc as demo_grpc
from dynamo_protos.shop import catalog_pb2, common_pb2, inventory_pb2, inventory_pb2_grpc
from dynamo_shop.runtime import calls
from dynamo_shop.runtime.calls import store_timeout_ms
from dynamo_shop.runtime.failures import peer_error
from dynamo_shop.tools.simulated.provider.servicer import ProviderFaults

NANOS_MAX = 999_999_999
EMPTY = demo.Empty()
CARD = demo.CreditCardInfo(
    credit_card_number="4432-8015-6152-0454",
    credit_card_cvv=672,
    credit_card_expiration_year=2099,
    credit_card_expiration_month=1,
)
ADDRESS = demo.Address(street_address="1 Road", city="Paris", country="France", zip_code=75001)
PURCHASES = 10


class Frontend:
    """The stubs that the demo's front end uses."""

    def __init__(self, shop: Shop) -> None:
        channel = shop.channel
        self.shop = shop
        self.carts: Any = demo_grpc.CartServiceStub(channel)
        self.catalog: Any = demo_grpc.ProductCatalogServiceStub(channel)
        self.currencies: Any = demo_grpc.CurrencyServiceStub(channel)
        self.shipping: Any = demo_grpc.ShippingServiceStub(channel)
        self.recommendations: Any = demo_grpc.RecommendationServiceStub(channel)
        self.checkout: Any = demo_grpc.CheckoutServiceStub(channel)
        self.payments: Any = demo_grpc.PaymentServiceStub(channel)
        self.mails: Any = demo_grpc.EmailServiceStub(channel)
        self.ads: Any = demo_grpc.AdServiceStub(channel)

    async def open(self) -> None:
        """Add the sample products with a million units each."""
        text = files("dynamo_shop").joinpath("data/products.json").read_text(encoding="utf-8")
        stock: Any = inventory_pb2_grpc.InventoryServiceStub(self.shop.channel)
        for fields in json.loads(text)["products"]:
            price = common_pb2.Money(
                currency_code="USD",
                units=fields["priceUsd"]["units"],
                nanos=fields["priceUsd"]["nanos"],
            )
            product = catalog_pb2.Product(
                product_id=fields["id"],
                name=fields["name"],
                description=fields["description"],
                price=price,
                categories=fields["categories"],
                featured=True,
            )
            await self.shop.catalog.PutProduct(catalog_pb2.PutProductRequest(product=product))
            received = inventory_pb2.ReceiveRequest(
                product_id=fields["id"], quantity=10**6, request_id="first"
            )
            await stock.Receive(received)

    async def add(self, user: str, product_id: str, quantity: int = 1) -> None:
        item = demo.CartItem(product_id=product_id, quantity=quantity)
        await self.carts.AddItem(demo.AddItemRequest(user_id=user, item=item))

    async def cart(self, user: str) -> dict[str, int]:
        cart = await self.carts.GetCart(demo.GetCartRequest(user_id=user))
        return {item.product_id: item.quantity for item in cart.items}

    async def buy(self, user: str, currency: str = "EUR", **changes: Any) -> Any:
        request = demo.PlaceOrderRequest(
            user_id=user,
            user_currency=currency,
            address=ADDRESS,
            email="ann@example.com",
            credit_card=changes.pop("card", CARD),
        )
        return (await self.checkout.PlaceOrder(request, timeout=10)).order


@pytest_asyncio.fixture
async def frontend(tmp_path: Path) -> AsyncIterator[Frontend]:
    async with whole_shop(tmp_path / "ledger") as shop:
        frontend = Frontend(shop)
        await frontend.open()
        yield frontend


async def refusal(call: Any) -> grpc.StatusCode:
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await call
    return refused.value.code()


async def test_browsing_returns_products_ads_and_recommendations(frontend: Frontend) -> None:
    products = (await frontend.catalog.ListProducts(EMPTY)).products
    assert len(products) == 9
    for keys in ([], ["nothing"], ["kitchen"]):
        assert (await frontend.ads.GetAds(demo.AdRequest(context_keys=keys))).ads
    assert store_timeout_ms(0.1, 1000) > 0, "the demo's frontend allows 100 ms for ads"
    seen = [products[0].id, products[1].id]
    request = demo.ListRecommendationsRequest(user_id="u", product_ids=seen)
    best = list((await frontend.recommendations.ListRecommendations(request)).product_ids)
    assert len(best) == 5
    assert set(best) <= {product.id for product in products} - set(seen)
    found = await frontend.catalog.SearchProducts(demo.SearchProductsRequest(query="MUG"))
    assert [product.name for product in found.results] == ["Mug"]


async def test_prices_are_converted(frontend: Frontend) -> None:
    known = set((await frontend.currencies.GetSupportedCurrencies(EMPTY)).currency_codes)
    assert {"USD", "EUR", "CAD", "JPY", "GBP", "TRY"} <= known
    price = demo.Money(currency_code="USD", units=19, nanos=990_000_000)
    for code in known:
        request = demo.CurrencyConversionRequest(**{"from": price}, to_code=code)
        converted = await frontend.currencies.Convert(request)
        assert converted.currency_code == code
        assert 0 <= converted.nanos <= NANOS_MAX
        assert converted.units >= 0
    debt = demo.Money(currency_code="USD", units=-19, nanos=-990_000_000)
    request = demo.CurrencyConversionRequest(**{"from": debt}, to_code="EUR")
    converted = await frontend.currencies.Convert(request)
    assert converted.units < 0
    assert -NANOS_MAX <= converted.nanos < 0
    wrong = demo.CurrencyConversionRequest(**{"from": price}, to_code="XXX")
    assert await refusal(frontend.currencies.Convert(wrong)) is grpc.StatusCode.INVALID_ARGUMENT


async def test_boutique_cart_operations(frontend: Frontend) -> None:
    user = "somebody with spaces"
    assert await frontend.cart(user) == {}
    await frontend.carts.EmptyCart(demo.EmptyCartRequest(user_id=user))
    await frontend.add(user, "6E92ZMYYFZ", 2)
    await frontend.add(user, "6E92ZMYYFZ", 3)
    assert await frontend.cart(user) == {"6E92ZMYYFZ": 5}
    gone = catalog_pb2.DeleteProductRequest(product_id="6E92ZMYYFZ")
    await frontend.shop.catalog.DeleteProduct(gone)
    held = await frontend.catalog.GetProduct(demo.GetProductRequest(id="6E92ZMYYFZ"))
    assert held.name == "Mug", "carts may still hold it"
    await frontend.carts.EmptyCart(demo.EmptyCartRequest(user_id=user))
    assert await frontend.cart(user) == {}


async def test_delivery_has_a_price_without_an_address(frontend: Frontend) -> None:
    items = [demo.CartItem(product_id="6E92ZMYYFZ", quantity=1)]
    quote = await frontend.shipping.GetQuote(demo.GetQuoteRequest(items=items))
    assert (quote.cost_usd.units, quote.cost_usd.nanos) == (8, 990_000_000)
    nothing = await frontend.shipping.GetQuote(demo.GetQuoteRequest())
    assert (nothing.cost_usd.units, nothing.cost_usd.nanos) == (0, 0)
    assert (await frontend.shipping.ShipOrder(demo.ShipOrderRequest(items=items))).tracking_id


async def test_an_order_is_in_the_customers_currency_and_bought_once(frontend: Frontend) -> None:
    assert await refusal(frontend.buy("ann")) is grpc.StatusCode.FAILED_PRECONDITION
    await frontend.add("ann", "6E92ZMYYFZ", 2)
    orders = await asyncio.gather(frontend.buy("ann"), frontend.buy("ann"))
    order = orders[0]
    assert orders[1].order_id == order.order_id, "a double click"
    assert order.shipping_tracking_id
    assert order.shipping_address == ADDRESS
    codes = {order.shipping_cost.currency_code, *(each.cost.currency_code for each in order.items)}
    assert codes == {"EUR"}
    assert [(each.item.quantity, each.cost.units) for each in order.items] == [(2, 7)]
    while await frontend.cart("ann"):
        await asyncio.sleep(0)
    assert (await frontend.buy("ann")).order_id == order.order_id, "a late retry"
    mail = demo.SendOrderConfirmationRequest(email="ann@example.com", order=order)
    await frontend.mails.SendOrderConfirmation(mail)


async def test_invalid_cards_and_missing_stock_are_rejected(frontend: Frontend) -> None:
    await frontend.add("ann", "6E92ZMYYFZ")
    wrong = demo.CreditCardInfo()
    wrong.CopyFrom(CARD)
    wrong.credit_card_number = "4432-8015-6152-0455"
    assert await refusal(frontend.buy("ann", card=wrong)) is grpc.StatusCode.INVALID_ARGUMENT
    wrong.credit_card_number = "378282246310005"  # a valid American Express number
    assert await refusal(frontend.buy("ann", card=wrong)) is grpc.StatusCode.INVALID_ARGUMENT
    old = demo.CreditCardInfo()
    old.CopyFrom(CARD)
    old.credit_card_expiration_year = 2020
    assert await refusal(frontend.buy("ann", card=old)) is grpc.StatusCode.INVALID_ARGUMENT
    amount = demo.Money(currency_code="USD", units=5)
    charge = demo.ChargeRequest(amount=amount, credit_card=CARD)
    assert (await frontend.payments.Charge(charge)).transaction_id
    charge.credit_card.credit_card_number = "5555555555554444"
    assert (await frontend.payments.Charge(charge)).transaction_id
    await frontend.add("bob", "6E92ZMYYFZ", 101)
    stock: Any = inventory_pb2_grpc.InventoryServiceStub(frontend.shop.channel)
    count = inventory_pb2.AdjustRequest(
        product_id="6E92ZMYYFZ", difference=100 - 10**6, reason="theft", request_id="count"
    )
    await stock.Adjust(count)
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await frontend.buy("bob")
    error = peer_error(refused.value)
    assert (error.code, error.reason) == ("FAILED_PRECONDITION", "OUT_OF_STOCK")


@pytest.mark.slow
async def test_repeated_shopper_visits_succeed(frontend: Frontend) -> None:
    """`dynamo-bench boutique` does it a thousand times, with real processes."""
    found = await run_visits(frontend.shop.channel, PURCHASES, 2)
    assert (found.orders, found.errors) == (PURCHASES, {})


@pytest.mark.slow
async def test_calls_without_a_deadline_wait_for_a_slow_provider(
    frontend: Frontend, monkeypatch: pytest.MonkeyPatch
) -> None:
    servicers = {service.name: servicer for service, servicer in frontend.shop.server.running}
    servicers["provider"].behaviour = ProviderFaults(latency_ms=1.2 * calls.TIMEOUT_MS_DEFAULT)
    monkeypatch.setattr(Random, "uniform", lambda _, low, high: (low + high) / 2)
    await frontend.add("ann", "6E92ZMYYFZ", 2)
    purchase = demo.PlaceOrderRequest(
        user_id="ann", user_currency="USD", address=ADDRESS, email="ann@b", credit_card=CARD
    )
    charge = demo.ChargeRequest(amount=demo.Money(currency_code="USD", units=5), credit_card=CARD)
    placed, charged = await asyncio.gather(
        frontend.checkout.PlaceOrder(purchase), frontend.payments.Charge(charge)
    )
    assert [each.item.quantity for each in placed.order.items] == [2]
    assert charged.transaction_id
