"""What a cart costs at this moment, delivered, in one currency.

cart ─▶ its products' prices ─▶ each converted and rounded ─▶ x quantity ─┐
    └─▶ what the delivery costs ─▶ converted ────────────────────────────┴▶ total

Prices are rounded one by one, so that what a customer sees beside a product is what is added up.
"""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from dynamo_protos.shop import (
    cart_pb2,
    cart_pb2_grpc,
    catalog_pb2,
    catalog_pb2_grpc,
    common_pb2,
    currency_pb2,
    currency_pb2_grpc,
    order_pb2,
    shipping_pb2,
    shipping_pb2_grpc,
)
from dynamo_shop.domain.errors import Precluded
from dynamo_shop.domain.money import Money, as_message, from_message, total
from dynamo_shop.runtime.concurrency import for_each
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import Peers, asked

PRODUCTS_AT_ONCE = 50
"""As many as the catalog gives at once."""
CONVERTED_AT_ONCE = 8
"""Raising it: a few full carts take all the calls that a process answers at a time."""


class Quote(NamedTuple):
    """A cart with its prices."""

    lines: Sequence[order_pb2.OrderLine]
    shipping_cost: common_pb2.Money
    total: common_pb2.Money
    cart_context: bytes


class Quotes:
    """Asks those who know."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers

    async def of_cart(
        self, cart_id: str, address: common_pb2.Address, currency_code: str, until: Deadline
    ) -> Quote:
        """The cart as it is now. Raises Precluded if it is empty, or has what is not sold."""
        carts = self._peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        request = cart_pb2.GetCartRequest(cart_id=cart_id)
        cart = await asked(carts.GetCart, request, until.left_ms())
        if not cart.lines:
            raise Precluded("CART_EMPTY", f"there is nothing in the cart {cart_id!r}")
        prices, cost = await asyncio.gather(
            self._prices([line.product_id for line in cart.lines], currency_code, until),
            self._delivery(address, cart.lines, currency_code, until),
        )
        amounts = [prices[line.product_id].times(line.quantity) for line in cart.lines]
        return Quote(
            [
                order_pb2.OrderLine(
                    product_id=line.product_id,
                    quantity=line.quantity,
                    price=as_message(prices[line.product_id]),
                )
                for line in cart.lines
            ],
            as_message(cost),
            as_message(total(currency_code, [*amounts, cost])),
            cart.context,
        )

    async def _prices(
        self, product_ids: Sequence[str], currency_code: str, until: Deadline
    ) -> dict[str, Money]:
        """One of each, in the currency asked for."""
        catalog = self._peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        parts = [
            catalog_pb2.BatchGetProductsRequest(product_ids=product_ids[at : at + PRODUCTS_AT_ONCE])
            for at in range(0, len(product_ids), PRODUCTS_AT_ONCE)
        ]
        answers = await asyncio.gather(
            *(asked(catalog.BatchGetProducts, part, until.left_ms()) for part in parts)
        )
        missing = [id for answer in answers for id in answer.missing]
        if missing:
            raise Precluded("PRODUCT_GONE", f"{missing[0]!r} is not sold any more")
        products = [product for answer in answers for product in answer.products]
        prices: dict[str, Money] = {}

        async def convert(product: catalog_pb2.Product) -> None:
            prices[product.product_id] = await self._converted(product.price, currency_code, until)

        await for_each(products, convert, CONVERTED_AT_ONCE)
        return prices

    async def _delivery(
        self,
        address: common_pb2.Address,
        lines: Sequence[common_pb2.Line],
        currency_code: str,
        until: Deadline,
    ) -> Money:
        shipping = self._peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)
        request = shipping_pb2.GetQuoteRequest(address=address, lines=lines)
        answer = await asked(shipping.GetQuote, request, until.left_ms())
        return await self._converted(answer.cost, currency_code, until)

    async def _converted(
        self, amount: common_pb2.Money, currency_code: str, until: Deadline
    ) -> Money:
        """An amount in the currency asked for, with the decimals that it has."""
        if amount.currency_code != currency_code:
            currencies = self._peers.stub("currency", currency_pb2_grpc.CurrencyServiceStub)
            request = currency_pb2.ConvertRequest(amount=amount, to_currency_code=currency_code)
            amount = await asked(currencies.Convert, request, until.left_ms())
        return from_message("price", amount).rounded()
