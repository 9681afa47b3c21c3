"""Per-market listings, which the catalog and search both apply."""

import re

from dynamo_protos.shop import catalog_pb2, common_pb2
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.money import is_rounded, round_message

NOT_FOR_SALE = "not for sale"
"""The category of imported fees and adjustments, which are never searchable or recommended."""


def check_market(field: str, market: str) -> None:
    if not re.fullmatch("[A-Z]{2}", market):
        message = f"invalid market {market[:20]!r}; use an ISO 3166 country code such as DE"
        raise InvalidArgument(field, message)


def parse_market(market: str) -> str:
    """Return a request's optional market in capitals. Raises InvalidArgument."""
    if market:
        check_market("market", market.upper())
    return market.upper()


def apply_listing(product: catalog_pb2.Product, market: str) -> catalog_pb2.Product:
    """Return the product as it is sold in a market, without modifying the argument.

    Its prices are rounded as they are charged. The stored ones may have more decimals.
    """
    listing = next((each for each in product.listings if each.market == market), None)
    if listing is None and all(map(is_rounded, _list_prices(product))):
        return product
    listed = catalog_pb2.Product()
    listed.CopyFrom(product)
    if listing is not None:
        listed.name = listing.name or product.name
        listed.description = listing.description or product.description
        listed.removed = product.removed or listing.unavailable
        if listing.HasField("price"):
            listed.price.CopyFrom(listing.price)
            listed.ClearField("regular_price")
    for price in _list_prices(listed):
        round_message(price)
    return listed


def _list_prices(product: catalog_pb2.Product) -> list[common_pb2.Money]:
    return [product.price, product.regular_price, *(each.price for each in product.listings)]
