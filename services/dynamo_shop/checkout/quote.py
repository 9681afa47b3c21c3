"""Price a cart, including shipping, in one currency.

Unit prices are converted and rounded before they are summed, so the total matches the prices that
the customer sees.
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
from dynamo_shop.domain.errors import FailedPrecondition
from dynamo_shop.domain.money import Money, as_message, from_message, total
from dynamo_shop.runtime.concurrency import for_each
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import Peers, call_peer

CATALOG_BATCH_SIZE = 50
"""The catalog's batch limit."""
CONVERSION_CONCURRENCY = 8
"""Raising it lets a few full carts use all of a process's call slots."""


class Quote(NamedTuple):
    """A cart with its prices."""

    lines: Sequence[order_pb2.OrderLine]
    shipping_cost: common_pb2.Money
    total: common_pb2.Money
    cart_context: bytes


class QuoteBuilder:
    """Builds quotes from the cart, catalog, shipping and currency services."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers

    async def price_cart(
        self, cart_id: str, address: common_pb2.Address, currency_code: str, deadline: Deadline
    ) -> Quote:
        """Raises FailedPrecondition if the cart is empty or holds a removed product."""
        carts = self._peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        request = cart_pb2.GetCartRequest(cart_id=cart_id)
        cart = await call_peer(carts.GetCart, request, deadline.left_ms())
        if not cart.lines:
            raise FailedPrecondition("CART_EMPTY", f"cart {cart_id!r} is empty; add an item first")
        (prices, names), cost = await asyncio.gather(
            self._fetch_products([line.product_id for line in cart.lines], currency_code, deadline),
            self._fetch_shipping_cost(address, cart.lines, currency_code, deadline),
        )
        amounts = [prices[line.product_id].times(line.quantity) for line in cart.lines]
        return Quote(
            [
                order_pb2.OrderLine(
                    product_id=line.product_id,
                    quantity=line.quantity,
                    price=as_message(prices[line.product_id]),
                    name=names[line.product_id],
                )
                for line in cart.lines
            ],
            as_message(cost),
            as_message(total(currency_code, [*amounts, cost])),
            cart.context,
        )

    async def _fetch_products(
        self, product_ids: Sequence[str], currency_code: str, deadline: Deadline
    ) -> tuple[dict[str, Money], dict[str, str]]:
        """Return unit prices in the requested currency, and names, by product id."""
        catalog = self._peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        parts = [
            catalog_pb2.BatchGetProductsRequest(
                product_ids=product_ids[at : at + CATALOG_BATCH_SIZE]
            )
            for at in range(0, len(product_ids), CATALOG_BATCH_SIZE)
        ]
        responses = await asyncio.gather(
            *(call_peer(catalog.BatchGetProducts, part, deadline.left_ms()) for part in parts)
        )
        missing = [id for response in responses for id in response.missing]
        if missing:
            raise FailedPrecondition(
                "PRODUCT_GONE", f"{missing[0]!r} is no longer sold; remove it from the cart"
            )
        products = [product for response in responses for product in response.products]
        prices: dict[str, Money] = {}

        async def convert(product: catalog_pb2.Product) -> None:
            prices[product.product_id] = await self._convert(product.price, currency_code, deadline)

        await for_each(products, convert, CONVERSION_CONCURRENCY)
        return prices, {product.product_id: product.name for product in products}

    async def _fetch_shipping_cost(
        self,
        address: common_pb2.Address,
        lines: Sequence[common_pb2.Line],
        currency_code: str,
        deadline: Deadline,
    ) -> Money:
        shipping = self._peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)
        request = shipping_pb2.GetQuoteRequest(address=address, lines=lines)
        response = await call_peer(shipping.GetQuote, request, deadline.left_ms())
        return await self._convert(response.cost, currency_code, deadline)

    async def _convert(
        self, amount: common_pb2.Money, currency_code: str, deadline: Deadline
    ) -> Money:
        """Convert and round to the requested currency."""
        if amount.currency_code != currency_code:
            currencies = self._peers.stub("currency", currency_pb2_grpc.CurrencyServiceStub)
            request = currency_pb2.ConvertRequest(amount=amount, to_currency_code=currency_code)
            amount = await call_peer(currencies.Convert, request, deadline.left_ms())
        return from_message("price", amount).rounded()
