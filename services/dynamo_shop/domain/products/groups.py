"""Lists that show a product once, whatever its variants."""

from collections.abc import Iterable

from dynamo_protos.shop import catalog_pb2

VARIANTS_MAX = 250
"""The variants of a group that one call returns."""


def group_key_of(product: catalog_pb2.Product) -> tuple[str, str]:
    """Return what the variants of a product have in common."""
    return (product.group_id, "") if product.group_id else ("", product.product_id)


def drop_variants(products: Iterable[catalog_pb2.Product]) -> list[catalog_pb2.Product]:
    """Keep the first product of each variant group."""
    firsts: dict[tuple[str, str], catalog_pb2.Product] = {}
    for product in products:
        firsts.setdefault(group_key_of(product), product)
    return list(firsts.values())
