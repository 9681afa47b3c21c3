"""Keep an import from silently changing which tax rates and promotions cover a product.

Releases up to 0.7.0 split a platform's category at its commas, so stored rates and promotions may
name a part, such as `food` of `Food, Beverages & Tobacco`. Every method may raise PeerFailed.
"""

from collections.abc import Iterable
from typing import NamedTuple

from dynamo_protos.shop import pricing_pb2, pricing_pb2_grpc
from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.domain.products.categories import (
    drop_paths,
    fold_category,
    meets_condition,
    split_categories,
)
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.tools.importer.batching import CALL_TIMEOUT_MS

UNCHECKED = (
    "warning: no pricing service answered, so the categories were not checked against tax rates "
    "and promotions; check which of those cover the product"
)


class _Rule(NamedTuple):
    title: str
    categories: frozenset[str]
    product_ids: frozenset[str] = frozenset()

    def covers(self, product_id: str, categories: frozenset[str]) -> bool:
        is_met = any(meets_condition(categories, each) for each in self.categories)
        return is_met or product_id in self.product_ids


class PricedCategories:
    """Reads the rates and promotions once, when the first row needs them."""

    def __init__(self, peers: Peers) -> None:
        self._pricing = peers.stub("pricing", pricing_pb2_grpc.PricingServiceStub)
        self._rules: list[_Rule] | None = None
        self._has_answered = False

    async def keep_parts(self, old: Product, new: Product) -> None:
        """Add to `new` the parts of its categories that `old` has, while a rule names one."""
        for parts in _list_parts(new):
            if parts <= _fold(old.categories):
                lost = parts - _fold(new.categories)
                if any(rule.categories & lost for rule in await self._list_rules()):
                    new.categories.extend(e for e in old.categories if _fold([e]) <= lost)

    async def list_warnings(self, old: Product | None, new: Product) -> list[str]:
        """`old` is None for a new product."""
        id, after = new.product_id, _fold(new.categories)
        before = _fold(old.categories) if old else after.union(*_list_parts(new))
        if before == after:
            return []
        rules = await self._list_rules()
        if not self._has_answered:
            return [UNCHECKED]
        loss = "no longer covers" if old else "names only a part of a category, so it misses"
        return [
            f"warning: {rule.title} {'now covers' if rule.covers(id, after) else loss} the product"
            for rule in rules
            if rule.covers(id, before) != rule.covers(id, after)
        ]

    async def _list_rules(self) -> list[_Rule]:
        if self._rules is None:
            self._rules = []
            with ignore_reasons("PEER_MISSING", "UNIMPLEMENTED"):
                self._rules = [*await self._read_rates(), *await self._read_promotions()]
                self._has_answered = True
        return self._rules

    async def _read_rates(self) -> list[_Rule]:
        request = pricing_pb2.GetTaxTableRequest()
        table = await call_peer(self._pricing.GetTaxTable, request, CALL_TIMEOUT_MS)
        names = sorted({rate.category for rate in table.rates} - {""})
        return [_Rule(f"the tax rate for the category {name!r}", _fold([name])) for name in names]

    async def _read_promotions(self) -> list[_Rule]:
        request = pricing_pb2.ListPromotionsRequest()
        listed = await call_peer(self._pricing.ListPromotions, request, CALL_TIMEOUT_MS)
        return [
            _Rule(
                f"the promotion {each.name or each.promotion_id!r}",
                _fold(each.categories),
                frozenset(each.product_ids),
            )
            for each in listed.promotions
            if each.categories
        ]


def _list_parts(product: Product) -> list[frozenset[str]]:
    names = drop_paths(product.categories)
    return [_fold(split_categories(name)) for name in names if "," in name]


def _fold(names: Iterable[str]) -> frozenset[str]:
    """Return the names as the pricing service compares them."""
    return frozenset(fold_category(name.casefold()) for name in names)
