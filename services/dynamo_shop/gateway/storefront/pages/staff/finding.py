"""Find products for the staff's lists, which have a row for each variant."""

import asyncio

from dynamo_protos.shop.catalog_pb2 import Product, StoredProduct
from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.routes.catalog import GET_STORED_PRODUCT
from dynamo_shop.gateway.routes.search import SEARCH
from dynamo_shop.gateway.storefront.view import View

PAGE_LENGTH = 40


async def find_stored(view: View, id: str) -> StoredProduct | None:
    try:
        stored: StoredProduct = await view.run(GET_STORED_PRODUCT, product_id=id)
    except HttpError as error:
        if error.status not in (404, 422):
            raise
        return None
    return stored


async def search_products(view: View, query: str) -> tuple[list[Product], str]:
    """Return a page and the next token. The product with this SKU comes first, even if removed."""
    terms = {"limit": PAGE_LENGTH, "omit_facets": True, "every_variant": True}
    exact, found = await asyncio.gather(
        find_stored(view, query), view.run(SEARCH, query=query, page_token=view.page_token, **terms)
    )
    products = [hit.product for hit in found.hits if hit.product.product_id != query]
    if exact and not view.page_token and not is_offer(query):
        products.insert(0, exact.product)
    return products, found.next_page_token
