"""A visitor of the public demo's front end, as its back end sees him: the calls of each page.

    home ─▶ product ─▶ add ─▶ (now and then another product) ─▶ cart ─▶ checkout

Only the `hipstershop` API is spoken, and nothing is repeated: that front end shows an error page
for any call that fails. An answer that its pages could not show is an error as well.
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


class Visits(NamedTuple):
    """What came of all."""

    orders: int
    """Different ones."""
    calls: int
    errors: Counter[str]


async def visits(channel: grpc.aio.Channel, purchases: int, at_once: int) -> Visits:
    """So many purchases, by `at_once` visitors who each come again and again."""
    waiting, orders, errors = iter(range(purchases)), set[str](), Counter[str]()

    async def come() -> int:
        visitor, calls = _Visitor(channel), 0
        for number in waiting:
            try:
                orders.add(await visitor.buys(Random(number)))
            except (grpc.aio.AioRpcError, _Wrong) as error:
                errors[str(error) if isinstance(error, _Wrong) else _told(error)] += 1
                visitor, calls = _Visitor(channel), calls + visitor.calls  # with an empty cart
        return calls + visitor.calls

    calls = await asyncio.gather(*(come() for _ in range(at_once)))
    return Visits(len(orders), sum(calls), errors)


class _Wrong(Exception):
    """An answer is not what a page relies on."""


class _Visitor:
    """One browser."""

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

    async def buys(self, chance: Random) -> str:
        """All pages; the order's id. Raises AioRpcError, _Wrong."""
        self._currency = chance.choice(CURRENCIES)
        products = await self._home()
        for product in chance.choices(products, k=chance.choice((1, 1, 1, 2))):
            await self._product(product.id, chance.randint(1, 5))
        return await self._order(await self._cart())

    async def _home(self) -> Any:
        await self._header()
        products = (await self._asked(self._catalog.ListProducts, demo.Empty())).products
        _expect(products, "there are products")
        for product in products:
            await self._converted(product.price_usd)
        await self._ad(())
        return products

    async def _product(self, id: str, quantity: int) -> None:
        await self._header()
        product = await self._described(id)
        await self._converted(product.price_usd)
        await self._recommended([id])
        await self._ad(product.categories)
        item = demo.CartItem(product_id=id, quantity=quantity)
        await self._asked(self._carts.AddItem, demo.AddItemRequest(user_id=self._user, item=item))
        self._chosen[id] += quantity

    async def _cart(self) -> list[Decimal]:
        """The prices shown: of the delivery, and of each product."""
        items = await self._header()
        await self._recommended(list(self._chosen))
        quote = await self._asked(self._shipping.GetQuote, demo.GetQuoteRequest(items=items))
        prices = [(await self._described(item.product_id)).price_usd for item in items]
        return [await self._converted(price) for price in (quote.cost_usd, *prices)]

    async def _order(self, shown: list[Decimal]) -> str:
        request = demo.PlaceOrderRequest(
            user_id=self._user,
            user_currency=self._currency,
            address=ADDRESS,
            email="someone@example.com",
            credit_card=CARD,
        )
        order = (await self._asked(self._checkout.PlaceOrder, request)).order
        bought = {each.item.product_id: each.item.quantity for each in order.items}
        _expect(bought == self._chosen, "an order has what was in the cart")
        _expect(order.shipping_tracking_id, "an order has a tracking id")
        coin = Decimal(1 if self._currency == "JPY" else "0.01")
        costs = (order.shipping_cost, *(each.cost for each in order.items))
        for cost, price in zip(costs, shown, strict=True):
            _expect(abs(self._amount(cost) - price) <= coin / 2, "an order costs what was shown")
        self._chosen.clear()
        return str(order.order_id)

    async def _header(self) -> Any:
        """What every page has; the cart's items."""
        known = await self._asked(self._currencies.GetSupportedCurrencies, demo.Empty())
        _expect(self._currency in known.currency_codes, "the demo's currencies are known")
        cart = await self._asked(self._carts.GetCart, demo.GetCartRequest(user_id=self._user))
        there = {item.product_id: item.quantity for item in cart.items}
        _expect(there == self._chosen, "a cart has what was added and not bought")
        return cart.items

    async def _recommended(self, seen: list[str]) -> None:
        request = demo.ListRecommendationsRequest(user_id=self._user, product_ids=seen)
        ids = (await self._asked(self._related.ListRecommendations, request)).product_ids
        _expect(len(ids) <= RECOMMENDED and set(ids).isdisjoint(seen), "a few others are shown")
        for id in ids:
            await self._described(id)

    async def _ad(self, categories: Sequence[str]) -> None:
        answer = await self._asked(self._ads.GetAds, demo.AdRequest(context_keys=categories))
        _expect(answer.ads, "there is an ad")

    async def _described(self, id: str) -> Any:
        return await self._asked(self._catalog.GetProduct, demo.GetProductRequest(id=id))

    async def _converted(self, price: Any) -> Decimal:
        request = demo.CurrencyConversionRequest(**{"from": price}, to_code=self._currency)
        return self._amount(await self._asked(self._currencies.Convert, request))

    def _amount(self, money: demo.Money) -> Decimal:
        _expect(money.currency_code == self._currency, "money is in the visitor's currency")
        return money.units + Decimal(money.nanos) / 10**9

    async def _asked(self, method: Any, request: Any) -> Any:
        self.calls += 1
        return await method(request, timeout=CALL_S)


def _expect(holds: object, what: str) -> None:
    if not holds:
        raise _Wrong(f"not true: {what}")


def _told(error: grpc.aio.AioRpcError) -> str:
    return f"{error.code().name}: {error.details()}"
