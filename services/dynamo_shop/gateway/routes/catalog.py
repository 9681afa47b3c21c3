"""Products and their variants."""

from collections.abc import Awaitable, Callable
from typing import Any

from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.gateway.route import ALL, REQUEST_ID, Route

CACHE_S = 5

GET_PRODUCT = Route(
    "GET /api/products/{product_id}",
    "catalog.GetProduct",
    "browse",
    "Get a product, optionally as it is listed in one market.",
    accept=("market",),
    cache_s=CACHE_S,
)
LIST_FEATURED = Route(
    "GET /api/featured",
    "catalog.ListFeatured",
    "browse",
    "List featured products.",
    accept=("page_token",),
    cache_s=CACHE_S,
)
LIST_VARIANTS = Route(
    "GET /api/variants/{group_id}",
    "catalog.ListVariants",
    "browse",
    "List the products of a variant group.",
    accept=("market", "page_token"),
    cache_s=CACHE_S,
)
GET_STORED_PRODUCT = Route(
    "GET /api/admin/products/{product_id}",
    "catalog.GetStoredProduct",
    "administer",
    "Get a product as it is stored, even a removed one, with its scheduled prices.",
)
PUT_PRODUCTS = Route(
    "POST /api/admin/product-batches",
    "catalog.BatchPutProducts",
    "administer",
    "Create or update up to 200 products, and schedule their prices.",
    accept=ALL,
)

ROUTES = (
    GET_PRODUCT,
    LIST_FEATURED,
    LIST_VARIANTS,
    GET_STORED_PRODUCT,
    PUT_PRODUCTS,
    Route(
        "GET /api/admin/products",
        "catalog.ListProducts",
        "administer",
        "List all products, including sellers' offers.",
        accept=ALL,
    ),
    Route(
        "POST /api/admin/products",
        "catalog.PutProduct",
        "administer",
        "Create or replace a product, or update the fields in `only`.",
        accept=ALL,
        bind={"idempotency_key": REQUEST_ID},
    ),
    Route(
        "DELETE /api/admin/products/{product_id}",
        "catalog.DeleteProduct",
        "administer",
        "Remove a product.",
        bind={"idempotency_key": REQUEST_ID},
    ),
)


async def list_group(run: Callable[..., Awaitable[Any]], group_id: str) -> list[Product]:
    """Return every page of a variant group. `run` runs a route."""
    products, token = list[Product](), ""
    while True:
        page = await run(LIST_VARIANTS, group_id=group_id, page_token=token)
        products += page.products
        if not (token := page.next_page_token):
            return products
