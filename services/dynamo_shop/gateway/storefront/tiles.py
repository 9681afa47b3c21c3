"""Products with the prices that the customer would pay."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import Any, NamedTuple

from dynamo_protos.shop import catalog_pb2, common_pb2, pricing_pb2, recommendation_pb2
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.products.groups import drop_variants, group_key_of
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.routes.catalog import GET_PRODUCT
from dynamo_shop.gateway.routes.shipping import CATALOG_BATCH_SIZE
from dynamo_shop.gateway.storefront.stock import check_availability
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.runtime.failures import PERMANENT_CODES
from dynamo_shop.util.concurrency import split_batches

ROW_LENGTH = 4
FALLBACK_TITLE = "Popular picks"

VariantFilter = Callable[[catalog_pb2.Product], bool]


class Tile(NamedTuple):
    product: catalog_pb2.Product
    price: common_pb2.Money
    sold_out: bool = False
    regular_price: common_pb2.Money | None = None
    """Only during a sale."""


class Row(NamedTuple):
    title: str
    tiles: list[Tile]


async def fetch_product(view: View, id: str) -> catalog_pb2.Product:
    """Raises HttpError."""
    try:
        product: catalog_pb2.Product = await view.run(GET_PRODUCT, product_id=id)
    except HttpError as error:
        if error.status < 500 or not (copies := await _fetch_indexed(view, [id])):
            raise
        return copies[0]
    return product


async def fetch_products(view: View, ids: Sequence[str]) -> list[catalog_pb2.Product]:
    """Return those that are sold, in order. Raises PeerFailed."""
    products: list[catalog_pb2.Product] = []
    for batch in split_batches(ids, CATALOG_BATCH_SIZE):
        try:
            products += (
                await view.visit.call("catalog.BatchGetProducts", product_ids=batch)
            ).products
        except PeerFailed as error:
            if error.code in PERMANENT_CODES or not (copies := await _fetch_indexed(view, batch)):
                raise
            products += copies
    return products


async def _fetch_indexed(view: View, ids: Sequence[str]) -> list[catalog_pb2.Product]:
    """Return search's copies of all these products, or none. A cut-off node lacks some products."""
    found = await view.optional(view.visit.call("search.GetIndexedProducts", product_ids=ids))
    return list(found.products) if found and not found.missing else []


async def _fetch_substitutes(view: View, ids: Sequence[str]) -> list[catalog_pb2.Product]:
    """Prefer search's copies, which cost no store request. Raises PeerFailed."""
    return await _fetch_indexed(view, ids) or await fetch_products(view, ids)


async def load_pictures(view: View, lines: Iterable[Any]) -> None:
    """Let the page show these lines with their products' pictures, unless the catalog is late."""
    ids = list(dict.fromkeys(line.product_id for line in lines))
    products = await view.optional(fetch_products(view, ids))
    view.products = {each.product_id: each for each in products or ()}


async def build_tiles(
    view: View,
    products: Sequence[catalog_pb2.Product],
    sold_out: Collection[str] = (),
    accepts: VariantFilter = lambda _: True,
) -> list[Tile]:
    """Return a tile for each product. A sold-out one gives way to a variant that `accepts` allows.

    `sold_out` applies to the products whose stock cannot be read in time.
    """
    tiles, checked = await asyncio.gather(
        _price_tiles(view, products), view.optional(check_availability(view, products))
    )
    checked = checked or {}
    sold_out = {*sold_out} - checked.keys()
    sold_out |= {id for id, availability in checked.items() if availability.is_sold_out}
    chosen = {
        each.product_id: _choose_closest(each, variants)
        for each in products
        if each.product_id in checked
        and (variants := list(filter(accepts, checked[each.product_id].variants)))
    }
    substitutes: dict[str, Tile] = {}
    if chosen and (found := await view.optional(_fetch_substitutes(view, [*chosen.values()]))):
        substitutes = {tile.product.product_id: tile for tile in await _price_tiles(view, found)}
    return [
        substitutes.get(chosen[each.product_id], tile)
        if each.product_id in chosen
        else tile._replace(sold_out=each.product_id in sold_out)
        for each, tile in zip(products, tiles, strict=True)
    ]


async def build_exact_tiles(view: View, products: Sequence[catalog_pb2.Product]) -> list[Tile]:
    """Return tiles for the very variants that the customer chose."""
    return await build_tiles(view, products, accepts=lambda _: False)


async def build_hit_tiles(
    view: View, hits: Sequence[Any], accepts: VariantFilter = lambda _: True
) -> list[Tile]:
    sold_out = {hit.product.product_id for hit in hits if hit.sold_out}
    return await build_tiles(view, [hit.product for hit in hits], sold_out, accepts)


async def _price_tiles(view: View, products: Sequence[catalog_pb2.Product]) -> list[Tile]:
    listed = [(each.product_id, each.price) for each in products]
    prices, regular_prices = await find_sale_prices(view, listed, products)
    return [
        Tile(product, price, regular_price=regular_prices.get(product.product_id))
        for product, price in zip(products, prices, strict=True)
    ]


def _choose_closest(product: catalog_pb2.Product, variants: Sequence[catalog_pb2.Product]) -> str:
    """Return the id of the variant with the most options in common, then the lowest price."""
    own = set(product.attributes.items())
    return min(
        variants,
        key=lambda each: (
            len(own - set(each.attributes.items())),
            each.price.units,
            each.price.nanos,
            each.product_id,
        ),
    ).product_id


async def build_row(view: View, title: str, recommendations: Awaitable[Any]) -> Row | None:
    """Return a row of recommended products, or None if they are late or unavailable."""
    return await fill_row(view, title, await view.optional(recommendations))


async def fill_row(view: View, title: str, found: Any) -> Row | None:
    """Like `build_row`, for recommendations that have arrived."""
    if found is None or not found.products:
        return None
    is_fallback = found.method == recommendation_pb2.RECOMMENDATION_METHOD_TOP_SELLERS
    tiles = await build_tiles(view, drop_variants(found.products))
    return Row(FALLBACK_TITLE if is_fallback else title, tiles)


def omit_groups(row: Row | None, products: Iterable[catalog_pb2.Product]) -> Row | None:
    """Return the row without these products and their variants, or None if that empties it."""
    shown = set(map(group_key_of, products))
    tiles = [tile for tile in row.tiles if group_key_of(tile.product) not in shown] if row else []
    return row._replace(tiles=tiles) if row and tiles else None


async def find_sale_prices(
    view: View,
    listed: Sequence[tuple[str, common_pb2.Money]],
    products: Sequence[catalog_pb2.Product],
) -> tuple[Sequence[common_pb2.Money], dict[str, common_pb2.Money]]:
    """Like `find_prices`; also return, by id, the regular prices of the products in a sale."""
    reduced = {
        each.product_id: each.regular_price
        for each in products
        if each.HasField("regular_price") and is_below(each.price, each.regular_price)
    }
    found = await find_prices(view, [*listed, *reduced.items()])
    prices = found[: len(listed)]
    current = dict(zip([id for id, _ in listed], prices, strict=True))
    regular = zip(reduced, found[len(listed) :], strict=True)
    return prices, {id: price for id, price in regular if is_below(current[id], price)}


def is_below(price: common_pb2.Money, other: common_pb2.Money) -> bool:
    is_comparable = price.currency_code == other.currency_code
    return is_comparable and (price.units, price.nanos) < (other.units, other.nanos)


async def find_prices(
    view: View, listed: Sequence[tuple[str, common_pb2.Money]]
) -> Sequence[common_pb2.Money]:
    """Convert list prices and apply demand pricing, in the same order as a quote.

    A step whose service is unavailable is skipped; the quote at checkout is binding.
    """
    prices = [price for _, price in listed]
    if any(price.currency_code != view.currency for price in prices):
        prices = await view.optional(_convert_all(view, prices)) or prices
    lines = [
        pricing_pb2.BasketLine(product_id=id, list_price=price)
        for (id, _), price in zip(listed, prices, strict=True)
    ]
    if lines and (found := await view.optional(view.visit.call("pricing.GetPrices", lines=lines))):
        return list(found.prices)
    return prices


async def convert(view: View, price: common_pb2.Money) -> common_pb2.Money:
    """Convert to the customer's currency. Raises PeerFailed."""
    if price.currency_code == view.currency:
        return price
    return await view.shared.conversions.get(
        (price.SerializeToString(), view.currency),
        lambda: view.visit.call("currency.Convert", amount=price, to_currency_code=view.currency),
    )


async def _convert_all(view: View, prices: list[common_pb2.Money]) -> list[common_pb2.Money]:
    """Only uncached prices get a task, and only one batch of them at a time."""
    cache, converted = view.shared.conversions, list(prices)
    missing = []
    for index, price in enumerate(prices):
        if (known := cache.peek((price.SerializeToString(), view.currency))) is not None:
            converted[index] = known
        else:
            missing.append(index)
    for batch in split_batches(missing, CATALOG_BATCH_SIZE):
        results = await asyncio.gather(*(view.attempt(convert(view, prices[at])) for at in batch))
        for index, result in zip(batch, results, strict=True):
            converted[index] = result or prices[index]
    return converted
