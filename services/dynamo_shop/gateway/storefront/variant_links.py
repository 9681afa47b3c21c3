"""The links from a product's page to its variants. Invariant: they lead to every variant."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import TypeAlias

from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.gateway.storefront.sizes import rank_size

Options: TypeAlias = frozenset[tuple[str, str]]
VariantLinks: TypeAlias = list[tuple[str, dict[str, Product]]]
"""Headings, each with its variants by label."""


def link_variants(product: Product, group: Sequence[Product]) -> VariantLinks:
    """For each attribute that varies, map its values to the variant most like this product.

    Variants that a customer might not reach by choosing values are listed by name.
    """
    own = _collect_options(product)
    variants = [product, *(each for each in group if each.product_id != product.product_id)]
    nearest = defaultdict[str, dict[str, Product]](dict)
    for variant in sorted(variants, key=lambda each: len(own ^ _collect_options(each))):
        for name, value in variant.attributes.items():
            nearest[name].setdefault(value, variant)
    links = [(name, _sort(values)) for name, values in sorted(nearest.items()) if len(values) > 1]
    linked = [product, *(each for _, values in links for each in values.values())]
    if rest := _list_unreachable(linked, variants):
        links.append(("variant", _sort(_label([product, *rest]))))
    return links


def _list_unreachable(linked: list[Product], variants: Sequence[Product]) -> list[Product]:
    """A page links to each variant that differs in one value, unless two have the same values."""
    uses = Counter(map(_collect_options, variants))
    neighbors = defaultdict[tuple[str, Options], list[Product]](list)
    for variant in variants:
        if uses[_collect_options(variant)] == 1:
            for key in _omit_each_value(variant):
                neighbors[key].append(variant)
    waiting, reached = list(linked), set[str]()
    while waiting:
        reached.add((variant := waiting.pop()).product_id)
        for key in _omit_each_value(variant):
            waiting += neighbors.pop(key, [])
    return [each for each in variants if each.product_id not in reached]


def _collect_options(product: Product) -> Options:
    return frozenset(product.attributes.items())


def _omit_each_value(product: Product) -> Iterable[tuple[str, Options]]:
    options = _collect_options(product)
    return ((name, options - {(name, value)}) for name, value in options)


def _label(variants: Sequence[Product]) -> dict[str, Product]:
    uses = Counter(each.name for each in variants)
    return {
        each.name if uses[each.name] == 1 else f"{each.name} ({each.product_id})": each
        for each in variants
    }


def _sort(variants: dict[str, Product]) -> dict[str, Product]:
    return {label: variants[label] for label in sorted(variants, key=rank_size)}
