"""Replays the calls that the Online Boutique front end makes for each page.

    home ─▶ product ─▶ add (once or twice) ─▶ cart ─▶ checkout

Uses only the `hipstershop` API and, like that front end, never retries. A response that a page
could not display counts as an error, and so does an order that differs from its cart page.
"""

import asyncio
import uuid
from collections import Counter
from collections.abc import Sequence
from decimal import Decimal
from random import Random
from typing import Any, NamedTuple

import grpc.aio

from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos import hipstershop_pb2_grpc as demo_grpc

CALL_S = 10.0
CURRENCIES = ("USD", "EUR", "CAD", "JPY", "GBP", "TRY")
RECOMMENDED = 5
CARD = demo.CreditCardInfo(
    credit_card_number="4432-8015-6152-0454",
    credit_card_cvv=672,
    credit_card_expiration_year=2099,
    credit_card_expiration_month=1,
)
ADDRESS = demo.Address(street_address="1 Road", city="Paris", country="France", zip_code=75001)


class VisitTotals(NamedTuple):
    orders: int
    """Distinct order ids."""
    calls: int
    errors: Counter[str]


async def run_visits(channel: grpc.aio.Channel, purchases: int, at_once: int) -> VisitTotals:
    """Make `purchases` purchases with `at_once` concurrent visitors."""
    waiting, orders, errors = iter(range(purchases)), set[str](), Counter[str]()

    async def run_visitor() -> int:
        visitor, calls = _Visitor(channel), 0
        for number in waiting:
            try:
                orders.add(await visitor.buy(Random(number)))
            except (grpc.aio.AioRpcError, _BadResponse) as error:
                errors[
                    str(error) if isinstance(error, _BadResponse) else _describe_error(error)
                ] += 1
                visitor, calls = _Visitor(channel), calls + visitor.calls  # start a fresh cart
        return calls + visitor.calls

    calls = await asyncio.gather(*(run_visitor() for _ in range(at_once)))
    return VisitTotals(len(orders), sum(calls), errors)


class _BadResponse(Exception):
    """A response violates an assumption of the front end."""


class _Visitor:
    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._ads: Any = demo_grpc.AdServiceStub(channel)
        self._carts: Any = demo_grpc.CartServiceStub(channel)
        self._catalog: Any = demo_grpc.ProductCatalogServiceStub(channel)
        self._checkout: Any = demo_grpc.CheckoutServiceStub(channel)
        self._currencies: Any = demo_grpc.CurrencyServiceStub(channel)
        self._related: Any = demo_grpc.RecommendationServiceStub(channel)
        self._shipping: Any = demo_grpc.ShippingServiceStub(channel)
        self._user, self._currency = str(uuid.uuid4()), ""
        self._chosen: Counter[str] = Counter()
        self.calls = 0

    async def buy(self, rng: Random) -> str:
        """Visit all pages and return the order id."""
        self._currency = rng.choice(CURRENCIES)
        products = await self._home()
        for product in rng.choices(products, k=rng.choice((1, 1, 1, 2))):
            await self._product(product.id, rng.randint(1, 5))
        return await self._order(await self._cart())

    async def _home(self) -> Any:
        await self._header()
        products = (await self._call(self._catalog.ListProducts, demo.Empty())).products
        _expect(products, "there are products")
        for product in products:
            await self._convert(product.price_usd)
        await self._ad(())
        return products

    async def _product(self, id: str, quantity: int) -> None:
        await self._header()
        product = await self._get_product(id)
        await self._convert(product.price_usd)
        await self._get_recommendations([id])
        await self._ad(product.categories)
        item = demo.CartItem(product_id=id, quantity=quantity)
        await self._call(self._carts.AddItem, demo.AddItemRequest(user_id=self._user, item=item))
        self._chosen[id] += quantity

    async def _cart(self) -> list[Decimal]:
        """Return the displayed prices: shipping first, then each product."""
        items = await self._header()
        await self._get_recommendations(list(self._chosen))
        quote = await self._call(self._shipping.GetQuote, demo.GetQuoteRequest(items=items))
        prices = [(await self._get_product(item.product_id)).price_usd for item in items]
        return [await self._convert(price) for price in (quote.cost_usd, *prices)]

    async def _order(self, shown: list[Decimal]) -> str:
        request = demo.PlaceOrderRequest(
            user_id=self._user,
            user_currency=self._currency,
            address=ADDRESS,
            email="someone@example.com",
            credit_card=CARD,
        )
        order = (await self._call(self._checkout.PlaceOrder, request)).order
        bought = {each.item.product_id: each.item.quantity for each in order.items}
        _expect(bought == self._chosen, "an order has what was in the cart")
        _expect(order.shipping_tracking_id, "an order has a tracking id")
        minor_unit = Decimal(1 if self._currency == "JPY" else "0.01")
        costs = (order.shipping_cost, *(each.cost for each in order.items))
        for cost, price in zip(costs, shown, strict=True):
            _expect(
                abs(self._amount(cost) - price) <= minor_unit / 2, "an order costs what was shown"
            )
        self._chosen.clear()
        return str(order.order_id)

    async def _header(self) -> Any:
        """Make the calls common to all pages; return the cart's items."""
        known = await self._call(self._currencies.GetSupportedCurrencies, demo.Empty())
        _expect(self._currency in known.currency_codes, "the demo's currencies are known")
        cart = await self._call(self._carts.GetCart, demo.GetCartRequest(user_id=self._user))
        in_cart = {item.product_id: item.quantity for item in cart.items}
        _expect(in_cart == self._chosen, "a cart has what was added and not bought")
        return cart.items

    async def _get_recommendations(self, seen: list[str]) -> None:
        request = demo.ListRecommendationsRequest(user_id=self._user, product_ids=seen)
        ids = (await self._call(self._related.ListRecommendations, request)).product_ids
        _expect(len(ids) <= RECOMMENDED and set(ids).isdisjoint(seen), "a few others are shown")
        for id in ids:
            await self._get_product(id)

    async def _ad(self, categories: Sequence[str]) -> None:
        response = await self._call(self._ads.GetAds, demo.AdRequest(context_keys=categories))
        _expect(response.ads, "there is an ad")

    async def _get_product(self, id: str) -> Any:
        return await self._call(self._catalog.GetProduct, demo.GetProductRequest(id=id))

    async def _convert(self, price: Any) -> Decimal:
        request = demo.CurrencyConversionRequest(**{"from": price}, to_code=self._currency)
        return self._amount(await self._call(self._currencies.Convert, request))

    def _amount(self, money: demo.Money) -> Decimal:
        _expect(money.currency_code == self._currency, "money is in the visitor's currency")
        return money.units + Decimal(money.nanos) / 10**9

    async def _call(self, method: Any, request: Any) -> Any:
        self.calls += 1
        return await method(request, timeout=CALL_S)


def _expect(holds: object, what: str) -> None:
    if not holds:
        raise _BadResponse(f"check failed: {what}")


def _describe_error(error: grpc.aio.AioRpcError) -> str:
    return f"{error.code().name}: {error.details()}"
