"""Update the index and publish an event when a product becomes in stock, low or sold out.

A timer is set before the write, so a crash delays the event but cannot lose it. Events carry the
stock as it is when they are published, so quick changes may merge. A bulk write stores one item
instead of its timers:

    shop_stock_index   "announced", due time/random  -> product ids
"""

import asyncio
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from dynamo_client import DynamoError, StrongTable
from dynamo_protos.shop import inventory_pb2
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.runtime.events import build_event, publish
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.inventory.logic import Stock
from dynamo_shop.services.inventory.records import stock_from_value
from dynamo_shop.services.inventory.shortages import INDEX, ShortageIndex
from dynamo_shop.store.batches import read_strong_batch
from dynamo_shop.store.timers import TIMERS, DurableTimers
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import split_batches
from dynamo_shop.util.deadline import Deadline

TOPIC = "stock"
PENDING_MAX = 4_096
"""Products awaiting their event; others wait for their timer."""
PUBLISHED_CACHE_SIZE = 8_192
"""Lowering it lets more timers repeat an event."""
RECOVERY_MS = 70_000
"""Longer than any write. Raising it delays events after a crash."""
TIMER_POLL_S, TIMEOUT_MS, PUBLISH_BATCH = 15.0, 5_000, 200
_ANNOUNCED = "announced"


class LevelEvents:
    """The stock table's `LevelObserver`."""

    def __init__(self, host: ServiceHost, stocks: StrongTable) -> None:
        self._host, self._stocks = host, stocks
        self.timers = DurableTimers(host.tables.table(TIMERS.name), "stock-level", host.wall_ms)
        self._pending: dict[str, None] = {}
        self._publishing: list[str] = []
        self._index, self._announced = ShortageIndex(host.tables), host.tables.strong(INDEX.name)
        self._has_pending = asyncio.Event()
        self._published = Cache[str, int](PUBLISHED_CACHE_SIZE, 2 * RECOVERY_MS / 1000)

    async def prepare(self, product_id: str, deadline: Deadline) -> None:
        await self.timers.set(product_id, self._host.wall_ms() + RECOVERY_MS, deadline.left_ms())

    def notify(self, product_id: str) -> None:
        if len(self._pending) < PENDING_MAX:
            self._pending[product_id] = None
            self._has_pending.set()

    def list_pending(self) -> list[str]:
        """Return the products whose change by this process may not be in the index yet."""
        return [*self._pending, *self._publishing]

    @asynccontextmanager
    async def announce(self, product_ids: Sequence[str], deadline: Deadline) -> AsyncIterator[None]:
        """Surround a bulk write that changes the levels of these products."""
        name = f"{self._host.wall_ms() + RECOVERY_MS:015}/{secrets.token_hex(8)}"
        if product_ids:
            left_ms = deadline.left_ms()
            await self._announced.put(_ANNOUNCED, product_ids, sort_key=name, timeout_ms=left_ms)
        yield
        if product_ids:
            with suppress(ShopError, DynamoError):  # `recover_announced` retries
                await self._publish(product_ids, Deadline(deadline.left_ms() / 2))
                await self._announced.delete(
                    _ANNOUNCED, sort_key=name, timeout_ms=deadline.left_ms()
                )

    async def recover_announced(self) -> None:
        """Publish for the bulk writes that were interrupted. Raises ShopError or DynamoError."""
        stop = f"{self._host.wall_ms() + 1:015}"
        async for entry in self._announced.query(_ANNOUNCED, stop=stop, timeout_ms=TIMEOUT_MS):
            await self._publish(entry.value, Deadline(TIMEOUT_MS))
            await self._announced.delete(_ANNOUNCED, sort_key=entry.sort_key, timeout_ms=TIMEOUT_MS)

    async def run(self) -> None:
        """Publish until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.timers.watch(self.on_timer, TIMER_POLL_S))
            tasks.create_task(self._watch_announced())
            while await self._has_pending.wait():
                self._has_pending.clear()
                self._publishing, self._pending = list(self._pending), {}
                for product_ids in split_batches(self._publishing, PUBLISH_BATCH):
                    with suppress(ShopError, DynamoError):  # the timers retry
                        await self._publish(product_ids, Deadline(TIMEOUT_MS))
                self._publishing = []

    async def on_timer(self, product_id: str, since_ms: int) -> None:
        await self._publish([product_id], Deadline(TIMEOUT_MS))

    async def _watch_announced(self) -> None:
        while True:
            await asyncio.sleep(RECOVERY_MS / 1000)
            with suppress(ShopError, DynamoError):
                await self.recover_announced()

    async def _publish(self, product_ids: Sequence[str], deadline: Deadline) -> None:
        items, events = await read_strong_batch(self._stocks, product_ids, deadline), {}
        for id, item in items.items():
            if item.found and self._published.peek(id) != item.version:
                stock = stock_from_value(item.value)
                payload = inventory_pb2.StockEvent(
                    stock=render_stock(id, stock, self._host.wall_ms()), version=item.version
                )
                kind, event_id = f"stock.{stock.level.value}", f"{id}/{item.version}"
                events[id] = build_event(kind, key=id, payload=payload, event_id=event_id)
        await self._index.update(list(events), deadline, is_changed=True)
        await publish(self._host.peers, TOPIC, list(events.values()), deadline.left_ms())
        for id in events:
            self._published.put(id, items[id].version)


def render_stock(
    product_id: str, stock: Stock, now_ms: int, channel: str = ""
) -> inventory_pb2.Stock:
    return inventory_pb2.Stock(
        product_id=product_id,
        on_hand=stock.on_hand,
        held=stock.held(now_ms),
        available=stock.available(channel, now_ms),
        warehouses=stock.warehouses,
        unallocated=stock.unallocated,
        quotas=stock.quotas,
        sold=stock.shipped,
        reorder_point=stock.reorder_point,
        level=inventory_pb2.StockLevel.Value(f"STOCK_LEVEL_{stock.level.name}"),
    )
