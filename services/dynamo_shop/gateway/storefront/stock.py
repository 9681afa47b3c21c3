"""Which tiles are sold out, and which variants can stand in for them.

Search knows nothing of holds, quotas and sellers' stock. Tiles therefore ask the inventory, and all
pages of a process share the answers for a few seconds. Search does name the variants and offers of
sold-out products, so one more batch reads the stock of all these alternatives.

A product whose stock cannot be read is left out of the results, and affects no other product.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from dynamo_protos.shop import search_pb2
from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.domain.products.offers import is_product_or_its_offer
from dynamo_shop.gateway.routes.catalog import list_group
from dynamo_shop.gateway.routes.shipping import CATALOG_BATCH_SIZE
from dynamo_shop.gateway.storefront.view import Availability, View
from dynamo_shop.util.concurrency import for_each, split_batches

LOOKUP_CONCURRENCY = 8
STOCK_BATCH_SIZE = 500
"""The limit of GetAvailability."""
SEARCH_SHARE = 0.5
"""The share of an optional part's timeout that search may take. Raising it leaves less time to ask
the catalog and the sellers instead; lowering it asks them more often, which costs requests."""


class _Alternatives(NamedTuple):
    variants: list[Product]
    offered_ids: set[str]
    """The products that a seller may have in stock."""


async def check_availability(view: View, products: Sequence[Product]) -> dict[str, Availability]:
    """Return each product's availability by id, which may be cached. Raises PeerFailed."""
    cache = view.shared.availability
    unknown = [each for each in products if cache.peek(each.product_id) is None]
    for id, availability in (await _read_availability(view, unknown, with_variants=True)).items():
        cache.put(id, availability)
    cached = {each.product_id: cache.peek(each.product_id) for each in products}
    return {id: availability for id, availability in cached.items() if availability}


async def select_sold_out(view: View, products: Sequence[Product]) -> set[str]:
    """Return the ids of those that neither the shop nor a seller has now. Raises PeerFailed."""
    found = await _read_availability(view, products, with_variants=False)
    return {id for id, availability in found.items() if availability.is_sold_out}


async def recall_sold_out(view: View, ids: Iterable[str]) -> set[str]:
    """Of the products whose stock the page could not read, return those that search marks as sold
    out in the shop itself. Raises PeerFailed."""
    unread = [id for id in dict.fromkeys(ids) if view.stocks.get(id) is None]
    sold_out = set()
    for batch in split_batches(unread, CATALOG_BATCH_SIZE):
        found = await view.visit.call("search.ListAlternatives", product_ids=batch)
        sold_out.update(found.sold_out_ids)
    return sold_out


async def read_stocks(view: View, ids: Iterable[str]) -> None:
    """Add these products to `view.stocks`, which a page reads only once. Raises PeerFailed."""
    unknown = [id for id in dict.fromkeys(ids) if id not in view.stocks]
    for batch in split_batches(unknown, STOCK_BATCH_SIZE):
        found = await view.visit.call(
            "inventory.GetAvailability", product_ids=batch, partial_after_ms=view.partial_after_ms
        )
        view.stocks |= dict.fromkeys(batch) | {each.product_id: each for each in found.stocks}


async def list_needed_stocks(view: View, tile_ids: Iterable[str]) -> list[str]:
    """Predict the stocks that these tiles will read, so that a page can read them with its own."""
    ids = [id for id in tile_ids if view.shared.availability.peek(id) is None]
    if not ids:
        return []
    indexed = await view.optional(
        view.visit.call(
            "search.ListAlternatives", product_ids=ids, with_variants=True, only_sold_out=True
        )
    )
    return [*ids, *_list_ids(indexed)] if indexed else ids


async def list_variants(view: View, group_id: str) -> list[Product]:
    """Return a group's variants, to choose among them. Their prices may lag. Raises PeerFailed."""

    async def list_page(_: object, **fields: str) -> object:
        return await view.visit.call("catalog.ListVariants", ignore_schedules=True, **fields)

    return await list_group(list_page, group_id)


async def _read_availability(
    view: View, products: Sequence[Product], *, with_variants: bool
) -> dict[str, Availability]:
    await read_stocks(view, (each.product_id for each in products))
    readable = [each for each in products if view.stocks[each.product_id] is not None]
    found = {each.product_id: Availability(is_sold_out=False) for each in readable}
    lacking = [each for each in readable if not _has_stock(view, each.product_id)]
    for batch in split_batches(lacking, CATALOG_BATCH_SIZE):
        alternatives = await _find_alternatives(view, batch, with_variants=with_variants)
        offered_ids = await _select_offered(view, alternatives.offered_ids)
        in_stock = [each for each in alternatives.variants if _has_stock(view, each.product_id)]
        for product in batch:
            if product.product_id not in offered_ids:
                variants = [each for each in in_stock if each.group_id == product.group_id]
                found[product.product_id] = Availability(is_sold_out=True, variants=variants)
    return found


async def _find_alternatives(
    view: View, products: Sequence[Product], *, with_variants: bool
) -> _Alternatives:
    """Also read the variants' stock. Without search, this costs requests for each product."""
    ids = {each.product_id for each in products}
    indexed = await view.optional(
        view.visit.call("search.ListAlternatives", product_ids=ids, with_variants=with_variants),
        share=SEARCH_SHARE,
    )
    if indexed is None:
        group_ids = {each.group_id for each in products if each.group_id and with_variants}
        variants = [each for id in group_ids for each in await list_variants(view, id)]
        await read_stocks(view, (each.product_id for each in variants))
        return _Alternatives(variants, ids)
    await read_stocks(view, _list_ids(indexed))
    offer_ids = [id for id in indexed.offer_ids if _has_stock(view, id)]
    offered_ids = {id for id in ids if any(is_product_or_its_offer(each, id) for each in offer_ids)}
    return _Alternatives(list(indexed.variants), offered_ids)


async def _select_offered(view: View, ids: Iterable[str]) -> set[str]:
    """Ask the seller service, which also knows whether an offer's seller is suspended."""
    offered_ids = set()

    async def check(id: str) -> None:
        offered = await view.attempt(view.visit.call("seller.ListOffers", product_id=id))
        if offered is not None and any(offer.available > 0 for offer in offered.offers):
            offered_ids.add(id)

    await for_each(ids, check, LOOKUP_CONCURRENCY)
    return offered_ids


def _list_ids(indexed: search_pb2.Alternatives) -> list[str]:
    return [*indexed.offer_ids, *(each.product_id for each in indexed.variants)]


def _has_stock(view: View, id: str) -> bool:
    stock = view.stocks[id]
    return stock is not None and stock.available > 0
