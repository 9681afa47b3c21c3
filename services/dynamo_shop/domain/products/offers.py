"""The catalog ids of marketplace offers, and the details that an offer takes from its product.

The id names the seller, so an order can be attributed without reading anything else.
"""

import hashlib

from dynamo_protos.shop.catalog_pb2 import Product

SELLER_ID_CHARS_MAX = 44
"""Leaves room in an id for the prefix and the hash."""

OFFER_OF = "offer_of"
"""The attribute in which an offer names its product. The id has only a hash of it."""

_PREFIX = "offer:"


def build_offer_id(seller_id: str, product_id: str) -> str:
    """Hash the product id, so that the result is a valid id whatever its length."""
    return f"{_PREFIX}{seller_id}:{hash_product_id(product_id)}"


def hash_product_id(product_id: str) -> str:
    """Return the last part of the ids of a product's offers."""
    return hashlib.sha256(product_id.encode()).hexdigest()[:13]


def is_offer(product_id: str) -> bool:
    return product_id.startswith(_PREFIX)


def seller_of(product_id: str) -> str:
    """Return an offer's seller id, or "" for one of the shop's own products."""
    return product_id.split(":")[1] if is_offer(product_id) else ""


def is_product_or_its_offer(id: str, product_id: str) -> bool:
    return id in (product_id, build_offer_id(seller_of(id), product_id))


def copy_details(base: Product, offer: Product) -> None:
    """Give an offer what carts, tax and shipping need of its product.

    The seller's name is left out: it can change or be erased, and orders keep product names.
    """
    offer.name = f"{base.name} (marketplace)"
    offer.picture = base.picture
    offer.brand = base.brand
    offer.weight_grams = base.weight_grams
    offer.categories[:] = base.categories
    del offer.listings[:]
    offer.listings.extend(listing for listing in base.listings if listing.unavailable)
