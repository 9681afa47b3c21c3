"""Offers. The catalog holds their prices and the inventory their stock; this table only finds them.

    shop_offer    p/PRODUCT, seller id -> nothing        s/SELLER, product id -> nothing

Index entries are written before the catalog product and deleted after it. Readers skip entries
whose product is missing.
"""

import asyncio
import secrets
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from dynamo_client import DynamoError, Entry
from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc, inventory_pb2, inventory_pb2_grpc
from dynamo_protos.shop.common_pb2 import Money
from dynamo_protos.shop.seller_pb2 import ListOffersResponse, Offer, PutOfferRequest, Seller
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded, NotFound, ShopError
from dynamo_shop.domain.ids import hash_text
from dynamo_shop.domain.money import from_message
from dynamo_shop.domain.products.offers import OFFER_OF, build_offer_id, copy_details, is_offer
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import call_peer, ignore_reasons
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.seller.accounts import SellerAccounts
from dynamo_shop.store.paging import build_page_token
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

OFFERS = TableSpec("shop_offer", "lww")

SELLERS_PER_PRODUCT_MAX = 49
"""With the product itself, one batch of the catalog and the inventory."""
CACHE_SIZE, CACHE_TTL_S = 4_096, 3.0
"""Raising the TTL saves reads and shows changed or sold-out offers for longer."""
WITHDRAW_CONCURRENCY = 16


class OfferBook:
    """Every method may raise DynamoError or ShopError."""

    def __init__(self, host: ServiceHost, accounts: SellerAccounts) -> None:
        self._index, self._accounts = host.tables.table(OFFERS.name), accounts
        self._catalog = host.peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._stock = host.peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._rankings = Cache[str, ListOffersResponse](CACHE_SIZE, CACHE_TTL_S)

    async def put(self, seller: Seller, request: PutOfferRequest, deadline: Deadline) -> None:
        """Whatever can be refused comes before the first change that customers or sellers see."""
        product_id, seller_id = request.product_id, seller.seller_id
        get = catalog_pb2.GetProductRequest(product_id=product_id)
        base = await call_peer(self._catalog.GetProduct, get, deadline.left_ms())
        product = build_offer_product(base, seller, request.price)
        sellers = {seller_id, *await self._find_sellers(product_id, deadline)}
        if len(sellers) > SELLERS_PER_PRODUCT_MAX:
            raise LimitExceeded(f"{product_id!r} has {SELLERS_PER_PRODUCT_MAX} offers; retry later")

        # Read before the offer, the stock lacks the units of a concurrent call that lists it.
        get_stock = inventory_pb2.GetAvailabilityRequest(product_ids=[product.product_id])
        found = await call_peer(self._stock.GetAvailability, get_stock, deadline.left_ms())
        stored = await self._find_stored(product.product_id, deadline)
        if stored is not None and stored.removed:
            await self._clear_stock(found.stocks[0], request.request_id, deadline)

        # An unlisted offer gets its units last, or a repeat of the call would clear them.
        is_listed = stored is not None and not stored.removed
        adjust = inventory_pb2.AdjustRequest(
            product_id=product.product_id,
            difference=request.difference,
            request_id=request.request_id,
            validate_only=not is_listed,
        )
        if request.difference:
            await call_peer(self._stock.Adjust, adjust, deadline.left_ms())
        with after_first_write():
            for key, sort_key in _index_keys(seller_id, product_id):
                await self._index.put(key, None, sort_key=sort_key, timeout_ms=deadline.left_ms())
            put = catalog_pb2.PutProductRequest(product=product)
            await call_peer(self._catalog.PutProduct, put, deadline.left_ms())
            if request.difference and not is_listed:
                adjust.validate_only = False
                await call_peer(self._stock.Adjust, adjust, deadline.left_ms())
        self._rankings.invalidate(product_id)

    async def _find_stored(self, offer_id: str, deadline: Deadline) -> catalog_pb2.Product | None:
        """Bypass the catalog's cache: a stale answer would clear the units of a listed offer."""
        get = catalog_pb2.GetStoredProductRequest(product_id=offer_id)
        with ignore_reasons("NOT_FOUND"):
            stored: catalog_pb2.StoredProduct = await call_peer(
                self._catalog.GetStoredProduct, get, deadline.left_ms()
            )
            return stored.product
        return None

    async def _clear_stock(
        self, stock: inventory_pb2.Stock, request_id: str, deadline: Deadline
    ) -> None:
        """Remove the units that a withdrawn offer has left.

        A withdrawal cannot do this, because released holds and returns add units after it.
        """
        request_id = request_id or secrets.token_hex(16)
        left = stock.available
        for warehouse_id, units in sorted(stock.warehouses.items()):
            if (taken := min(left, units)) > 0:
                adjust = inventory_pb2.AdjustRequest(
                    product_id=stock.product_id,
                    difference=-taken,
                    warehouse_id=warehouse_id,
                    request_id=hash_text(f"clear {request_id} {warehouse_id}").hex()[:32],
                )
                await call_peer(self._stock.Adjust, adjust, deadline.left_ms())
                left -= taken

    async def withdraw(self, seller_id: str, deadline: Deadline, product_id: str) -> None:
        keys = _index_keys(seller_id, product_id)
        key, sort_key = keys[0]
        if not (
            await self._index.get(key, sort_key=sort_key, timeout_ms=deadline.left_ms())
        ).values:
            return
        delete = catalog_pb2.DeleteProductRequest(product_id=build_offer_id(seller_id, product_id))
        await call_peer(self._catalog.DeleteProduct, delete, deadline.left_ms())
        for key, sort_key in reversed(keys):
            await self._index.delete(key, sort_key=sort_key, timeout_ms=deadline.left_ms())
        self._rankings.invalidate(product_id)

    async def withdraw_all(self, seller_id: str, deadline: Deadline) -> None:
        """After a timeout, a repeat continues where this call stopped."""
        withdraw = partial(self.withdraw, seller_id, deadline)
        while entries := await self._query(f"s/{seller_id}", "", 100, deadline):
            await for_each(_sort_keys(entries), withdraw, WITHDRAW_CONCURRENCY)

    async def adjust_stock(
        self, offer: Offer, difference: int, request_id: str, deadline: Deadline
    ) -> int:
        """Return the available units."""
        request = inventory_pb2.AdjustRequest(
            product_id=offer.offer_id, difference=difference, request_id=request_id
        )
        stock = await call_peer(self._stock.Adjust, request, deadline.left_ms())
        self._rankings.invalidate(offer.product_id)
        return stock.available

    async def get(self, seller: Seller, product_id: str, deadline: Deadline) -> Offer:
        offers = await self._fill([_build_offer(seller, product_id)], deadline)
        if not offers:
            raise NotFound(f"seller {seller.seller_id!r} has no offer for {product_id!r}")
        return offers[0]

    async def list_of_seller(
        self, seller: Seller, limit: int, after: str, deadline: Deadline
    ) -> tuple[list[Offer], str]:
        entries = await self._query(f"s/{seller.seller_id}", after, limit, deadline)
        offers = [_build_offer(seller, product_id) for product_id in _sort_keys(entries)]
        return await self._fill(offers, deadline), build_page_token(entries, limit)

    async def rank(self, product_id: str, deadline: Deadline) -> ListOffersResponse:
        return await self._rankings.get(product_id, partial(self._rank, product_id, deadline))

    async def _rank(self, product_id: str, deadline: Deadline) -> ListOffersResponse:
        offers = [Offer(offer_id=product_id, product_id=product_id)]
        share_ms = deadline.left_ms() / 2

        async def add(seller_id: str) -> None:
            with suppress(DynamoError, ShopError, TimeoutError):  # show the other sellers
                async with asyncio.timeout(share_ms / 1000):
                    seller = await self._accounts.get(seller_id, deadline)
                if not seller.suspended:
                    offers.append(_build_offer(seller, product_id))

        await asyncio.gather(*map(add, await self._find_sellers(product_id, deadline)))
        if len(offers) == 1:
            return ListOffersResponse(buy_box_id=product_id)
        return choose_buy_box(product_id, await self._fill(offers, deadline, round(share_ms / 2)))

    async def _fill(
        self, offers: Sequence[Offer], deadline: Deadline, partial_after_ms: int = 0
    ) -> list[Offer]:
        """Add prices and stock, and drop the offers that the catalog does not sell.

        With `partial_after_ms`, an offer whose stock cannot be read by then has none.
        """
        if not (by_id := {offer.offer_id: offer for offer in offers}):
            return []
        get_products = catalog_pb2.BatchGetProductsRequest(product_ids=by_id)
        get_stocks = inventory_pb2.GetAvailabilityRequest(
            product_ids=by_id, partial_after_ms=partial_after_ms
        )
        catalog, inventory = await asyncio.gather(
            call_peer(self._catalog.BatchGetProducts, get_products, deadline.left_ms()),
            call_peer(self._stock.GetAvailability, get_stocks, deadline.left_ms()),
        )
        for stock in inventory.stocks:
            by_id[stock.product_id].available = stock.available
        for product in catalog.products:
            by_id[product.product_id].price.CopyFrom(product.price)
        return [by_id[product.product_id] for product in catalog.products]

    async def _find_sellers(self, product_id: str, deadline: Deadline) -> list[str]:
        entries = await self._query(f"p/{product_id}", "", SELLERS_PER_PRODUCT_MAX, deadline)
        return _sort_keys(entries)

    async def _query(self, key: str, after: str, limit: int, deadline: Deadline) -> list[Entry]:
        found = self._index.query(
            key, start=f"{after}\0", limit=limit, timeout_ms=deadline.left_ms()
        )
        return [entry async for entry in found]


def choose_buy_box(product_id: str, offers: Sequence[Offer]) -> ListOffersResponse:
    """Rank what is in stock by price, the shop first among equals, then by stock.

    The shop's own product is the offer without a seller. Once it is removed, nothing is offered.
    """
    currencies = {offer.price.currency_code for offer in offers if not offer.seller_id}
    ranked = sorted(
        (each for each in offers if each.available > 0 and each.price.currency_code in currencies),
        key=lambda o: (o.price.units, o.price.nanos, bool(o.seller_id), -o.available, o.seller_id),
    )
    return ListOffersResponse(
        offers=[offer for offer in ranked if offer.seller_id],
        buy_box_id=ranked[0].offer_id if ranked else product_id,
    )


def build_offer_product(
    base: catalog_pb2.Product, seller: Seller, price: Money
) -> catalog_pb2.Product:
    """The catalog refreshes the copied details on each read. Raises InvalidArgument."""
    if is_offer(base.product_id):
        message = f"{base.product_id!r} is an offer; use the id of its product"
        raise InvalidArgument("product_id", message)
    amount, currency = from_message("price", price), base.price.currency_code
    if amount.currency_code != currency or amount.nanos <= 0 or amount != amount.rounded():
        given = f"{amount.amount} {amount.currency_code}"
        message = f"price {given} must be positive, in whole minor units of {currency}"
        raise InvalidArgument("price", message)
    offer = catalog_pb2.Product(
        product_id=build_offer_id(seller.seller_id, base.product_id),
        price=price,
        attributes={OFFER_OF: base.product_id},
    )
    copy_details(base, offer)
    return offer


def _build_offer(seller: Seller, product_id: str) -> Offer:
    return Offer(
        offer_id=build_offer_id(seller.seller_id, product_id),
        seller_id=seller.seller_id,
        seller_name=seller.name,
        product_id=product_id,
    )


def _index_keys(seller_id: str, product_id: str) -> tuple[tuple[str, str], ...]:
    """The seller's entry comes first: withdrawal finds the other through it."""
    return (f"s/{seller_id}", product_id), (f"p/{product_id}", seller_id)


def _sort_keys(entries: Sequence[Entry]) -> list[str]:
    return [entry.sort_key.decode() for entry in entries]
