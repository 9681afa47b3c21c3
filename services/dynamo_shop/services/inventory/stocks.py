"""The stock table, with a cache that saves the read before a compare-and-set.

A cached version may only decide what to write: the write validates it, and a conflict returns the
current value. Refusing a hold or skipping a write requires a fresh read.

A process has one write per product in flight and batches the changes that arrive meanwhile, so its
own purchases never conflict (design/shop.md#stock).

See design/shop.md#stock.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from dynamo_client import Conflict, StrongItem, StrongTable
from dynamo_shop.domain.errors import Busy, ShopError, UnreadableValue
from dynamo_shop.services.inventory.logic import Hold, OutOfStock, Stock
from dynamo_shop.services.inventory.records import stock_as_value, stock_from_value
from dynamo_shop.store.batches import drop_errors, read_each_strong, read_strong_batch
from dynamo_shop.store.coalescer import ChangeBatcher
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

CACHE_ENTRIES_MAX = 16_384
"""Cached products, about 1 KB each. Lowering it adds reads before holds."""
STOCK_CONCURRENCY = 64
"""Concurrent requests per call. Raising it speeds up large purchases at the expense of others."""


class VersionedStock(NamedTuple):
    """A possibly stale stock record and its version."""

    stock: Stock
    version: int
    lineage: object
    """Shared by consecutive versions between which only this process wrote."""


@dataclass(eq=False)
class ReserveAttempt:
    """A Reserve call in progress."""

    reservation_id: str
    is_over: bool = False
    """Whether this process has begun to remove the reservation's holds."""


class LevelObserver(Protocol):
    """Is told about writes that create a product's record or change its level."""

    async def prepare(self, product_id: str, deadline: Deadline) -> None:
        """Called before the write, which is abandoned if this fails."""

    def notify(self, product_id: str) -> None:
        """Called after a successful write."""


class _Stale(ShopError):
    """The cached record cannot decide this change."""


class StockTable:
    """Every method may raise UnreadableValue, Indeterminate or DynamoError."""

    def __init__(self, table: StrongTable, observer: LevelObserver | None = None) -> None:
        self._table, self._observer = table, observer
        self._cache: OrderedDict[str, VersionedStock] = OrderedDict()
        self._attempts: dict[str, list[ReserveAttempt]] = {}
        self._writes = ChangeBatcher[VersionedStock](
            self, lambda values: values[0], lambda seen: seen.stock
        )

    @contextmanager
    def attempt(self, reservation_id: str) -> Iterator[ReserveAttempt]:
        """Register a Reserve call, before it looks at its reservation."""
        attempt, attempts = (
            ReserveAttempt(reservation_id),
            self._attempts.setdefault(reservation_id, []),
        )
        attempts.append(attempt)
        try:
            yield attempt
        finally:
            attempts.remove(attempt)
            if not attempts:
                del self._attempts[reservation_id]

    async def read(self, product_id: str, deadline: Deadline) -> VersionedStock:
        """Read the current record and cache it."""
        before = self._cache.get(product_id)
        item = await self._table.get(product_id, timeout_ms=deadline.left_ms())
        return self._cache_item(product_id, item, before)

    async def read_all(self, ids: Sequence[str], deadline: Deadline) -> dict[str, VersionedStock]:
        """Like `read` for each product, in one request."""
        before = {id: self._cache.get(id) for id in ids}
        items = await read_strong_batch(self._table, list(before), deadline)
        return {id: self._cache_item(id, item, before[id]) for id, item in items.items()}

    async def read_readable(self, ids: Sequence[str], deadline: Deadline) -> dict[str, Stock]:
        """Like `read_all`, but leave out each product whose record is unavailable or malformed."""
        before = {id: self._cache.get(id) for id in ids}
        items = drop_errors(await read_each_strong(self._table, list(before), deadline))
        stocks = {}
        for id, item in items.items():
            with suppress(UnreadableValue):
                stocks[id] = self._cache_item(id, item, before[id]).stock
        return stocks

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

    async def prepare(self, product_ids: Sequence[str], id: str, deadline: Deadline) -> None:
        """Fill the cache for a reservation's holds, and announce their writes."""
        for product_id in product_ids:
            await self._table.prepare(product_id)
        await self.read_cached(product_ids, id, deadline)

    async def add_hold(
        self,
        product_id: str,
        seen: VersionedStock,
        attempt: ReserveAttempt,
        hold: Hold,
        deadline: Deadline,
    ) -> bool:
        """Add a hold unless another process has written since `seen`, the reservation has ended or
        the units seem to be gone. Return whether it was added."""

        def add(current: VersionedStock) -> VersionedStock:
            if current.lineage is seen.lineage and not attempt.is_over:
                with suppress(OutOfStock, Busy):
                    stock = current.stock.with_hold(attempt.reservation_id, hold)
                    return current._replace(stock=stock)
            raise _Stale

        if product_id not in self._cache:
            self._cache_record(product_id, seen, None)
        try:
            await self._writes.apply_change(product_id, add, deadline.left_ms())
        except _Stale:
            return False
        return True

    async def change(
        self, product_id: str, change: Callable[[Stock], Stock], deadline: Deadline
    ) -> Stock:
        """Apply an idempotent `change` to the current record, propagating its errors."""
        await self.read(product_id, deadline)
        return await self._apply(product_id, change, deadline)

    async def free(self, product_id: str, id: str, is_sold: bool, deadline: Deadline) -> Stock:
        """Remove the hold of a finished reservation and return the stock."""
        for attempt in self._attempts.get(id, ()):
            attempt.is_over = True
        seen = self._cache.get(product_id)
        if seen is None or id not in seen.stock.holds:
            seen = await self.read(product_id, deadline)
        if id not in seen.stock.holds:
            return seen.stock
        return await self._apply(
            product_id, lambda stock: stock.without_hold(id, is_sold), deadline
        )

    async def update(self, key: Any, fn: Callable[[list[Any]], Any], *, timeout_ms: float) -> None:
        """Write one of the coalescer's batches by compare-and-set, starting from the cache."""
        deadline = Deadline(timeout_ms)
        seen = self._cache.get(key) or await self.read(key, deadline)
        while True:
            stock = fn([seen])
            is_new_level = not seen.version or stock.level is not seen.stock.level
            observer = self._observer if is_new_level else None
            if observer:
                await observer.prepare(key, deadline)
            value, left_ms = stock_as_value(stock), deadline.left_ms()
            try:
                version = await self._table.put(
                    key, value, if_version=seen.version, timeout_ms=left_ms
                )
            except Conflict as conflict:
                seen = self._cache_item(key, conflict.item, seen)
                continue
            self._cache_record(key, VersionedStock(stock, version, seen.lineage), seen)
            if observer:
                observer.notify(key)
            return

    async def _apply(
        self, product_id: str, change: Callable[[Stock], Stock], deadline: Deadline
    ) -> Stock:
        changed = await self._writes.apply_change(
            product_id, lambda seen: seen._replace(stock=change(seen.stock)), deadline.left_ms()
        )
        return changed.stock

    def _cache_item(
        self, product_id: str, item: StrongItem, before: VersionedStock | None
    ) -> VersionedStock:
        seen = self._cache.get(product_id)
        if seen is None or seen.version != item.version:
            seen = VersionedStock(stock_from_value(item.get()), item.version, object())
        return self._cache_record(product_id, seen, before)

    def _cache_record(
        self, product_id: str, seen: VersionedStock, before: VersionedStock | None
    ) -> VersionedStock:
        """Cache the result of a request unless a later one has replaced the entry `before`."""
        cached = self._cache.pop(product_id, seen)
        if cached is not before and cached.version > seen.version:
            seen = cached
        self._cache[product_id] = seen
        if len(self._cache) > CACHE_ENTRIES_MAX:
            self._cache.popitem(last=False)
        return seen
