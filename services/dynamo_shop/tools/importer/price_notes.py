"""Say when an import changes what a customer pays. See also priced_categories.py."""

from collections.abc import Iterator
from typing import NamedTuple

from dynamo_protos.shop.catalog_pb2 import Product, StoredProduct
from dynamo_shop.domain.json_messages import format_amount
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.tools.importer.prices import Prices, read_prices, to_datetime
from dynamo_shop.tools.importer.rows import BadRow

FREE_WARNING = "warning: the price is 0, so customers get the product for nothing"
ROUNDING_PERCENT = 1
"""How much rounding to the currency's smallest unit may change a price. Platforms store net prices
with six decimals, so lowering it refuses their cheap products."""


class PriceNote(NamedTuple):
    note: str
    detail: str
    """The SKU and the amounts."""


def check_chargeable(prices: Prices) -> None:
    """Raise BadRow if customers would pay a noticeably different amount, such as 0.00 for 0.004."""
    for price in _list_charged(prices):
        if abs(price.rounded().nanos - price.nanos) * 100 > price.nanos * ROUNDING_PERCENT:
            problem = f"{_format(price)} would be charged as {_format(price.rounded())}"
            raise BadRow("price", f"{problem}; round it, or sell the product in packs")


def list_rounding_notes(sku: str, prices: Prices) -> Iterator[PriceNote]:
    for price in _list_charged(prices):
        if price != price.rounded():
            detail = _compare(sku, _format(price), _format(price.rounded()))
            yield PriceNote("checkout rounds the price", detail)


def list_price_notes(
    sku: str, stored: StoredProduct, product: Product, changes: tuple[tuple[int, Money], ...]
) -> Iterator[PriceNote]:
    """Describe an update of a product that the shop has. `changes` are its new future prices."""
    old = read_prices(stored)
    new = read_prices(StoredProduct(product=product))._replace(changes=changes)
    detail = _compare(sku, _format(old.current), _format(new.current))
    if new.current.currency_code != old.current.currency_code:
        yield PriceNote("the price changes its currency", detail)
    elif new.current != old.current:
        verb = "rises" if new.current > old.current else "falls"
        yield PriceNote(f"the price {verb}", detail)
    if new.changes != old.changes:
        detail = _compare(sku, _format_schedule(old), _format_schedule(new))
        yield PriceNote("the scheduled prices change", detail)
    if product.weight_grams != stored.product.weight_grams:
        detail = _compare(sku, f"{stored.product.weight_grams:,} g", f"{product.weight_grams:,} g")
        yield PriceNote("the weight changes, which can change the cost of shipping", detail)


def describe_sale(sku: str, prices: Prices) -> str:
    sale = prices.find_sale()[0] or prices.current
    return f"{name_amount(sku, sale)} instead of {_format(prices.listed)}"


def name_amount(sku: str, price: Money) -> str:
    return f"{sku[:80]!r} at {_format(price)}"


def _list_charged(prices: Prices) -> list[Money]:
    return [prices.current, *(price for _, price in prices.changes)]


def _compare(sku: str, old: str, new: str) -> str:
    return f"{sku[:80]!r} from {old} to {new}"


def _format(price: Money) -> str:
    return f"{format_amount(as_message(price))} {price.currency_code}"


def _format_schedule(prices: Prices) -> str:
    steps = [f"{_format(price)} at {_format_time(at_ms)}" for at_ms, price in prices.changes]
    return f"({', then '.join(steps)})" if steps else "none"


def _format_time(at_ms: int) -> str:
    return f"{to_datetime(at_ms):%Y-%m-%d %H:%M} UTC"
