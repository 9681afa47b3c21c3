"""Set the stock of many products at once, for imports.

A product's first record needs neither a timer nor an event: it is indexed before it is written, and
consumers take a product without events to be available.
"""

from collections import Counter
from collections.abc import Mapping
from functools import partial

from dynamo_client import Conflict, DynamoError
from dynamo_shop.domain.errors import FailedPrecondition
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


class StockCounts:
    def __init__(self, host: ServiceHost, reservations: Reservations, levels: LevelEvents) -> None:
        self._table, self._index = host.tables.strong(STOCKS.name), ShortageIndex(host.tables)
        self._reservations, self._levels, self._wall_ms = reservations, levels, host.wall_ms

    async def set_all(
        self, units: Mapping[str, int], sold: Mapping[str, int], reset_id: str, deadline: Deadline
    ) -> Counter[str]:
        """Count the products that were `stocked` and `kept`. Raises ShopError or DynamoError.

        Without a `reset_id`, only products that have neither units nor sales are stocked.
        `sold` has the sales at the time of the count; later ones are subtracted from `units`.
        """
        outcomes, now_ms = dict[str, str](), self._wall_ms()

        def apply(id: str, stock: Stock) -> Stock:
            outcomes.pop(id, None)
            unsold = units[id] - max(0, stock.shipped - sold.get(id, stock.shipped))
            if not (difference := max(unsold, stock.held(now_ms)) - stock.on_hand):
                return stock
            if not reset_id and (stock.on_hand or stock.shipped):
                outcomes[id] = "kept"
                return stock
            outcomes[id] = "stocked"
            try:
                return stock.apply_change(difference, reset_id or f"import-{units[id]}", now_ms)
            except FailedPrecondition as error:
                problem = f"cannot set the stock of {id!r} to {units[id]:,}: {error}"
                raise FailedPrecondition(error.reason, problem) from None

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
                recorded = [id for id, item in items.items() if item.found or units[id]]
                await self._index.set_unstocked(dict.fromkeys(recorded, False), deadline)
        return Counter(outcomes.values())
