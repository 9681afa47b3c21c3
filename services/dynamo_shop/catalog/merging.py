"""Siblings of a product, merged field by field (Dynamo, section 4.4; decision 010).

    merged(a, b).field = max(a.field, b.field)    by (stamp, content)
    stamp of a change  = max(now, 1 + all stamps that its writer saw)

A maximum is commutative, associative and idempotent: all who have the same siblings read the same
product. A write stamps only what it changes, so changes of different fields both stay. Clocks
decide only between changes of one field that did not see each other.
"""

from collections.abc import Collection, Sequence
from functools import reduce
from typing import Any, NamedTuple

from dynamo_shop.catalog.logic import Product, as_value, check, from_value
from dynamo_shop.domain.errors import NotThere, Unreadable
from dynamo_shop.domain.money import Money

FIELDS = Product._fields


class Stamped(NamedTuple):
    """A product, and when each of its FIELDS was changed last."""

    product: Product
    stamps: tuple[int, ...]

    def merged(self, other: "Stamped") -> "Stamped":
        """The later of each field."""
        ours, theirs = (zip(each.stamps, each.product, strict=True) for each in (self, other))
        stamps, contents = zip(*map(max, ours, theirs), strict=True)
        return Stamped(Product(*contents), stamps)

    def changed(self, said: Product, fields: Collection[str], now_ms: int) -> "Stamped":
        """With these fields as `said` has them."""
        stamp = max(now_ms, max(self.stamps) + 1)
        return self.merged(Stamped(said, tuple(stamp if name in fields else -1 for name in FIELDS)))

    def replaced(self, said: Product, now_ms: int) -> "Stamped":
        """As `said`, whole. What it only repeats is no change; of a new product all is one."""
        pairs = zip(FIELDS, self.product, said, strict=True)
        differing = [name for name, old, new in pairs if old != new]
        return self.changed(said, differing if self.product.name else FIELDS, now_ms)

    def put(self, said: Product, fields: Collection[str], now_ms: int) -> "Stamped":
        """After a request for these fields; none: all. Raises NotThere, Refused, Full."""
        if fields and (not self.product.name or self.product.is_removed):
            raise NotThere(f"there is no product {said.product_id!r}")
        after = self.changed(said, fields, now_ms) if fields else self.replaced(said, now_ms)
        check(after.product)
        return after

    def removed(self, now_ms: int) -> "Stamped":
        """Not sold any more; carts that hold it still show what it was."""
        return self.changed(self.product._replace(is_removed=True), ["is_removed"], now_ms)

    def as_value(self) -> list[Any]:
        """What is stored; `joined` reads it."""
        return [*as_value(self.product), list(self.stamps)]


NOTHING = Stamped(Product("", "", "", "", Money("", 0), ()), (0,) * len(FIELDS))
"""Below all others: merged(NOTHING, a) = a. Who has no name is no product yet."""


def joined(values: Sequence[Any]) -> Stamped:
    """What all siblings say together. Raises Unreadable."""
    return reduce(Stamped.merged, map(_stamped, values), NOTHING)


def found(values: Sequence[Any]) -> Product | None:
    """The product that a read found; of one value no stamp is looked at. Raises Unreadable."""
    product = from_value(values[0]) if len(values) == 1 else joined(values).product
    return product if product.name else None


def _stamped(value: Any) -> Stamped:
    product = from_value(value)
    match value[1 + len(FIELDS) :]:
        case [[*stamps]] if [type(stamp) for stamp in stamps] == [int] * len(FIELDS):
            return Stamped(product, tuple(stamps))
    raise Unreadable("the table holds a product without a stamp for each field")
