"""Book order events in the sellers' journals, with a bulkhead per seller.

A seller whose booking fails or is slow does not fail the event. The order is left to a durable
timer, and for a while so are that seller's further orders, without an attempt.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from weakref import WeakValueDictionary

import structlog

from dynamo_client import DynamoError
from dynamo_protos.shop import events_pb2, order_pb2, order_pb2_grpc
from dynamo_protos.shop.seller_pb2 import SELLER_ENTRY_KIND_SALE, SellerEntry
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.domain.products.offers import seller_of
from dynamo_shop.runtime.events import ORDERS, consume, read_order_change
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.seller.accounts import SellerAccounts
from dynamo_shop.services.seller.bookkeeping import book_order, compute_share, find_sellers
from dynamo_shop.services.seller.journal import LEDGERS, Journal
from dynamo_shop.store.timers import TIMERS, DurableTimers
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

KINDS = (
    "order.paid",
    "order.cancelled",
    "order.returned",
    "order.refunded",
    "order.charged_back",
    "order.dispute_won",
)
TIMEOUT_MS = 3_000
"""For one seller's part of an order. Raising it lets a slow seller delay the others for longer."""
PAUSE_S, PAUSED_SELLERS = 10, 4_096
"""How long, and for how many sellers, a failure suspends attempts."""
TIMER_POLL_S, SELLER_CONCURRENCY = 10.0, 16


class SalesRecorder:
    def __init__(self, host: ServiceHost, accounts: SellerAccounts) -> None:
        self._host, self._accounts = host, accounts
        self._ledgers = host.tables.strong(LEDGERS.name)
        self._orders = host.peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self.timers = DurableTimers(host.tables.table(TIMERS.name), "seller", host.wall_ms)
        self._paused = Cache[str, bool](PAUSED_SELLERS, PAUSE_S)
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def run(self) -> None:
        """Record until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.timers.watch(self.on_timer, TIMER_POLL_S))
            await consume(self._host, ORDERS, "seller", self.on_event, kinds=KINDS)

    async def on_event(self, event: events_pb2.Event) -> None:
        order = read_order_change(event).order
        sellers = find_sellers(order)
        if sellers and not all(each.lines for each in order.returns):  # a large order omits them
            order = await self._get_order(order.order_id)

        async def record(seller_id: str) -> None:
            if not await self._try_record(order, seller_id):
                await self.timers.set(f"{seller_id}/{order.order_id}", self._retry_ms())

        await for_each(sellers, record, SELLER_CONCURRENCY)

    async def on_timer(self, id: str, since_ms: int) -> int | None:
        seller_id, _, order_id = id.partition("/")
        if self._paused.peek(seller_id):
            return self._retry_ms()
        order = await self._get_order(order_id)
        return None if await self._try_record(order, seller_id) else self._retry_ms()

    async def add_lines(
        self, seller_id: str, entries: Iterable[SellerEntry], deadline: Deadline
    ) -> None:
        """Name the goods of each sale. The ledger stays readable while the orders are not."""
        sales = {each.reference: each for each in entries if each.kind == SELLER_ENTRY_KIND_SALE}
        unread, limit = list(sales), Deadline(min(TIMEOUT_MS, deadline.left_ms() / 2))
        with suppress(ShopError):
            while unread:
                request = order_pb2.BatchGetOrdersRequest(order_ids=unread)
                found = await call_peer(self._orders.BatchGetOrders, request, limit.left_ms())
                for order in found.orders:
                    own = (line for line in order.lines if seller_of(line.product_id) == seller_id)
                    sales[order.order_id].lines.extend(own)
                unread = list(found.unread)

    async def _get_order(self, id: str) -> order_pb2.Order:
        request = order_pb2.GetOrderRequest(order_id=id)
        return await call_peer(self._orders.GetOrder, request, TIMEOUT_MS)

    async def _try_record(self, order: order_pb2.Order, seller_id: str) -> bool:
        """Appends to one journal would conflict, so a process makes one at a time."""
        async with self._locks.setdefault(seller_id, asyncio.Lock()):
            if self._paused.peek(seller_id):
                return False
            try:
                async with asyncio.timeout(TIMEOUT_MS / 1000):
                    await self._record(order, seller_id, Deadline(TIMEOUT_MS))
            except (ShopError, DynamoError, TimeoutError) as error:
                self._paused.put(seller_id, True)
                log = structlog.get_logger()
                log.warning("ledger booking postponed", seller=seller_id, why=repr(error))
                return False
            return True

    async def _record(self, order: order_pb2.Order, seller_id: str, deadline: Deadline) -> None:
        share = compute_share(order, seller_id)
        if share is None or (seller := await self._accounts.find(seller_id, deadline)) is None:
            return
        id, rate = order.order_id, seller.commission_bp
        journal = Journal(self._ledgers, seller_id, self._host.wall_ms, deadline)
        await journal.book(id, False, lambda last, _: book_order(id, share, rate, last))

    def _retry_ms(self) -> int:
        return self._host.wall_ms() + PAUSE_S * 1000
