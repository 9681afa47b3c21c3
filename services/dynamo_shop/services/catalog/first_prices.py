"""The price with which a product was created, which begins its price history.

    shop_price_schedule   product id, "first"  -> time of creation, currency and amount

It is written only when the price is replaced, so a new product costs no write for its history.
"""

from collections.abc import Iterable
from typing import Any

from dynamo_client import Table, Write
from dynamo_shop.domain.money import Money
from dynamo_shop.services.catalog.logic import BASE_FIELDS
from dynamo_shop.services.catalog.merging import FIELDS, StampedProduct
from dynamo_shop.store.batches import write_batch
from dynamo_shop.util.deadline import Deadline

_SORT_KEY, _PRICE = "first", FIELDS.index("price")


def has_first_price(value: Any) -> bool:
    """Return whether a stored product's price is as old as its id, without decoding it."""
    try:
        return bool(value[1 + BASE_FIELDS][_PRICE] == value[1 + BASE_FIELDS][0])
    except TypeError, LookupError:
        return False


async def save_first_prices(
    table: Table, edits: Iterable[tuple[StampedProduct, StampedProduct]], deadline: Deadline
) -> None:
    """Keep the first prices that these edits replace. Raises DynamoError."""
    writes = []
    for (product, stamps), after in edits:
        if product.name and 0 < stamps[0] == stamps[_PRICE] != after.stamps[_PRICE]:
            value = [stamps[0], product.price.currency_code, str(product.price.amount)]
            writes.append(Write(product.product_id, value, None, _SORT_KEY))
    await write_batch(table, writes, deadline)


async def read_first_price(
    table: Table, stored: StampedProduct, deadline: Deadline
) -> tuple[int, Money] | None:
    """Return the time in Unix ms and the price, if they are known. Raises DynamoError."""
    product, stamps = stored
    if not product.name:
        return None
    if 0 < stamps[0] == stamps[_PRICE]:
        return stamps[0], product.price
    item = await table.get(product.product_id, sort_key=_SORT_KEY, timeout_ms=deadline.left_ms())
    return next(((at_ms, Money.of(code, amount)) for at_ms, code, amount in item.values), None)
