"""Set the stock of many products at once, for imports.

A product's first record needs neither a timer nor an event: it is indexed before it is written, and
consumers take a product without events to be available. One that enters the catalog without a
record gets an empty one, with an event (indexer.py).
"""

from collections import Counter
from functools import partial

from dynamo_client import Conflict, DynamoError
from dynamo_protos.shop.inventory_pb2 import BatchSetStockRequest, BatchSetStockResponse
from dynamo_shop.domain.errors import FailedPrecondition, LimitExceeded
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.inventory.levels import LevelEvents
from dynamo_shop.services.inventory.logic import Level, Stock
from dynamo_shop.services.inventory.records import stock_as_value, stock_from_value
from dynamo_shop.services.inventory.reservations import STOCKS, Reservations
from dynamo_shop.services.inventory.shortages import ShortageIndex
from dynamo_shop.services.inventory.stocks import STOCK_CONCURRENCY
from dynamo_shop.store.batches import read_strong_batch
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

_SEVERAL_WAREHOUSES = "its units are in several warehouses; adjust the one that has fewer"


class StockCounts:
    def __init__(self, host: ServiceHost, reservations: Reservations, levels: LevelEvents) -> None:
        self._table, self._index = host.tables.strong(STOCKS.name), ShortageIndex(host.tables)
        self._reservations, self._levels, self._wall_ms = reservations, levels, host.wall_ms

    async def set_all(
        self, request: BatchSetStockRequest, deadline: Deadline
    ) -> BatchSetStockResponse:
        """Apply a valid request. Raises ShopError or DynamoError."""
        units, sold, reset_id = dict(request.units), dict(request.sold), request.reset_id
        request_id = reset_id or request.request_id
        outcomes, refused, now_ms = dict[str, str](), dict[str, str](), self._wall_ms()

        def apply(id: str, stock: Stock) -> Stock:
            outcomes.pop(id, None)
            refused.pop(id, None)
            if request_id in stock.changes:
                outcomes[id] = "stocked"
                return stock
            unsold = units[id] - max(0, stock.shipped - sold.get(id, stock.shipped))
            if not (difference := max(unsold, stock.held(now_ms)) - stock.on_hand):
                return stock
            if not reset_id and (stock.on_hand or stock.shipped):
                outcomes[id] = "kept"
                return stock
            change_id = request_id or f"import-{now_ms}-{len(stock.changes)}"
            # A count does not say where the units are, unless they are all in one warehouse.
            shares = dict.fromkeys(stock.warehouses, difference)
            total = stock.on_hand + stock.shipped
            try:
                if request.expected_totals.get(id, total) != total:
                    message = f"it has just changed to {stock.on_hand:,}; check it"
                    raise FailedPrecondition("STOCK_CHANGED", message)
                stock = stock.apply_change(
                    difference, change_id, now_ms, shares if len(shares) == 1 else None
                )
                outcomes[id] = "stocked"
            except (FailedPrecondition, LimitExceeded) as error:
                cause = _SEVERAL_WAREHOUSES if error.reason == "OUT_OF_STOCK" else error
                refused[id] = f"cannot set the stock of {id!r} to {units[id]:,}: {cause}"
                if not request.skip_refused:
                    error.args = (refused[id],)
                    raise
            return stock

        async def retry(id: str) -> None:
            await self._reservations.change_stock(id, partial(apply, id), deadline)

        items = await read_strong_batch(self._table, list(units), deadline)
        writes, first_short, level_changes = [], [], []
        for id, item in items.items():
            before = stock_from_value(item.get())
            if (after := apply(id, before)) is not before:
                writes.append((id, stock_as_value(after), item.version))
                if not item.found and after.level is not Level.IN_STOCK:
                    first_short.append(id)
                elif item.found and after.level is not before.level:
                    level_changes.append(id)
        await self._index.nominate(first_short, deadline)
        async with self._levels.announce(level_changes, deadline):
            left_ms = deadline.left_ms()
            results = await self._table.batch_put(writes, timeout_ms=left_ms) if writes else []
            with after_first_write():
                conflicts = []
                for (id, _, _), result in zip(writes, results, strict=True):
                    if isinstance(result, Conflict):
                        conflicts.append(id)
                    elif isinstance(result, DynamoError):
                        raise result
                await for_each(conflicts, retry, STOCK_CONCURRENCY)
        counts = Counter(outcomes.values())
        return BatchSetStockResponse(
            stocked=counts["stocked"], kept=counts["kept"], refused=refused
        )
