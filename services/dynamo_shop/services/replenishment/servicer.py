"""gRPC handlers for `shop.v1.ReplenishmentService`; see replenishment.proto.

    shop_forecast         product id               -> forecast and stock levels
    shop_purchase_order   "products"; product id   -> latest purchase orders

Invariant: only a product's newest order can be open. An order is created by a compare-and-set from
a version that was read before the stock, so a delivery in between cannot cause a second one. A
timer is set before each change that other services must learn of.
"""

import hashlib
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from dynamo_client import Conflict
from dynamo_protos.shop import (
    inventory_pb2,
    inventory_pb2_grpc,
    replenishment_pb2,
    replenishment_pb2_grpc,
)
from dynamo_protos.shop.events_pb2 import Event
from dynamo_protos.shop.replenishment_pb2 import Forecast, Forecasts, PurchaseOrder, PurchaseOrders
from dynamo_shop.domain.errors import InvalidArgument, NotFound
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.settings import COVER_DAYS, LEAD_DAYS, REPLENISHMENT_MODE
from dynamo_shop.runtime import events
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.clients.references import check_warehouse
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.replenishment import logic
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import TIMERS, DurableTimers, declare_timers
from dynamo_shop.util.concurrency import for_each, run_together
from dynamo_shop.util.deadline import Deadline

FORECASTS = TableSpec("shop_forecast", "lww", {"ttl": f"{logic.DAYS_MAX}d"})
ORDERS = TableSpec("shop_purchase_order", "strong")

HISTORY_MAX, PAGE_MAX = 10, 100
CONCURRENCY = 16
RECOVERY_MS, TIMER_POLL_S = 60_000, 30.0

_KEY = "products"


class ReplenishmentService(replenishment_pb2_grpc.ReplenishmentServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._host = host.calls, host
        self._forecasts = host.tables.table(FORECASTS.name)
        self._orders = host.tables.strong(ORDERS.name)
        self._timers = DurableTimers(host.tables.table(TIMERS.name), "purchasing", host.wall_ms)
        self._inventory = host.peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)

    @write_rpc
    async def PutForecasts(self, request: Forecasts, timeout_ms: float) -> Forecasts:
        logic.check_forecasts(request.forecasts)
        deadline, flags = Deadline(timeout_ms), self._host.flags
        stocks = await self._read_stocks([each.product_id for each in request.forecasts], deadline)
        stocked = [
            logic.set_levels(forecast, flags.get(LEAD_DAYS), flags.get(COVER_DAYS))
            for forecast, stock in zip(request.forecasts, stocks, strict=True)
            if stock.on_hand or stock.sold
        ]

        async def put(forecast: Forecast) -> None:
            id = forecast.product_id
            await self._forecasts.put(id, encode_message(forecast), timeout_ms=deadline.left_ms())
            level = inventory_pb2.SetReorderPointRequest(
                product_id=id, units=forecast.reorder_point
            )
            stock = await call_peer(self._inventory.SetReorderPoint, level, deadline.left_ms())
            if logic.count_units_to_order(forecast, stock.on_hand):
                await self._review(id, deadline)

        with after_first_write():
            await for_each(stocked, put, CONCURRENCY)
        return Forecasts(forecasts=stocked)

    @read_rpc
    async def GetForecast(
        self, request: replenishment_pb2.GetForecastRequest, timeout_ms: float
    ) -> Forecast:
        check_id("product_id", request.product_id)
        if forecast := await self._find_forecast(request.product_id, Deadline(timeout_ms)):
            return forecast
        raise NotFound(f"{request.product_id} has no forecast; run `dynamo-shop forecast`")

    @read_rpc
    async def ListPurchaseOrders(
        self, request: replenishment_pb2.ListPurchaseOrdersRequest, timeout_ms: float
    ) -> replenishment_pb2.ListPurchaseOrdersResponse:
        if request.page_token:
            check_id("page_token", request.page_token)
        entries = self._orders.query(
            _KEY, start=request.page_token, limit=PAGE_MAX + 1, timeout_ms=timeout_ms
        )
        orders = [decode_message(PurchaseOrders, e.value).purchase_orders[0] async for e in entries]
        return replenishment_pb2.ListPurchaseOrdersResponse(
            purchase_orders=orders[:PAGE_MAX],
            next_page_token=orders[-1].product_id if len(orders) > PAGE_MAX else "",
        )

    @write_rpc
    async def AdvancePurchaseOrder(
        self, request: replenishment_pb2.AdvancePurchaseOrderRequest, timeout_ms: float
    ) -> PurchaseOrder:
        id, deadline = request.product_id, Deadline(timeout_ms)
        check_id("product_id", id)
        await check_warehouse(self._host.peers, "warehouse_id", request.warehouse_id, deadline)
        if request.state not in (logic.ORDERED, logic.RECEIVED, logic.CANCELLED):
            raise InvalidArgument("state", "state must be ordered, received or cancelled")
        await self._schedule_recovery(id, deadline)
        advance = partial(logic.advance, request=request)
        order = await self._change(id, request.number, advance, deadline)
        with after_first_write():
            return await self._settle(order, deadline)

    async def work(self) -> None:
        kinds = ("stock.low", "stock.sold_out")
        await run_together(
            events.consume(self._host, "stock", "replenishment", self._on_stock_event, kinds),
            self._timers.watch(self._on_timer, TIMER_POLL_S),
        )

    async def _on_stock_event(self, event: Event) -> None:
        await self._review(event.key, Deadline(events.TIMEOUT_MS))

    async def _on_timer(self, id: str, _: int) -> None:
        deadline = Deadline(events.TIMEOUT_MS)
        item = await self._orders.get(_KEY, sort_key=id, timeout_ms=deadline.left_ms())
        for order in decode_message(PurchaseOrders, item.get()).purchase_orders[:1]:
            await self._settle(order, deadline)

    async def _review(self, id: str, deadline: Deadline) -> None:
        """Create a purchase order if the product is short and has no open one."""
        mode = self._host.flags.get(REPLENISHMENT_MODE)
        if mode == "off" or not (forecast := await self._find_forecast(id, deadline)):
            return
        item = await self._orders.get(_KEY, sort_key=id, timeout_ms=deadline.left_ms())
        earlier = decode_message(PurchaseOrders, item.get()).purchase_orders
        if earlier and logic.is_open(earlier[0]):
            return
        (stock,) = await self._read_stocks([id], deadline)
        order = PurchaseOrder(
            product_id=id,
            number=earlier[0].number + 1 if earlier else 1,
            quantity=logic.count_units_to_order(forecast, stock.on_hand),
            state=logic.ORDERED if mode == "order" else logic.PROPOSED,
            created_ms=self._host.wall_ms(),
        )
        if not order.quantity:
            return
        if order.state == logic.ORDERED:
            await self._schedule_recovery(id, deadline)
        value = encode_message(PurchaseOrders(purchase_orders=[order, *earlier][:HISTORY_MAX]))
        with suppress(Conflict):  # another process has created it
            await self._orders.put(
                _KEY, value, if_version=item.version, sort_key=id, timeout_ms=deadline.left_ms()
            )
            await self._settle(order, deadline)

    async def _settle(self, order: PurchaseOrder, deadline: Deadline) -> PurchaseOrder:
        """Carry out what the order's state implies. Idempotent."""
        id, name = order.product_id, f"{order.product_id}/{order.number}"
        if order.state == logic.ORDERED:
            event = events.build_event("purchase_order.ordered", id, order, name)
            await events.publish(self._host.peers, "purchasing", [event], deadline.left_ms())
        if order.state == logic.RECEIVING:
            delivery = inventory_pb2.ReceiveRequest(
                product_id=id,
                quantity=order.quantity,
                request_id=hashlib.sha256(f"purchase order {name}".encode()).hexdigest()[:32],
                warehouse_id=order.warehouse_id,
            )
            await call_peer(self._inventory.Receive, delivery, deadline.left_ms())
            order = await self._change(id, order.number, _mark_received, deadline)
        if order.state == logic.RECEIVED:  # stock that stays low publishes no event
            await self._review(id, deadline)
        return order

    async def _change(
        self, id: str, number: int, change: Callable[[PurchaseOrder], None], deadline: Deadline
    ) -> PurchaseOrder:
        def find(stored: PurchaseOrders) -> PurchaseOrder:
            for order in stored.purchase_orders:
                if order.number == number:
                    return order
            raise NotFound(f"{id} has no recent purchase order with the number {number}")

        def apply(value: Any) -> list[Any]:
            stored = decode_message(PurchaseOrders, value)
            change(find(stored))
            return encode_message(stored)

        item = await self._orders.update(_KEY, apply, sort_key=id, timeout_ms=deadline.left_ms())
        return find(decode_message(PurchaseOrders, item.value))

    async def _schedule_recovery(self, id: str, deadline: Deadline) -> None:
        due_ms = self._host.wall_ms() + int(deadline.left_ms()) + RECOVERY_MS
        await self._timers.set(id, due_ms, deadline.left_ms())

    async def _find_forecast(self, id: str, deadline: Deadline) -> Forecast | None:
        item = await self._forecasts.get(id, timeout_ms=deadline.left_ms())
        return decode_message(Forecast, item.values[0]) if item.values else None

    async def _read_stocks(self, ids: list[str], deadline: Deadline) -> list[inventory_pb2.Stock]:
        request = inventory_pb2.GetAvailabilityRequest(product_ids=ids)
        response = await call_peer(self._inventory.GetAvailability, request, deadline.left_ms())
        return list(response.stocks)


def _mark_received(order: PurchaseOrder) -> None:
    order.state = logic.RECEIVED


SERVICE = Service(
    name="replenishment",
    grpc_names=("shop.v1.ReplenishmentService",),
    make=ReplenishmentService,
    register=replenishment_pb2_grpc.add_ReplenishmentServiceServicer_to_server,
    tables=(FORECASTS, ORDERS, declare_timers("purchasing")),
    needs=("inventory",),
    uses=("events", "warehouse"),
    work=ReplenishmentService.work,
)
