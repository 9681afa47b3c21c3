"""Price history, derived from the catalog's change feed and the demand multipliers.

It is informative: prices that last for less than a few seconds may be missing. A product's first
price is not stored here; the catalog supplies it.
"""

from collections.abc import Sequence
from decimal import Decimal

from dynamo_client import Item, Table
from dynamo_protos.shop import catalog_pb2, pricing_pb2
from dynamo_shop.domain.money import as_message, from_message, round_message
from dynamo_shop.services.pricing.demand import Demands, apply_demand
from dynamo_shop.store.batches import require_success
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.concurrency import split_batches

HISTORY = TableSpec("shop_price_history", "lww")
CHANGES_MAX = 100
"""Per product; older changes are dropped."""
BATCH_SIZE = 200
TIMEOUT_MS = 5_000

FEED_LAG_MS = 3_600_000
"""A first price that was recorded later than this was merely written again, as by an import."""

_CURSOR_KEY = "feed cursor"
"""Cannot collide with a product: ids contain no spaces."""


class PriceHistories:
    def __init__(self, table: Table) -> None:
        self._table = table

    async def read(self, product_id: str, timeout_ms: float) -> pricing_pb2.PriceHistory:
        return _decode(await self._table.get(product_id, timeout_ms=timeout_ms))

    async def record(
        self, products: Sequence[catalog_pb2.Product], demands: Demands, now_ms: int
    ) -> None:
        """Append the prices that differ from the last recorded ones. Raises DynamoError."""
        priced = list({each.product_id: each for each in products if not each.removed}.values())
        for batch in split_batches(priced, BATCH_SIZE):
            writes = []
            ids = [product.product_id for product in batch]
            items = await self._table.batch_get(ids, timeout_ms=TIMEOUT_MS)
            for product, item in zip(batch, require_success(items), strict=True):
                old, new = _decode(item).changes, _build_change(product, demands, now_ms)
                if not old or (old[0].list_price, old[0].price) != (new.list_price, new.price):
                    history = pricing_pb2.PriceHistory(changes=[new, *old][:CHANGES_MAX])
                    writes.append((product.product_id, history.SerializeToString(), item.context))
            results = await self._table.batch_put(writes, timeout_ms=TIMEOUT_MS) if writes else []
            require_success(results)

    async def read_cursor(self) -> bytes:
        values = (await self._table.get(_CURSOR_KEY)).values
        return bytes(values[0]) if values else b""

    async def save_cursor(self, cursor: bytes) -> None:
        await self._table.put(_CURSOR_KEY, cursor)


def add_first_price(history: pricing_pb2.PriceHistory, first: catalog_pb2.ScheduledPrice) -> None:
    """End the history with the price of the product's creation, if it reaches back that far."""
    changes, price = history.changes, first.price
    round_message(price)
    if len(changes) >= CHANGES_MAX:
        return
    if not changes or (changes[-1].list_price, changes[-1].price) != (price, price):
        changes.add(at_ms=first.at_ms, list_price=price, multiplier="1", price=price)
    elif changes[-1].at_ms > first.at_ms + FEED_LAG_MS:
        changes[-1].at_ms = first.at_ms


def _build_change(
    product: catalog_pb2.Product, demands: Demands, now_ms: int
) -> pricing_pb2.PriceChange:
    demand = demands.get(product.product_id)
    list_price = from_message("price", product.price).rounded()
    price = apply_demand(demands, product.product_id, list_price)
    return pricing_pb2.PriceChange(
        at_ms=now_ms,
        list_price=as_message(list_price),
        multiplier=str(demand.multiplier if demand else Decimal(1)),
        price=as_message(price),
    )


def _decode(item: Item) -> pricing_pb2.PriceHistory:
    """Earlier releases recorded prices with all their decimals."""
    history = pricing_pb2.PriceHistory.FromString(item.values[0] if item.values else b"")
    for change in history.changes:
        round_message(change.list_price)
        round_message(change.price)
    return history
