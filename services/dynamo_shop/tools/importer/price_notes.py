"""Say when an import changes what a customer pays. See also priced_categories.py."""

from dynamo_protos.shop.catalog_pb2 import StoredProduct
from dynamo_shop.domain.money import from_message
from dynamo_shop.tools.importer.prices import read_prices
from dynamo_shop.tools.importer.updates import Update

FREE_WARNING = "warning: the price is 0, so customers get the product for nothing"


def list_price_notes(stored: StoredProduct, update: Update) -> list[str]:
    """Describe an update of a product that the shop has."""
    old = read_prices(stored)
    price = from_message("price", update.product.price)
    notes = []
    if price.currency_code != old.current.currency_code:
        notes.append(f"the price changes from {old.current.currency_code} to {price.currency_code}")
    elif price != old.current:
        notes.append("the price rises" if price > old.current else "the price falls")
    if update.changes != old.changes:
        notes.append("the scheduled prices change")
    if update.product.weight_grams != stored.product.weight_grams:
        notes.append("the weight changes, which can change the cost of shipping")
    return notes
