"""Product validation and encoding. merging.py resolves siblings."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from dynamo_client import MSGPACK
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded, UnreadableValue
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import NANOS, Money

PRODUCT_BYTES_MAX = 64 * 1024
"""Encoded size without timestamps. BATCH_MAX products must fit gRPC clients' 4 MiB limit."""
CATEGORIES_MAX = 32
BATCH_MAX = 50
"""Products per batch read; each is one read in the store."""

_FORMAT = 1


class Product(NamedTuple):
    product_id: str
    name: str
    description: str
    picture: str
    price: Money
    categories: tuple[str, ...]
    is_featured: bool = False
    is_removed: bool = False


_CHANGEABLE = {name.removeprefix("is_"): name for name in Product._fields[1:-1]}
"""Maps API field names to attributes, except the id and the removal flag."""


def parse_field_mask(names: Sequence[str]) -> list[str]:
    """Translate a request's field mask to attribute names. Raises InvalidArgument."""
    if not set(names) <= _CHANGEABLE.keys():
        raise InvalidArgument(
            "only", f"the fields that can be changed are {', '.join(_CHANGEABLE)}"
        )
    return [_CHANGEABLE[name] for name in names]


def check_product(product: Product) -> None:
    check_id("product.product_id", product.product_id)
    if not product.name:
        raise InvalidArgument("product.name", "product.name must not be empty")
    if product.price.nanos < 0:
        raise InvalidArgument("product.price", "product.price must not be negative")
    if len(product.categories) > CATEGORIES_MAX:
        raise LimitExceeded(
            f"{len(product.categories)} categories exceed the limit of {CATEGORIES_MAX}"
        )
    size = len(MSGPACK.encode(as_value(product)))
    if size > PRODUCT_BYTES_MAX:
        raise LimitExceeded(f"the product has {size:,} bytes; use at most {PRODUCT_BYTES_MAX:,}")


def check_batch(product_ids: Sequence[str]) -> None:
    if not product_ids:
        raise InvalidArgument("product_ids", "product_ids is empty; give at least one")
    if len(product_ids) > BATCH_MAX:
        raise LimitExceeded(
            f"{len(product_ids)} products exceed the limit of {BATCH_MAX}; split the batch"
        )
    for product_id in product_ids:
        check_id("product_id", product_id)


def as_value(product: Product) -> list[Any]:
    """Encode the stored fields that precede the timestamps."""
    return [
        _FORMAT,
        *product[:4],
        [product.price.currency_code, *divmod(product.price.nanos, NANOS)],
        list(product.categories),
        product.is_featured,
        product.is_removed,
    ]


def from_value(value: Any) -> Product:
    """Decode a stored product, ignoring its timestamps."""
    try:
        format, product_id, name, description, picture, price, categories, *rest = value
        is_featured, is_removed = map(bool, rest[:2])
        currency_code, units, nanos = price
        money = Money(str(currency_code), int(units) * NANOS + int(nanos))
        texts = tuple(str(category) for category in categories)
    except (TypeError, ValueError) as error:
        raise UnreadableValue(
            f"cannot decode the stored product: {error}; check what else writes to its table"
        ) from error
    if format != _FORMAT:
        raise UnreadableValue(f"unsupported product format {format!r}; upgrade the shop")
    fields = (str(product_id), str(name), str(description), str(picture))
    return Product(*fields, money, texts, is_featured, is_removed)
