"""Several pages of products, with variants, stock, an edit and a removal. No test buys them."""

from typing import Any

from deployment import wait_until
from google.protobuf.json_format import MessageToDict
from shop_client import ShopClient

IDS = [f"lamp-{number:02}" for number in range(24)]
EDITED, REMOVED = IDS[1], IDS[2]
PAGE_PRODUCTS = 10
SEARCHES: dict[str, dict[str, Any]] = {
    "word": {"query": "lamp"},
    "new name": {"query": "lantern"},
    "category": {"categories": ["outdoor"]},
    "brand": {"brands": ["Lumo"]},
}


def write_catalog(shop: ShopClient) -> None:
    products = [
        {
            "product_id": product_id,
            "name": f"Lamp {number}",
            "description": "Lumière douce",
            "price": {"currency_code": "USD", "units": 100 + number},
            "categories": ["lighting", "indoor" if number % 2 else "outdoor"],
            "brand": "Brillo" if number % 3 else "Lumo",
            "attributes": {"watts": str(number)},
            "group_id": "lamps" if number >= 20 else "",
        }
        for number, product_id in enumerate(IDS)
    ]
    shop.call("catalog", "BatchPutProducts", products=products)
    for units, each in enumerate(IDS[1:], 1):
        shop.call("inventory", "Adjust", product_id=each, difference=units, request_id=each)
    shop.call("catalog", "PutProduct", product=products[IDS.index(EDITED)] | {"name": "Lantern"})
    shop.call("catalog", "DeleteProduct", product_id=REMOVED)


def read_catalog(shop: ShopClient) -> dict[str, Any]:
    """Return the products and their stock, as found by id, by listing and by search."""

    def is_indexed() -> bool:
        status = shop.call("search", "GetIndexStatus", verify=True)
        return not status.building and status.index_digest == status.catalog_digest

    wait_until(is_indexed, "the search index has the catalog")
    pages = [shop.call("catalog", "ListProducts", limit=PAGE_PRODUCTS)]
    while token := pages[-1].next_page_token:
        pages.append(shop.call("catalog", "ListProducts", limit=PAGE_PRODUCTS, page_token=token))
    found = {
        "products": MessageToDict(shop.call("catalog", "BatchGetProducts", product_ids=IDS)),
        "variants": MessageToDict(shop.call("catalog", "ListVariants", group_id="lamps")),
        "stock": MessageToDict(shop.call("inventory", "GetAvailability", product_ids=IDS)),
        "listed": sorted(each.product_id for page in pages for each in page.products),
    }
    for name, fields in SEARCHES.items():
        hits = shop.call("search", "Search", limit=len(IDS), **fields).hits
        found[name] = sorted(hit.product.group_id or hit.product.product_id for hit in hits)
    return found
