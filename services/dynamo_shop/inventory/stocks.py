"""The stock table, with a cache that saves the read before a compare-and-set (decision 054).

A cached version may only decide what to write: the write validates it, and a conflict returns the
current value. Refusing a hold or skipping a write requires a fresh read.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import NamedTuple

from dynamo_client import Conflict, StrongItem, StrongTable
from dynamo_shop.inventory.logic import Stock, stock_as_value, stock_from_value
from dynamo_shop.runtime.concurrency import for_each
from dynamo_shop.runtime.deadline import Deadline

CACHE_ENTRIES_MAX = 16_384
"""Cached products, about 1 KB each. Lowering it adds reads before holds."""
STOCK_CONCURRENCY = 64
"""Concurrent requests per call. Raising it speeds up large purchases at the expense of others."""


class VersionedStock(NamedTuple):
    """A possibly stale stock record and its version."""

    stock: Stock
    version: int


class StockTable:
    """Every method may raise UnreadableValue, Indeterminate or DynamoError."""

    def __init__(self, table: StrongTable) -> None:
        self._table = table
        self._cache: OrderedDict[str, VersionedStock] = OrderedDict()

    async def read(self, product_id: str, deadline: Deadline) -> VersionedStock:
        """Read the current record and cache it."""
        return self._cache_item(
            product_id, await self._table.get(product_id, timeout_ms=deadline.left_ms())
        )

    async def read_cached(
        self, product_ids: Sequence[str], reservation_id: str, deadline: Deadline
    ) -> dict[str, VersionedStock]:
        """Return possibly stale records. Any that shows a hold for this reservation is reread: the
        hold may belong to a deleted reservation with the same id."""
        cached = {id: self._cache[id] for id in product_ids if id in self._cache}
        seen = {id: each for id, each in cached.items() if reservation_id not in each.stock.holds}

        async def read(id: str) -> None:
            seen[id] = await self.read(id, deadline)

        await for_each([id for id in product_ids if id not in seen], read, STOCK_CONCURRENCY)
        return seen

    async def replace(
        self, product_id: str, seen: VersionedStock, stock: Stock, deadline: Deadline
    ) -> VersionedStock | None:
        """Compare and set. Return None on success, otherwise the current record."""
        value, left_ms = stock_as_value(stock), deadline.left_ms()
        try:
            version = await self._table.put(
                product_id, value, if_version=seen.version, timeout_ms=left_ms
            )
        except Conflict as conflict:
            return self._cache_item(product_id, conflict.item)
        self._cache_record(product_id, VersionedStock(stock, version))
        return None

    async def change(
        self, product_id: str, change: Callable[[Stock], Stock], deadline: Deadline
    ) -> Stock:
        """Apply `change` to the current record, propagating its errors."""
        item = await self._table.update(
            product_id,
            lambda value: stock_as_value(change(stock_from_value(value))),
            timeout_ms=deadline.left_ms(),
        )
        return self._cache_item(product_id, item).stock

    async def free(self, product_id: str, id: str, is_sold: bool, deadline: Deadline) -> None:
        """Remove the hold of a finished reservation."""
        seen = self._cache.get(product_id)
        if seen is None or id not in seen.stock.holds:
            seen = await self.read(product_id, deadline)
        while seen is not None and id in seen.stock.holds:
            seen = await self.replace(
                product_id, seen, seen.stock.without_hold(id, is_sold), deadline
            )

    def _cache_item(self, product_id: str, item: StrongItem) -> VersionedStock:
        seen = VersionedStock(stock_from_value(item.get()), item.version)
        self._cache_record(product_id, seen)
        return seen

    def _cache_record(self, product_id: str, seen: VersionedStock) -> None:
        cached = self._cache.pop(product_id, seen)
        self._cache[product_id] = cached if cached.version > seen.version else seen
        if len(self._cache) > CACHE_ENTRIES_MAX:
            self._cache.popitem(last=False)
