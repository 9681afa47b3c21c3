"""gRPC handlers for `shop.v1.OrderService`; see order.proto.

    shop_order           order id                  -> order (authoritative)
    shop_order_of_user   user id, time/order id    -> nothing (rebuildable index)

The index is written first, so a confirmed order is always listed. Readers check each index entry
against the order itself.
"""

import asyncio
from collections.abc import AsyncIterator

from dynamo_client import Conflict
from dynamo_protos.shop import order_pb2, order_pb2_grpc
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, LimitExceeded, NotFound
from dynamo_shop.domain.ids import check_id
from dynamo_shop.order.logic import advance_order, as_value, confirm_order, from_value, is_same
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.store.read_models import ReadModel, Row
from dynamo_shop.store.tables import Tables, TableSpec

ORDERS = TableSpec("shop_order", "strong")
USER_INDEX = TableSpec("shop_order_of_user", "lww")

PAGE_DEFAULT, PAGE_MAX = 20, 100


class OrderService(order_pb2_grpc.OrderServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls = host.calls
        self._orders = host.tables.strong(ORDERS.name)
        self._user_index = host.tables.table(USER_INDEX.name)

    @write_rpc
    async def ConfirmOrder(
        self, request: order_pb2.ConfirmOrderRequest, timeout_ms: float
    ) -> order_pb2.Order:
        order, deadline = confirm_order(request.order), Deadline(timeout_ms)
        await self._user_index.put(
            order.user_id, None, sort_key=index_sort_key(order), timeout_ms=deadline.left_ms()
        )
        try:
            await self._orders.put(
                order.order_id, as_value(order), if_absent=True, timeout_ms=deadline.left_ms()
            )
        except Conflict as conflict:
            order = from_value(conflict.item.value)
            if not is_same(order, request.order):
                message = f"order {order.order_id!r} exists with different content; use a new id"
                raise FailedPrecondition("IDEMPOTENCY_MISMATCH", message) from None
        return order

    @read_rpc
    async def GetOrder(
        self, request: order_pb2.GetOrderRequest, timeout_ms: float
    ) -> order_pb2.Order:
        check_id("order_id", request.order_id)
        item = await self._orders.get(request.order_id, timeout_ms=timeout_ms)
        if not item.found:
            raise NotFound(f"there is no order {request.order_id!r}")
        return from_value(item.value)

    @read_rpc
    async def ListOrders(
        self, request: order_pb2.ListOrdersRequest, timeout_ms: float
    ) -> order_pb2.ListOrdersResponse:
        check_id("user_id", request.user_id)
        limit, deadline = request.limit or PAGE_DEFAULT, Deadline(timeout_ms)
        if not 1 <= limit <= PAGE_MAX:
            raise LimitExceeded(f"limit {limit} is not within 1 to {PAGE_MAX}")
        found = self._user_index.query(
            request.user_id,
            reverse=True,
            limit=limit,
            stop=_parse_page_token(request.page_token),
            timeout_ms=deadline.left_ms(),
        )
        sort_keys = [entry.sort_key.decode() async for entry in found]
        items = await asyncio.gather(
            *(
                self._orders.get(sort_key.partition("/")[2], timeout_ms=deadline.left_ms())
                for sort_key in sort_keys
            )
        )
        orders = [from_value(item.value) for item in items if item.found]
        return order_pb2.ListOrdersResponse(
            orders=[order for order in orders if order.user_id == request.user_id],
            next_page_token=sort_keys[-1] if len(sort_keys) == limit else "",
        )

    @write_rpc
    async def Advance(
        self, request: order_pb2.AdvanceRequest, timeout_ms: float
    ) -> order_pb2.Order:
        check_id("order_id", request.order_id)

        def advance(value: object) -> object:
            if value is None:
                raise NotFound(f"there is no order {request.order_id!r}")
            return as_value(advance_order(from_value(value), request))

        item = await self._orders.update(request.order_id, advance, timeout_ms=timeout_ms)
        return from_value(item.value)


def index_sort_key(order: order_pb2.Order) -> str:
    """Return the order's sort key in the per-user index."""
    return f"{order.placed_ms:015}/{order.order_id}"


def _parse_page_token(page_token: str) -> str | None:
    """Return the exclusive upper bound of the next page."""
    if not page_token:
        return None
    if not page_token[:15].isdigit() or page_token[15:16] != "/":
        raise InvalidArgument("page_token", "invalid page_token; use the last next_page_token")
    return page_token


async def scan_orders(tables: Tables) -> AsyncIterator[order_pb2.Order]:
    """Yield every stored order."""
    async for entry in tables.strong(ORDERS.name).scan():
        yield from_value(entry.value)


async def _derive_index_rows(tables: Tables) -> AsyncIterator[Row]:
    """Derive the rows of `shop_order_of_user`."""
    async for order in scan_orders(tables):
        yield Row(order.user_id.encode(), index_sort_key(order).encode(), None)


SERVICE = Service(
    name="order",
    grpc_names=("shop.v1.OrderService",),
    make=OrderService,
    register=order_pb2_grpc.add_OrderServiceServicer_to_server,
    tables=(ORDERS, USER_INDEX),
    read_models=(ReadModel(USER_INDEX, _derive_index_rows),),
)
