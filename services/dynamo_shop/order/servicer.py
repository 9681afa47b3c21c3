"""The methods of `shop.v1.OrderService`: parse, read or change the tables, render. No rule is here.

shop_order           order id                      -> the order; decides what is true
shop_order_of_user   user id, then time and id     -> nothing: which orders there may be

The second is written first, so an order is in its customer's list as soon as it is confirmed;
whoever reads the list looks at the orders themselves. It can be dropped and made anew from them.
"""

import asyncio
from collections.abc import AsyncIterator

from dynamo_client import Conflict
from dynamo_protos.shop import order_pb2, order_pb2_grpc
from dynamo_shop.domain.errors import Full, NotThere, Precluded, Refused
from dynamo_shop.domain.ids import check_id
from dynamo_shop.order.logic import advanced, as_value, confirmed, from_value, is_same
from dynamo_shop.runtime.calls import changes, reads
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.store.read_models import ReadModel, Row
from dynamo_shop.store.tables import Tables, TableSpec

ORDERS = TableSpec("shop_order", "strong")
OF_USERS = TableSpec("shop_order_of_user", "lww")

PAGE_DEFAULT, PAGE_MAX = 20, 100
"""Orders of one answer."""


class OrderService(order_pb2_grpc.OrderServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls = host.calls
        self._orders = host.tables.strong(ORDERS.name)
        self._of_users = host.tables.table(OF_USERS.name)

    @changes
    async def ConfirmOrder(
        self, request: order_pb2.ConfirmOrderRequest, timeout_ms: float
    ) -> order_pb2.Order:
        """One order, however often it is said."""
        order, until = confirmed(request.order), Deadline(timeout_ms)
        await self._of_users.put(
            order.user_id, None, sort_key=place_of(order), timeout_ms=until.left_ms()
        )
        try:
            await self._orders.put(
                order.order_id, as_value(order), if_absent=True, timeout_ms=until.left_ms()
            )
        except Conflict as conflict:
            order = from_value(conflict.item.value)
            if not is_same(order, request.order):
                told = f"{order.order_id!r} is another order"
                raise Precluded("IDEMPOTENCY_MISMATCH", told) from None
        return order

    @reads
    async def GetOrder(
        self, request: order_pb2.GetOrderRequest, timeout_ms: float
    ) -> order_pb2.Order:
        """One order."""
        check_id("order_id", request.order_id)
        item = await self._orders.get(request.order_id, timeout_ms=timeout_ms)
        if not item.found:
            raise NotThere(f"there is no order {request.order_id!r}")
        return from_value(item.value)

    @reads
    async def ListOrders(
        self, request: order_pb2.ListOrdersRequest, timeout_ms: float
    ) -> order_pb2.ListOrdersResponse:
        """A customer's orders, the newest first."""
        check_id("user_id", request.user_id)
        limit, until = request.limit or PAGE_DEFAULT, Deadline(timeout_ms)
        if not 1 <= limit <= PAGE_MAX:
            raise Full(f"limit {limit} is not within 1 to {PAGE_MAX}")
        found = self._of_users.query(
            request.user_id,
            reverse=True,
            limit=limit,
            stop=_stop(request.page_token),
            timeout_ms=until.left_ms(),
        )
        places = [entry.sort_key.decode() async for entry in found]
        items = await asyncio.gather(
            *(
                self._orders.get(place.partition("/")[2], timeout_ms=until.left_ms())
                for place in places
            )
        )
        orders = [from_value(item.value) for item in items if item.found]
        return order_pb2.ListOrdersResponse(
            orders=[order for order in orders if order.user_id == request.user_id],
            next_page_token=places[-1] if len(places) == limit else "",
        )

    @changes
    async def Advance(
        self, request: order_pb2.AdvanceRequest, timeout_ms: float
    ) -> order_pb2.Order:
        """An order's next states."""
        check_id("order_id", request.order_id)

        def changed(value: object) -> object:
            if value is None:
                raise NotThere(f"there is no order {request.order_id!r}")
            return as_value(advanced(from_value(value), request))

        item = await self._orders.update(request.order_id, changed, timeout_ms=timeout_ms)
        return from_value(item.value)


def place_of(order: order_pb2.Order) -> str:
    """Where an order stands in its customer's list."""
    return f"{order.placed_ms:015}/{order.order_id}"


def _stop(page_token: str) -> str | None:
    """Before what the last page ended with. Raises Refused."""
    if not page_token:
        return None
    if not page_token[:15].isdigit() or page_token[15:16] != "/":
        raise Refused("page_token", "this is no page_token of ListOrders")
    return page_token


async def _places(tables: Tables) -> AsyncIterator[Row]:
    """`shop_order_of_user`, from the orders."""
    async for entry in tables.strong(ORDERS.name).scan():
        order = from_value(entry.value)
        yield Row(order.user_id.encode(), place_of(order).encode(), None)


SERVICE = Service(
    name="order",
    grpc_names=("shop.v1.OrderService",),
    make=OrderService,
    register=order_pb2_grpc.add_OrderServiceServicer_to_server,
    tables=(ORDERS, OF_USERS),
    read_models=(ReadModel(OF_USERS, _places),),
)
