"""Product validation and encoding. merging.py resolves siblings."""

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from dynamo_client import MSGPACK
from dynamo_shop.domain.errors import (
    InvalidArgument,
    LimitExceeded,
    MalformedRecord,
    UnsupportedFormat,
)
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import NANOS, Money
from dynamo_shop.domain.products.categories import CATEGORIES_MAX, count_categories
from dynamo_shop.domain.products.listings import check_market

PRODUCT_BYTES_MAX = 64 * 1024
"""Encoded size without timestamps. BATCH_MAX products must fit gRPC clients' 4 MiB limit."""
BATCH_MAX = 50
"""Products per batch read; each is one read in the store."""

ATTRIBUTES_MAX = 32
WEIGHT_GRAMS_MAX = 10**9
MEDIA_ROLES = ("image", "video", "spin")
BASE_FIELDS = 8
"""The fields that every release stores. The others are the details, which follow the timestamps so
that releases without them can read the product."""

NO_PRICE = Money("", 0)

_FORMAT = 1
_REGULAR_PRICE = ("ZZ", "regular price")
"""The market and name of the listing that stores the regular price. No country has that code, and
0.2.0 cannot merge a product with another field (design/shop.md#scheduled-and-regular-prices)."""


class Listing(NamedTuple):
    """Overrides for one market. Empty texts and a price without a currency override nothing."""

    market: str
    name: str
    description: str
    price: Money
    is_unavailable: bool


class MediaReference(NamedTuple):
    media_id: str
    role: str
    alt_text: str


class Product(NamedTuple):
    product_id: str
    name: str
    description: str
    picture: str
    price: Money
    categories: tuple[str, ...]
    is_featured: bool = False
    is_removed: bool = False
    brand: str = ""
    attributes: tuple[tuple[str, str], ...] = ()
    """Sorted by name."""
    weight_grams: int = 0
    group_id: str = ""
    listings: tuple[Listing, ...] = ()
    media: tuple[MediaReference, ...] = ()
    regular_price: Money = NO_PRICE
    """Always written together with `price`."""

    @property
    def is_on_sale(self) -> bool:
        return bool(self.name) and not self.is_removed


_CHANGEABLE = {
    name.removeprefix("is_"): name for name in Product._fields[1:-1] if name != "is_removed"
}
"""Maps API field names to attributes, except the id, the removal flag and the regular price."""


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
    regular = product.regular_price
    if regular != NO_PRICE and regular.currency_code != product.price.currency_code:
        message = f"product.regular_price must be in {product.price.currency_code}, as the price is"
        raise InvalidArgument("product.regular_price", message)
    if regular.nanos < 0:
        raise InvalidArgument("product.regular_price", "a price must not be negative")
    categories = count_categories(product.categories)
    if categories > CATEGORIES_MAX:
        raise LimitExceeded(f"{categories} categories exceed the limit of {CATEGORIES_MAX}")
    _check_details(product)
    size = len(MSGPACK.encode(as_value(product) + details_as_value(product)))
    if size > PRODUCT_BYTES_MAX:
        raise LimitExceeded(f"the product has {size:,} bytes; use at most {PRODUCT_BYTES_MAX:,}")


def _check_details(product: Product) -> None:
    if len(product.attributes) > ATTRIBUTES_MAX:
        raise LimitExceeded(
            f"{len(product.attributes)} attributes exceed the limit of {ATTRIBUTES_MAX}"
        )
    if not all(name for name, _ in product.attributes):
        raise InvalidArgument("product.attributes", "an attribute's name must not be empty")
    if not 0 <= product.weight_grams <= WEIGHT_GRAMS_MAX:
        message = f"weight_grams {product.weight_grams} is not within 0 to {WEIGHT_GRAMS_MAX:,}"
        raise InvalidArgument("product.weight_grams", message)
    if product.group_id:
        check_id("product.group_id", product.group_id)
    for listing in product.listings:
        check_market("product.listings.market", listing.market)
        if listing.price.nanos < 0:
            raise InvalidArgument("product.listings.price", "a price must not be negative")
    if len({listing.market for listing in product.listings}) < len(product.listings):
        raise InvalidArgument("product.listings", "a market is listed twice; remove one listing")
    for media_id, role, _ in product.media:
        if not re.fullmatch("[0-9a-f]{64}", media_id):
            message = f"invalid media_id {media_id[:64]!r}; get one by uploading the file"
            raise InvalidArgument("product.media.media_id", message)
        if role not in MEDIA_ROLES:
            message = f"unknown role {role[:20]!r}; choose from {', '.join(MEDIA_ROLES)}"
            raise InvalidArgument("product.media.role", message)


def check_batch(product_ids: Sequence[str], limit: int = BATCH_MAX) -> None:
    if not product_ids:
        raise InvalidArgument("product_ids", "product_ids is empty; give at least one")
    if len(product_ids) > limit:
        raise LimitExceeded(
            f"{len(product_ids)} products exceed the limit of {limit}; split the batch"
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


def details_as_value(product: Product) -> list[Any]:
    """Encode the details; nothing if all have their defaults."""
    listings = list(product.listings)
    if product.regular_price != NO_PRICE:
        listings.append(Listing(*_REGULAR_PRICE, "", product.regular_price, False))
    if not listings and not any(product[BASE_FIELDS:-1]):
        return []
    return [
        product.brand,
        [list(pair) for pair in product.attributes],
        product.weight_grams,
        product.group_id,
        [
            [*each[:3], each.price.currency_code, *divmod(each.price.nanos, NANOS), each[4]]
            for each in listings
        ],
        [list(each) for each in product.media],
    ]


def _details_from_value(value: Any) -> tuple[Any, ...]:
    if not value:
        return ()
    brand, attributes, weight_grams, group_id, rows, media = value
    listings = [
        Listing(market, name, description, Money(code, units * NANOS + nanos), is_unavailable)
        for market, name, description, code, units, nanos, is_unavailable in rows
    ]
    return (
        str(brand),
        tuple((str(name), str(text)) for name, text in attributes),
        int(weight_grams),
        str(group_id),
        tuple(each for each in listings if each[:2] != _REGULAR_PRICE),
        tuple(MediaReference(*map(str, each)) for each in media),
        next((each.price for each in listings if each[:2] == _REGULAR_PRICE), NO_PRICE),
    )


def is_stored_on_sale(value: Any) -> bool:
    """Like `from_value(value).is_on_sale`, without decoding or checking the other fields."""
    match value:
        case [format, _, name, _, _, _, _, _, False, *_]:
            return bool(format == _FORMAT and name)
    return False


def from_value(value: Any) -> Product:
    """Decode a stored product, ignoring its timestamps."""
    try:
        format, product_id, name, description, picture, price, categories, *rest = value
        is_featured, is_removed = map(bool, rest[:2])
        details = _details_from_value(rest[3] if len(rest) > 3 else ())
        currency_code, units, nanos = price
        money = Money(str(currency_code), int(units) * NANOS + int(nanos))
        texts = tuple(str(category) for category in categories)
    except (TypeError, ValueError) as error:
        raise MalformedRecord("product", error) from error
    if format != _FORMAT:
        raise UnsupportedFormat("product", format)
    fields = (str(product_id), str(name), str(description), str(picture))
    return Product(*fields, money, texts, is_featured, is_removed, *details)
