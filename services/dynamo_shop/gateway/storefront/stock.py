"""Which tiles are sold out, and which variants can stand in for them.

Search knows nothing of holds, quotas and sellers' offers. Tiles therefore ask the inventory, and
all pages of a process share the answers for a few seconds.
"""

from collections.abc import Iterable, Sequence

from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.gateway.routes.catalog import list_group
from dynamo_shop.gateway.routes.shipping import CATALOG_BATCH_SIZE
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.util.concurrency import for_each, split_batches

LOOKUP_CONCURRENCY = 8


async def find_sold_out(view: View, products: Sequence[Product]) -> dict[str, Sequence[Product]]:
    """Map the id of each product that neither the shop nor a seller has to its variants in stock.

    The variants have only an id, attributes and a price. Raises PeerFailed.
    """
    cache = view.shared.sold_out
    unknown = [each for each in products if cache.peek(each.product_id) is None]
    available = await _select_available(view, [each.product_id for each in unknown])

    async def check(product: Product) -> None:
        is_sold = product.product_id in available or await _is_offered(view, product)
        variants = [] if is_sold else await _list_available_variants(view, product)
        cache.put(product.product_id, (not is_sold, variants))

    await for_each(unknown, check, LOOKUP_CONCURRENCY)
    known = {each.product_id: cache.peek(each.product_id) or (False, ()) for each in products}
    return {id: variants for id, (is_sold_out, variants) in known.items() if is_sold_out}


async def select_sold_out(view: View, products: Sequence[Product]) -> set[str]:
    """Return the ids of those that neither the shop nor a seller has now. Raises PeerFailed."""
    available = await _select_available(view, [each.product_id for each in products])
    sold_out = set()

    async def check(product: Product) -> None:
        if product.product_id not in available and not await _is_offered(view, product):
            sold_out.add(product.product_id)

    await for_each(products, check, LOOKUP_CONCURRENCY)
    return sold_out


async def read_stocks(view: View, ids: Iterable[str]) -> None:
    """Add these products to `view.stocks`, which a page reads only once. Raises PeerFailed."""
    unknown = [id for id in dict.fromkeys(ids) if id not in view.stocks]
    for batch in split_batches(unknown, CATALOG_BATCH_SIZE):
        found = await view.visit.call("inventory.GetAvailability", product_ids=batch)
        view.stocks |= {each.product_id: each for each in found.stocks}


async def list_variants(view: View, group_id: str) -> list[Product]:
    """Return a group's variants, to choose among them. Their prices may lag. Raises PeerFailed."""

    async def list_page(_: object, **fields: str) -> object:
        return await view.visit.call("catalog.ListVariants", ignore_schedules=True, **fields)

    return await list_group(list_page, group_id)


async def _select_available(view: View, ids: Sequence[str]) -> set[str]:
    await read_stocks(view, ids)
    return {id for id in ids if view.stocks[id].available > 0}


async def _list_available_variants(view: View, product: Product) -> list[Product]:
    if not product.group_id:
        return []
    group = await list_variants(view, product.group_id)
    available = await _select_available(view, [each.product_id for each in group])
    return [
        Product(product_id=each.product_id, attributes=each.attributes, price=each.price)
        for each in group
        if each.product_id in available
    ]


async def _is_offered(view: View, product: Product) -> bool:
    offered = await view.attempt(
        view.visit.call("seller.ListOffers", product_id=product.product_id)
    )
    return offered is not None and any(offer.available > 0 for offer in offered.offers)
