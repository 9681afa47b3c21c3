"""A product: what it may say, and how it is stored. Siblings of one: merging.py."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from dynamo_client import MSGPACK
from dynamo_shop.domain.errors import Full, Refused, Unreadable
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import NANOS, Money

PRODUCT_BYTES_MAX = 64 * 1024
"""Of a write, without stamps. Raising it: with BATCH_MAX it must stay below the 4 MiB that gRPC
clients take."""
CATEGORIES_MAX = 32
BATCH_MAX = 50
"""Products read at once, each a read of its own in the store."""

_FORMAT = 1


class Product(NamedTuple):
    """One version of a product, whole."""

    product_id: str
    name: str
    description: str
    picture: str
    price: Money
    categories: tuple[str, ...]
    is_featured: bool = False
    is_removed: bool = False


_CHANGEABLE = {name.removeprefix("is_"): name for name in Product._fields[1:-1]}
"""All but the id and the removal, by what callers call them."""


def fields_of(names: Sequence[str]) -> list[str]:
    """The fields that a request names. Raises Refused."""
    if not set(names) <= _CHANGEABLE.keys():
        raise Refused("only", f"the fields that can be changed are {', '.join(_CHANGEABLE)}")
    return [_CHANGEABLE[name] for name in names]


def check(product: Product) -> None:
    """Raise Refused or Full if this cannot be a product."""
    check_id("product.product_id", product.product_id)
    if not product.name:
        raise Refused("product.name", "a product has a name")
    if product.price.nanos < 0:
        raise Refused("product.price", "a price is not negative")
    if len(product.categories) > CATEGORIES_MAX:
        raise Full(f"{len(product.categories)} categories are more than {CATEGORIES_MAX}")
    size = len(MSGPACK.encode(as_value(product)))
    if size > PRODUCT_BYTES_MAX:
        raise Full(f"the product has {size:,} bytes, at most {PRODUCT_BYTES_MAX:,}")


def check_batch(product_ids: Sequence[str]) -> None:
    """Raise Refused or Full unless these may be read at once."""
    if not product_ids:
        raise Refused("product_ids", "product_ids is empty")
    if len(product_ids) > BATCH_MAX:
        raise Full(f"{len(product_ids)} products are more than {BATCH_MAX} at once")
    for product_id in product_ids:
        check_id("product_id", product_id)


def as_value(product: Product) -> list[Any]:
    """What is stored before the stamps; `from_value` is its inverse."""
    return [
        _FORMAT,
        *product[:4],
        [product.price.currency_code, *divmod(product.price.nanos, NANOS)],
        list(product.categories),
        product.is_featured,
        product.is_removed,
    ]


def from_value(value: Any) -> Product:
    """The product that a stored value begins with. Raises Unreadable."""
    try:
        format, product_id, name, description, picture, price, categories, *rest = value
        is_featured, is_removed = map(bool, rest[:2])
        currency_code, units, nanos = price
        money = Money(str(currency_code), int(units) * NANOS + int(nanos))
        texts = tuple(str(category) for category in categories)
    except (TypeError, ValueError) as error:
        raise Unreadable(f"the table holds what is no product: {error}") from error
    if format != _FORMAT:
        raise Unreadable(f"a product of format {format!r}; this service reads {_FORMAT}")
    said = (str(product_id), str(name), str(description), str(picture))
    return Product(*said, money, texts, is_featured, is_removed)
