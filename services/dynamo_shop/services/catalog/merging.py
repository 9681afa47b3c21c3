"""Per-field last-write-wins merge of product siblings (Dynamo, section 4.4; design/shop.md#carts).

    merge(a, b).field = max(a.field, b.field)    by (stamp, content)
    stamp of a change = max(now, 1 + every stamp the writer read)

A write stamps only the fields it changes, so concurrent changes to different fields both survive.
Clocks decide only between concurrent changes to the same field.
"""

from collections.abc import Collection, Sequence
from functools import reduce
from typing import Any, NamedTuple

from dynamo_shop.domain.errors import NotFound, UnreadableValue
from dynamo_shop.domain.money import Money
from dynamo_shop.services.catalog.logic import (
    BASE_FIELDS,
    Product,
    as_value,
    check_product,
    details_as_value,
    from_value,
)

FIELDS = Product._fields
_PRICES = {"price", "regular_price"}
"""They share the stamp of `price`."""


class StampedProduct(NamedTuple):
    """A product with one timestamp per entry of FIELDS."""

    product: Product
    stamps: tuple[int, ...]

    def merge(self, other: StampedProduct) -> StampedProduct:
        ours, theirs = (zip(each.stamps, each.product, strict=True) for each in (self, other))
        stamps, contents = zip(*map(max, ours, theirs, strict=False), strict=True)
        return StampedProduct(Product(*contents), stamps)

    def apply_change(self, update: Product, fields: Collection[str], now_ms: int) -> StampedProduct:
        """Copy `fields` from `update` with a new stamp."""
        stamp = max(now_ms, max(self.stamps) + 1)
        if _PRICES.intersection(fields):
            fields = _PRICES.union(fields)
        return self.merge(
            StampedProduct(update, tuple(stamp if name in fields else -1 for name in FIELDS))
        )

    def replace(self, update: Product, now_ms: int) -> StampedProduct:
        """Replace the product, stamping only the fields that differ (all, if it is new)."""
        if self is NOTHING:
            return StampedProduct(update, (max(now_ms, 1),) * len(FIELDS))
        pairs = zip(FIELDS, self.product, update, strict=True)
        differing = [name for name, old, new in pairs if old != new]
        return self.apply_change(update, differing if self.product.name else FIELDS, now_ms)

    def put(self, update: Product, fields: Collection[str], now_ms: int) -> StampedProduct:
        """Apply and validate a PutProduct request. Empty `fields` means the whole product."""
        if fields and (not self.product.name or self.product.is_removed):
            raise NotFound(f"there is no product {update.product_id!r}")
        after = (
            self.apply_change(update, fields, now_ms) if fields else self.replace(update, now_ms)
        )
        check_product(after.product)
        return after

    def remove(self, now_ms: int) -> StampedProduct:
        """Soft-delete the product; carts that hold it can still display it."""
        return self.apply_change(self.product._replace(is_removed=True), ["is_removed"], now_ms)

    def as_value(self) -> list[Any]:
        """Encode as fields, stamps, details, stamps. Details that were never set are left out."""
        value = [*as_value(self.product), list(self.stamps[:BASE_FIELDS])]
        details, stamps = details_as_value(self.product), list(self.stamps[BASE_FIELDS:-1])
        is_unset = not details and set(stamps) == {self.stamps[0]}
        return value if is_unset else [*value, details, stamps]


NOTHING = StampedProduct(Product("", "", "", "", Money("", 0), ()), (0,) * len(FIELDS))
"""The identity of merge. An empty name means that the product does not exist."""


def merge_siblings(values: Sequence[Any]) -> StampedProduct:
    return reduce(StampedProduct.merge, map(_decode_stamped, values), NOTHING)


def resolve_product(values: Sequence[Any]) -> Product | None:
    """Return the product in a read result, or None. A single value needs no stamps."""
    product = from_value(values[0]) if len(values) == 1 else merge_siblings(values).product
    return product if product.name else None


def resolve_stamped(values: Sequence[Any]) -> StampedProduct:
    """Like `merge_siblings`, but accept a single value without stamps."""
    if len(values) == 1 and isinstance(values[0], list) and len(values[0]) == 1 + BASE_FIELDS:
        return NOTHING._replace(product=from_value(values[0]))
    return merge_siblings(values)


def _decode_stamped(value: Any) -> StampedProduct:
    product = from_value(value)
    match value[1 + BASE_FIELDS :]:
        case [[created, *others]]:
            stamps = [created, *others, *[created] * (len(FIELDS) - BASE_FIELDS - 1)]
        case [[*base], _, [*details]]:
            stamps = base + details
        case _:
            stamps = []
    if [type(stamp) for stamp in stamps] != [int] * (len(FIELDS) - 1):
        raise UnreadableValue("cannot merge a stored product without a stamp for each field")
    return StampedProduct(product, (*stamps, stamps[FIELDS.index("price")]))
