"""The Surrogate-Key header, which lets a CDN purge all cached responses about a product."""

from collections.abc import Iterator
from urllib.parse import quote

HEADER = "surrogate-key"
PRODUCT_KEYS_BYTES_MAX = 2048
"""nginx rejects a response whose headers exceed 4 KiB."""
MANY_PRODUCTS = "products"
"""Replaces product keys that do not fit."""


def build_surrogate_keys(service: str, *documents: object) -> str:
    """Return the service's name, and `product/ID` for each product in the JSON documents."""
    ids = sorted({id for id in _find_product_ids(list(documents)) if id})
    keys = [f"product/{quote(id, safe='')}" for id in ids]
    fits = len(" ".join(keys)) <= PRODUCT_KEYS_BYTES_MAX
    return " ".join([service, *(keys if fits else [MANY_PRODUCTS])])


def _find_product_ids(value: object, name: str = "") -> Iterator[str]:
    if isinstance(value, dict):
        for key, each in value.items():
            yield from _find_product_ids(each, key)
    elif isinstance(value, list):
        for each in value:
            yield from _find_product_ids(each, name)
    elif name in ("product_id", "product_ids"):
        yield str(value)
