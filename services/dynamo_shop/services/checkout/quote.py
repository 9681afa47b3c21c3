"""Price a cart, including shipping, promotions and tax, in one currency.

Unit prices are converted and rounded before they are summed, so the total matches the prices that
the customer sees.

A quote's token holds its expiry and a hash of its amounts. A purchase is always priced afresh and
refused unless it matches the token, so quotes need no storage and a forged token gains nothing.
"""

import asyncio
import hashlib
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from typing import NamedTuple

from dynamo_client import DynamoError
from dynamo_protos.shop import (
    cart_pb2,
    cart_pb2_grpc,
    catalog_pb2,
    catalog_pb2_grpc,
    common_pb2,
    currency_pb2,
    currency_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
    order_pb2,
    pricing_pb2,
    pricing_pb2_grpc,
    shipping_pb2,
    shipping_pb2_grpc,
)
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, PeerFailed, ShopError
from dynamo_shop.domain.money import Money, as_message, from_message, total
from dynamo_shop.domain.orders import STANDARD_SHIPPING, count_units, lines_of
from dynamo_shop.domain.places import find_country
from dynamo_shop.runtime.clients.currencies import MAX_AGE_S, check_on_sale, list_currencies
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons, missing_peers_error
from dynamo_shop.util.cache import Cache, LastingCopy
from dynamo_shop.util.concurrency import for_each, split_batches
from dynamo_shop.util.deadline import Deadline

CATALOG_BATCH_SIZE = 50
"""The batch limit of the catalog and the inventory."""
CONVERSION_CONCURRENCY = 8
"""Raising it lets a few full carts use all of a process's call slots."""
QUOTE_TTL_MS = 15 * 60_000
"""Raising it lets customers buy on older delivery estimates."""
STOCK_TIMEOUT_MS = 500
"""How long a quote waits for advisory stock levels, which may be in another region."""
PREPARED_CARTS, PREPARED_S = 256, 1.0
"""How long a purchase may use what was read ahead for it."""

_TOKEN = re.compile(r"q([0-9]{1,15})-[0-9a-f]{32}")


class Terms(NamedTuple):
    """What a price depends on besides the cart, address and currency."""

    user_id: str = ""
    promotion_codes: Sequence[str] = ()
    shipping_option: str = ""
    member: bool = False


DEFAULT_TERMS = Terms()
OrderLister = Callable[[str, Deadline], Awaitable[Sequence[order_pb2.Order]]]


class Quote(NamedTuple):
    """A cart with its prices."""

    lines: Sequence[order_pb2.OrderLine]
    shipping_cost: common_pb2.Money
    total: common_pb2.Money
    cart_context: bytes
    breakdown: pricing_pb2.Breakdown | None
    """None without promotions, codes and tax: the total is then the lines plus shipping."""
    delivery: shipping_pb2.GetQuoteResponse

    @property
    def capped_promotion_ids(self) -> list[str]:
        """The promotions that a purchase must redeem."""
        applied = self.breakdown.promotions if self.breakdown else ()
        return [each.promotion_id for each in applied if each.capped]


def issue_token(quote: Quote, now_ms: int) -> tuple[str, int]:
    """Return the token that binds a purchase to this quote, and its expiry."""
    expires_ms = now_ms + QUOTE_TTL_MS
    return _build_token(quote, expires_ms), expires_ms


def check_quote(quote: Quote, token: str, now_ms: int) -> None:
    """Refuse a purchase that would cost something other than the customer expects.

    `token` may be empty. Raises InvalidArgument or FailedPrecondition.
    """
    if not token:
        if quote.breakdown and quote.breakdown.rejected_codes:
            rejected = quote.breakdown.rejected_codes[0]
            raise FailedPrecondition(
                "PROMOTION_REJECTED",
                f"the code {rejected.code!r} does not apply ({rejected.reason}); remove it",
            )
        return
    if not (match := _TOKEN.fullmatch(token)):
        raise InvalidArgument("quote_token", "invalid quote_token; get one from CreateQuote")
    expires_ms = int(match[1])
    if expires_ms <= now_ms:
        raise FailedPrecondition("QUOTE_EXPIRED", "the quote has expired; request a new quote")
    if token != _build_token(quote, expires_ms):
        raise FailedPrecondition(
            "PRICE_CHANGED", "the cart or its prices differ from the quote; request a new quote"
        )


def _build_token(quote: Quote, expires_ms: int) -> str:
    charges = [*quote.breakdown.lines, quote.breakdown.shipping] if quote.breakdown else []
    amounts = [quote.shipping_cost, quote.total, *(line.price for line in quote.lines)]
    amounts += [amount for charge in charges for amount in (charge.tax, charge.total)]
    content = (
        expires_ms,
        quote.delivery.option,
        [(line.product_id, line.quantity) for line in quote.lines],
        [(amount.currency_code, amount.units, amount.nanos) for amount in amounts],
    )
    return f"q{expires_ms}-{hashlib.sha256(ascii(content).encode()).hexdigest()[:32]}"


async def find_shortages(
    peers: Peers, lines: Sequence[order_pb2.OrderLine], deadline: Deadline
) -> Counter[str]:
    """Return the missing units by product. Raises PeerFailed."""
    inventory = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
    wanted, shortages = {line.product_id: line.quantity for line in lines}, Counter[str]()
    for part in split_batches(list(wanted), CATALOG_BATCH_SIZE):
        request = inventory_pb2.GetAvailabilityRequest(product_ids=part)
        for each in (
            await call_peer(inventory.GetAvailability, request, deadline.left_ms())
        ).stocks:
            shortages[each.product_id] = wanted[each.product_id] - each.available
    return +shortages


def _block(reason: str, product: catalog_pb2.Product, problem: str) -> FailedPrecondition:
    """Name the item that prevents a purchase."""
    name = f"{product.name[:80]!r} ({product.product_id})" if product.name else product.product_id
    error = FailedPrecondition(reason, f"the item {name} {problem}; remove it from the cart")
    error.field = "lines"
    return error


async def _list_none(user_id: str, deadline: Deadline) -> Sequence[order_pb2.Order]:
    return ()


class QuoteBuilder:
    """Builds quotes from the cart, catalog, shipping, currency and optional pricing services."""

    def __init__(self, peers: Peers, list_replaced: OrderLister = _list_none) -> None:
        """`list_replaced` finds the orders whose holds a purchase by the user would take over."""
        self._peers, self._list_replaced = peers, list_replaced
        self._currencies = LastingCopy(partial(list_currencies, peers), MAX_AGE_S)
        self._carts = Cache[tuple[str, str], cart_pb2.Cart](PREPARED_CARTS, PREPARED_S)
        self._refreshed = Cache[None, None](1, PREPARED_S)

    async def refresh_rates(self, deadline: Deadline) -> None:
        """Have the peers renew their copies together, before a purchase asks them in turn."""
        pricing = self._peers.stub("pricing", pricing_pb2_grpc.PricingServiceStub)
        shipping = self._peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)

        async def refresh() -> None:
            await asyncio.gather(
                self._currencies.get(deadline.left_ms()),
                call_peer(pricing.GetPrices, pricing_pb2.GetPricesRequest(), deadline.left_ms()),
                call_peer(shipping.ListOptions, shipping_pb2.GetQuoteRequest(), deadline.left_ms()),
                return_exceptions=True,  # the purchase reports them
            )

        await self._refreshed.get(None, refresh)

    async def prepare_cart(self, order_id: str, cart_id: str, deadline: Deadline) -> None:
        """Read the cart for this order's `read_cart`, and have the catalog cache its products."""
        read = partial(self._read_cart, cart_id, False, deadline)
        cart = await self._carts.get((order_id, cart_id), read)
        await self._fetch_products([line.product_id for line in cart.lines], "", deadline)

    async def read_cart(
        self, cart_id: str, deadline: Deadline, *, order_id: str = "", allow_missing: bool = False
    ) -> cart_pb2.Cart:
        """Read a quorum, unless `prepare_cart` has done so for this order."""
        read = partial(self._read_cart, cart_id, allow_missing, deadline)
        cart = await (self._carts.get((order_id, cart_id), read) if order_id else read())
        self._carts.invalidate((order_id, cart_id))
        return cart

    async def read_cart_views(
        self, cart_id: str, guest_cart_id: str, deadline: Deadline
    ) -> cart_pb2.Cart:
        """Read a cart so that its `has_unshown_lines` can be relied on."""
        carts = self._peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        request = cart_pb2.GetCartRequest(
            cart_id=cart_id,
            require_quorum=True,
            require_all_views=True,
            guest_cart_id=guest_cart_id,
            display=cart_pb2.CART_DISPLAY_NONE,
        )
        return await call_peer(carts.GetCart, request, deadline.left_ms())

    async def price_cart(
        self,
        cart: cart_pb2.Cart,
        address: common_pb2.Address,
        currency_code: str,
        deadline: Deadline,
        terms: Terms = DEFAULT_TERMS,
    ) -> Quote:
        """Raises FailedPrecondition if the cart is empty or holds a removed product."""
        if not cart.lines:
            message = f"cart {cart.cart_id!r} is empty; add an item first"
            raise FailedPrecondition("CART_EMPTY", message)
        quote = await self.price_lines(cart.lines, address, currency_code, deadline, terms)
        return quote._replace(cart_context=cart.context)

    async def price_lines(
        self,
        lines: Sequence[common_pb2.Line],
        address: common_pb2.Address,
        currency_code: str,
        deadline: Deadline,
        terms: Terms = DEFAULT_TERMS,
    ) -> Quote:
        """Price lines that need not be in a cart."""
        await self._check_currency(currency_code, deadline)
        market = find_country(address.country) or ""
        products = await self._fetch_products([line.product_id for line in lines], market, deadline)
        prices: dict[str, Money] = {}

        async def convert(product: catalog_pb2.Product) -> None:
            try:
                price = await self._convert(product.price, currency_code, deadline)
            except (FailedPrecondition, PeerFailed) as error:
                if error.reason not in ("RATE_MISSING", "RATE_STALE"):
                    raise
                problem = f"cannot be bought now: its price in {product.price.currency_code}"
                raise _block(error.reason, product, f"{problem} has no current rate") from None
            prices[product.product_id] = price

        await for_each(list(products.values()), convert, CONVERSION_CONCURRENCY)
        shipping = self._peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)
        grams = sum(products[line.product_id].weight_grams * line.quantity for line in lines)
        parcel = shipping_pb2.GetQuoteRequest(
            address=address,
            lines=lines,
            option=terms.shipping_option,
            weight_grams=min(grams, 2**63 - 1),
            member=terms.member,
        )
        delivery = await call_peer(shipping.GetQuote, parcel, deadline.left_ms())
        cost = await self._convert(delivery.cost, currency_code, deadline)
        amounts = [prices[line.product_id].times(line.quantity) for line in lines]
        priced = [
            order_pb2.OrderLine(
                product_id=line.product_id,
                quantity=line.quantity,
                price=as_message(prices[line.product_id]),
                name=products[line.product_id].name,
            )
            for line in lines
        ]
        list_total = as_message(total(currency_code, [*amounts, cost]))
        quote = Quote(priced, as_message(cost), list_total, b"", None, delivery)
        if not self._peers.missing("pricing"):
            return await self._apply_pricing(quote, products, parcel, terms, deadline)
        if terms.promotion_codes:
            raise missing_peers_error(["pricing"])
        return quote

    async def find_short_products(
        self, quote: Quote, user_id: str, deadline: Deadline
    ) -> list[str]:
        """Return the products that lack stock for this user. Advisory: none after a failure."""
        limit = Deadline(min(STOCK_TIMEOUT_MS, deadline.left_ms() / 2))
        try:
            shortages = await find_shortages(self._peers, quote.lines, limit)
            if shortages and user_id:
                for order in await self._list_replaced(user_id, limit):
                    shortages -= count_units(lines_of(order))
        except ShopError, DynamoError:
            return []
        return list(shortages)

    async def _read_cart(
        self, cart_id: str, allow_missing: bool, deadline: Deadline
    ) -> cart_pb2.Cart:
        carts = self._peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        request = cart_pb2.GetCartRequest(
            cart_id=cart_id,
            require_quorum=True,
            allow_missing_replica=allow_missing,
            display=cart_pb2.CART_DISPLAY_NONE,
        )
        return await call_peer(carts.GetCart, request, deadline.left_ms())

    async def _check_currency(self, code: str, deadline: Deadline) -> None:
        if code not in (await self._currencies.get(deadline.left_ms())).currency_codes:
            self._currencies.invalidate()  # it may just have been added
            check_on_sale(await self._currencies.get(deadline.left_ms()), code)

    async def _apply_pricing(
        self,
        quote: Quote,
        products: dict[str, catalog_pb2.Product],
        parcel: shipping_pb2.GetQuoteRequest,
        terms: Terms,
        deadline: Deadline,
    ) -> Quote:
        pricing = self._peers.stub("pricing", pricing_pb2_grpc.PricingServiceStub)
        request = pricing_pb2.PriceBasketRequest(
            lines=[
                pricing_pb2.BasketLine(
                    product_id=line.product_id,
                    quantity=line.quantity,
                    list_price=line.price,
                    categories=products[line.product_id].categories,
                )
                for line in quote.lines
            ],
            shipping_cost=quote.shipping_cost,
            shipping_option=parcel.option,
            standard_shipping_cost=await self._price_standard_shipping(
                parcel, quote.total.currency_code, deadline
            ),
            address=parcel.address,
            user_id=terms.user_id,
            promotion_codes=terms.promotion_codes,
        )
        breakdown = await call_peer(pricing.PriceBasket, request, deadline.left_ms())
        if breakdown.has_exhausted_promotion and terms.user_id:
            replaced = await self._list_replaced(terms.user_id, deadline)
            request.replaced_order_ids.extend(order.order_id for order in replaced)
            if replaced:
                breakdown = await call_peer(pricing.PriceBasket, request, deadline.left_ms())
        breakdown.has_exhausted_promotion = False
        for line, charge in zip(quote.lines, breakdown.lines, strict=True):
            line.price.CopyFrom(charge.unit_price)
        is_taxed = breakdown.tax.units or breakdown.tax.nanos
        is_needed = is_taxed or breakdown.promotions or breakdown.rejected_codes
        return quote._replace(total=breakdown.total, breakdown=breakdown if is_needed else None)

    async def _price_standard_shipping(
        self, parcel: shipping_pb2.GetQuoteRequest, currency_code: str, deadline: Deadline
    ) -> common_pb2.Money | None:
        """Return the standard rate of a parcel that has another option, if it is offered."""
        if parcel.option not in ("", STANDARD_SHIPPING):
            shipping = self._peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)
            standard = copy(parcel)
            standard.option = STANDARD_SHIPPING
            with ignore_reasons("SHIPPING_UNAVAILABLE"):
                offer = await call_peer(shipping.GetQuote, standard, deadline.left_ms())
                return as_message(await self._convert(offer.cost, currency_code, deadline))
        return None

    async def _fetch_products(
        self, product_ids: Sequence[str], market: str, deadline: Deadline
    ) -> dict[str, catalog_pb2.Product]:
        catalog = self._peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        parts = [
            catalog_pb2.BatchGetProductsRequest(product_ids=ids, market=market)
            for ids in split_batches(product_ids, CATALOG_BATCH_SIZE)
        ]
        responses = await asyncio.gather(
            *(call_peer(catalog.BatchGetProducts, part, deadline.left_ms()) for part in parts)
        )
        missing = [id for response in responses for id in response.missing]
        if missing:
            gone = catalog_pb2.Product(product_id=missing[0])
            with suppress(PeerFailed):  # its id names it too
                get = catalog_pb2.GetProductRequest(product_id=missing[0], even_removed=True)
                gone = await call_peer(catalog.GetProduct, get, deadline.left_ms())
            is_elsewhere = gone.name and not gone.removed
            where = "not sold in that country" if is_elsewhere else "no longer sold"
            raise _block("PRODUCT_GONE", gone, f"is {where}")
        return {each.product_id: each for response in responses for each in response.products}

    async def _convert(
        self, amount: common_pb2.Money, currency_code: str, deadline: Deadline
    ) -> Money:
        """Convert and round to the requested currency."""
        if amount.currency_code != currency_code:
            currencies = self._peers.stub("currency", currency_pb2_grpc.CurrencyServiceStub)
            request = currency_pb2.ConvertRequest(amount=amount, to_currency_code=currency_code)
            try:
                amount = await call_peer(currencies.Convert, request, deadline.left_ms())
            except PeerFailed as error:
                if error.field != "amount.currency_code":
                    raise
                problem = f"a price is in {amount.currency_code}, which has no exchange rate"
                raise FailedPrecondition("RATE_MISSING", f"{problem}; staff must add one") from None
        return from_message("price", amount).rounded()
