"""The read models of the ranking: counts and stock from events, history from the user's orders.

    shop_search_signal   product id, "sales"  -> [event offset, decayed orders, time]
                         product id, "views"  -> [event offset, decayed views, time]
                         product id, "stock"  -> [stock version, is sold out]
                         WEIGHTS_KEY          -> learned weight by factor

One process at a time consumes the events into the table; every process mirrors it in memory. The
first element of a product's value only grows, which makes a repeated event harmless.
"""

import asyncio
import heapq
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from dynamo_client import Entry
from dynamo_protos.shop import (
    clickstream_pb2,
    events_pb2,
    inventory_pb2,
    order_pb2,
    order_pb2_grpc,
    search_pb2,
)
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.domain.orders import is_cancelled
from dynamo_shop.domain.settings import LEARNED_RANKING, Feature
from dynamo_shop.runtime.clients.consent import has_opted_out
from dynamo_shop.runtime.events import ORDERS, VIEWS, consume_batches, read_order_change
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.search.queries import IndexReader
from dynamo_shop.services.search.ranking import WEIGHTS, Factors, History, RecentCount, Signals
from dynamo_shop.services.search.schema import derive_keys, hash_key
from dynamo_shop.store.batches import ItemBatch
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.deadline import Deadline

SIGNALS = TableSpec("shop_search_signal", "lww")
WEIGHTS_KEY = "ranking weights"
"""Cannot collide with a product: ids contain no spaces."""

HISTORY_WAIT_S = 0.05
"""Raising it delays searches while the order service is slow; lowering it degrades more of them."""
HISTORY_ORDERS, HISTORY_PRODUCTS = 20, 100
HISTORIES_MAX, HISTORY_TTL_S = 1_000, 30.0
BEST_SELLERS, SELLERS_MAX = 200, 10_000
"""The products that sales can lift into the first window: in a ranking by score, and by sales."""
SALES_PACE_S = 5.0
"""Raising it merges more orders into one write, and delays their effect on the ranking."""
TIMEOUT_MS = 5_000


class _Update(NamedTuple):
    product_id: str
    position: int
    apply: Callable[[list[Any]], list[Any]]
    """Maps the stored value after its position (empty if there is none) to the new one."""


class SoldOutKeys:
    """The products that are sold out, and those for which that changed since the index asked."""

    def __init__(self) -> None:
        self.keys: set[int] = set()
        self._changed: set[int] | None = None
        """None until the existing signals are loaded."""
        self._has_changes = asyncio.Event()

    def put(self, key: int, is_sold_out: bool) -> None:
        if is_sold_out != (key in self.keys):
            self.keys ^= {key}
            if self._changed is not None:
                self._changed.add(key)
                self._has_changes.set()

    def finish_loading(self) -> None:
        self._changed = self._changed or set()
        self._has_changes.set()

    async def wait_for_changes(self) -> None:
        await self._has_changes.wait()

    def take_changes(self) -> set[int]:
        changed, self._changed = self._changed or set(), set()
        self._has_changes.clear()
        return changed


class SignalStore:
    def __init__(self, host: ServiceHost) -> None:
        self._host, self._table = host, host.tables.table(SIGNALS.name)
        self._orders = host.peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self._histories = Cache[str, History](HISTORIES_MAX, HISTORY_TTL_S)
        self._sales: dict[int, RecentCount] = {}
        self._views: dict[int, RecentCount] = {}
        self._learned_weights = WEIGHTS
        self._best_sellers: list[int] | None = None
        self.sold_out = SoldOutKeys()

    def list_best_sellers(self, sort: search_pb2.SearchSort.ValueType) -> list[int]:
        if self._best_sellers is None:
            now_ms, sales = self._host.wall_ms(), self._sales
            self._best_sellers = heapq.nlargest(
                SELLERS_MAX, sales, key=lambda key: sales[key].count_at(now_ms)
            )
        is_by_sales = sort == search_pb2.SEARCH_SORT_BEST_SELLING
        return self._best_sellers[: SELLERS_MAX if is_by_sales else BEST_SELLERS]

    async def collect(self, user_id: str, reader: IndexReader) -> Signals | None:
        """Return the signals for one search, or None if the user's history is late."""
        history = History()
        if user_id and self._host.flags.is_enabled(Feature.PERSONALIZATION):
            load = asyncio.ensure_future(self._find_history(user_id, reader))
            await asyncio.wait([load], timeout=HISTORY_WAIT_S)  # a late load still fills the cache
            if not load.done() or (loaded := load.result()) is None:
                return None
            history = loaded
        weights = self._learned_weights if self._host.flags.get(LEARNED_RANKING) else WEIGHTS
        now_ms = self._host.wall_ms()
        return Signals(self._sales, self._views, self.sold_out.keys, history, now_ms, weights)

    async def mirror_table(self) -> None:
        """A scan reads the existing items at a fifth of the stream's cost."""
        changes = self._table.watch()
        await changes.begin()
        async for entry in self._table.scan(timeout_ms=TIMEOUT_MS):
            self._mirror(entry)
        self.sold_out.finish_loading()
        async for change in changes:
            self._mirror(change)

    def _mirror(self, entry: Entry) -> None:
        key = hash_key(entry.key.decode())
        match entry.sort_key, entry.values:
            case b"sales", [[_, orders, at_ms]]:
                self._sales[key], self._best_sellers = RecentCount(orders, at_ms), None
            case b"views", [[_, views, at_ms]]:
                self._views[key] = RecentCount(views, at_ms)
            case b"stock", values:
                self.sold_out.put(key, any(is_sold_out for _, is_sold_out in values))
            case b"", [dict(learned)] if entry.key == WEIGHTS_KEY.encode():
                self._learned_weights = Factors(
                    *map(learned.get, Factors._fields, WEIGHTS, strict=False)
                )

    async def consume_orders(self) -> None:
        kinds = ("order.confirmed", "order.cancelled")
        await consume_batches(
            self._host, ORDERS, "search", self.record_sales, kinds=kinds, pace_s=SALES_PACE_S
        )

    async def consume_stock(self) -> None:
        kinds = ("stock.in_stock", "stock.low", "stock.sold_out")
        await consume_batches(self._host, "stock", "search", self.record_stock, kinds=kinds)

    async def consume_views(self, get_reader: Callable[[], IndexReader]) -> None:
        await consume_batches(
            self._host, VIEWS, "search", lambda events: self.record_views(events, get_reader())
        )

    async def record_sales(self, events: Sequence[events_pb2.Event]) -> None:
        updates = []
        for event in events:
            order = read_order_change(event).order
            add = _add(-1.0 if event.kind == "order.cancelled" else 1.0, order.placed_ms)
            updates += [_Update(line.product_id, event.offset, add) for line in order.lines]
        await self._write("sales", updates)

    async def record_stock(self, events: Sequence[events_pb2.Event]) -> None:
        await self._write("stock", [_read_stock_event(event) for event in events])

    async def record_views(self, events: Sequence[events_pb2.Event], reader: IndexReader) -> None:
        """Skip unknown products, because visitors can report views of any id."""
        updates = []
        for event in events:
            views = clickstream_pb2.ViewCounts.FromString(event.payload).views
            for id in await asyncio.to_thread(reader.select_indexed, views):
                updates.append(_Update(id, event.offset, _add(views[id], event.at_ms)))
        await self._write("views", updates)

    async def _write(self, kind: str, updates: Sequence[_Update]) -> None:
        batch = ItemBatch(self._table, kind)
        values = await batch.read(list({each.product_id: None for each in updates}))
        for id, position, apply in updates:
            stored_position, *stored = values.get(id, [-1])
            if position > stored_position:
                values[id] = [position, *apply(stored)]
        await batch.write(values)

    async def _find_history(self, user_id: str, reader: IndexReader) -> History | None:
        try:
            return await self._histories.get(user_id, lambda: self._load_history(user_id, reader))
        except ShopError:
            return None

    async def _load_history(self, user_id: str, reader: IndexReader) -> History:
        peers = self._host.peers
        if peers.missing("order", "user"):  # without the user service, consent is unknown
            return History()
        if await has_opted_out(peers, user_id, Deadline(TIMEOUT_MS)):
            return History()
        request = order_pb2.ListOrdersRequest(user_id=user_id, limit=HISTORY_ORDERS)
        orders = (await call_peer(self._orders.ListOrders, request, TIMEOUT_MS)).orders
        kept = [order for order in orders if not is_cancelled(order)]
        ids = list(dict.fromkeys(line.product_id for order in kept for line in order.lines))
        products = (reader.find_product(hash_key(id)) for id in ids[:HISTORY_PRODUCTS])
        keys = [derive_keys(product)[1:] for product in products if product]
        return History(*(set(column) - {0} for column in zip(*keys, strict=True)))


def _add(amount: float, at_ms: int) -> Callable[[list[Any]], list[Any]]:
    return lambda stored: list(RecentCount(*stored).add(RecentCount(amount, at_ms)))


def _read_stock_event(event: events_pb2.Event) -> _Update:
    version = inventory_pb2.StockEvent.FromString(event.payload).version
    return _Update(event.key, version, lambda _: [event.kind == "stock.sold_out"])
