"""gRPC handlers for `shop.v1.OrderService`; see order.proto.

    shop_order           order id                  -> order (authoritative)
    shop_order_of_user   user id, time/order id    -> nothing (rebuildable index)

A user's index is written first, so a confirmed order is always listed. Readers check each index
entry against the order itself.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import partial

from dynamo_protos.shop import order_pb2, order_pb2_grpc, privacy_pb2
from dynamo_shop.domain.errors import (
    FailedPrecondition,
    InvalidArgument,
    LimitExceeded,
    NotFound,
)
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.json_messages import build_user_record
from dynamo_shop.domain.orders import is_cancelled, is_paid, is_shipped
from dynamo_shop.runtime.calls import poll_rpc, read_rpc, slow_write_rpc, write_rpc
from dynamo_shop.runtime.clients.dispatch import Dispatcher
from dynamo_shop.runtime.clients.payment_sync import sync_payments
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.long_poll import limit_wait_ms
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.order.balancing import RefundInFlight
from dynamo_shop.services.order.directory import ORDER_INDEX, OrderDirectory, derive_directory_rows
from dynamo_shop.services.order.fulfilment import Fulfilment
from dynamo_shop.services.order.invoices import INVOICES, Invoices
from dynamo_shop.services.order.logic import (
    advance_order,
    cancel_order,
    confirm_order,
    erase_personal_data,
    is_same,
)
from dynamo_shop.services.order.open_returns import RETURN_INDEX, OpenReturns, derive_return_rows
from dynamo_shop.services.order.records import (
    ORDERS,
    OrderRecords,
    index_sort_key,
    parse_index_token,
    scan_orders,
)
from dynamo_shop.services.order.returns import (
    add_return,
    add_staff_refund,
    receive_return,
    reject_return,
    retry_refund,
    settle_refund,
)
from dynamo_shop.services.order.sales import SALES, SalesReport
from dynamo_shop.services.order.settlement import ReturnSettlement
from dynamo_shop.store.read_models import ReadModel, Row
from dynamo_shop.store.tables import Tables, TableSpec
from dynamo_shop.store.timers import declare_timers
from dynamo_shop.util.concurrency import for_each, run_together
from dynamo_shop.util.deadline import Deadline

USER_INDEX = TableSpec("shop_order_of_user", "lww", must_survive_region=True)

PAGE_DEFAULT, PAGE_MAX = 20, 100
ORDERS_BYTES_MAX = 3 << 20
"""Of a batch of orders, which must fit into one gRPC message."""
TIMER_POLL_S, TIMER_TIMEOUT_MS = 5.0, 10_000
ERASURE_CONCURRENCY = 8


class OrderService(order_pb2_grpc.OrderServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._peers = host.calls, host.peers
        self._orders, self._dispatcher = OrderRecords(host), Dispatcher(host.peers)
        self._user_index = host.tables.table(USER_INDEX.name)
        self._open_returns = OpenReturns(host, self._orders)
        self._returns = ReturnSettlement(host.peers, self._orders)
        self._invoices = Invoices(host, self._orders)
        self._directory = OrderDirectory(host, self._orders)
        self._sales = SalesReport(host, self._orders)
        self._fulfilment = Fulfilment(
            host, self._orders, self._dispatcher, self._directory, self._invoices
        )

    @write_rpc
    async def ConfirmOrder(
        self, request: order_pb2.ConfirmOrderRequest, timeout_ms: float
    ) -> order_pb2.Order:
        order, deadline = confirm_order(request.order), Deadline(timeout_ms)
        if not request.is_prepared:
            await self._prepare(order, deadline)
        stored = await self._orders.create(order, deadline, request.will_retry)
        if stored is not order and not is_same(stored, request.order):
            message = f"order {order.order_id!r} exists with different content; use a new id"
            raise FailedPrecondition("IDEMPOTENCY_MISMATCH", message)
        if not self._fulfilment.consumes_events:
            with after_first_write():
                await self._directory.add([stored], deadline)
        return stored

    @write_rpc
    async def PrepareOrder(
        self, request: order_pb2.ConfirmOrderRequest, timeout_ms: float
    ) -> order_pb2.PrepareOrderResponse:
        await self._prepare(confirm_order(request.order), Deadline(timeout_ms))
        return order_pb2.PrepareOrderResponse()

    @read_rpc
    async def GetOrder(
        self, request: order_pb2.GetOrderRequest, timeout_ms: float
    ) -> order_pb2.Order:
        check_id("order_id", request.order_id)
        return await self._orders.load(request.order_id, Deadline(timeout_ms))

    @read_rpc
    async def BatchGetOrders(
        self, request: order_pb2.BatchGetOrdersRequest, timeout_ms: float
    ) -> order_pb2.BatchGetOrdersResponse:
        if len(ids := request.order_ids) > PAGE_MAX:
            raise LimitExceeded(f"pass at most {PAGE_MAX} order_ids, got {len(ids)}")
        for id in ids:
            check_id("order_ids", id)
        response, size = order_pb2.BatchGetOrdersResponse(), 0
        for order in filter(None, await self._orders.find_all(ids, Deadline(timeout_ms))):
            if size < ORDERS_BYTES_MAX:
                response.orders.append(order)
                size += order.ByteSize()
            else:
                response.unread.append(order.order_id)
        return response

    @poll_rpc
    async def WatchOrder(
        self, request: order_pb2.WatchOrderRequest, timeout_ms: float
    ) -> order_pb2.WatchOrderResponse:
        id, seen = request.order_id, request.after_sequence
        check_id("order_id", id)
        order = await self._orders.waiters.poll(
            id,
            partial(self._orders.load, id, Deadline(timeout_ms)),
            lambda order: len(order.history) != seen,
            limit_wait_ms(request.wait_ms, timeout_ms),
        )
        if not 0 <= seen <= len(order.history):
            message = f"after_sequence must be 0 to {len(order.history)}, got {seen}"
            raise InvalidArgument("after_sequence", message)
        return order_pb2.WatchOrderResponse(events=order.history[seen:], order=order)

    @read_rpc
    async def ListOrders(
        self, request: order_pb2.ListOrdersRequest, timeout_ms: float
    ) -> order_pb2.ListOrdersResponse:
        limit = request.limit or PAGE_DEFAULT
        if not 1 <= limit <= PAGE_MAX:
            raise LimitExceeded(f"limit {limit} is not within 1 to {PAGE_MAX}")
        return await self._list(request.user_id, limit, request.page_token, Deadline(timeout_ms))

    @read_rpc
    async def SearchOrders(
        self, request: order_pb2.SearchOrdersRequest, timeout_ms: float
    ) -> order_pb2.SearchOrdersResponse:
        return await self._directory.search(request, Deadline(timeout_ms))

    @read_rpc
    async def GetDailySales(
        self, request: order_pb2.GetDailySalesRequest, timeout_ms: float
    ) -> order_pb2.DailySales:
        return await self._sales.read(Deadline(timeout_ms))

    @write_rpc
    async def Advance(
        self, request: order_pb2.AdvanceRequest, timeout_ms: float
    ) -> order_pb2.Order:
        check_id("order_id", request.order_id)
        advance = partial(advance_order, request=request)
        deadline = Deadline(timeout_ms)
        order = await self._orders.change(request.order_id, advance, deadline)
        with after_first_write():
            if request.fulfilment_state or request.tracking_id:
                order = await self._invoices.follow_shipment(order, deadline)
            return await self._follow_up(order, deadline)

    @write_rpc
    async def CompleteOrder(
        self, request: order_pb2.CompleteOrderRequest, timeout_ms: float
    ) -> order_pb2.Order:
        """The one transition that the gateway may request; `Advance` could mark an order paid."""
        check_id("order_id", request.order_id)
        target = order_pb2.AdvanceRequest(state=order_pb2.ORDER_STATE_COMPLETED)
        complete = partial(advance_order, request=target)
        return await self._orders.change(request.order_id, complete, Deadline(timeout_ms))

    @write_rpc
    async def Cancel(
        self, request: order_pb2.CancelOrderRequest, timeout_ms: float
    ) -> order_pb2.Order:
        """The pick job decides the race with packing. Once it is cancelled, so is the order: by
        this call or, after a crash, by its saga."""
        id, deadline = request.order_id, Deadline(timeout_ms)
        check_id("order_id", id)
        order = await self._orders.load(id, deadline)
        if not (is_cancelled(order) or is_shipped(order)):
            await self._dispatcher.cancel_job(id, deadline)
        with after_first_write():
            order = await self._orders.change(id, cancel_order, deadline)
            return await self._follow_up(order, deadline)

    @slow_write_rpc
    async def ShipOrder(
        self, request: order_pb2.ShipOrderRequest, timeout_ms: float
    ) -> order_pb2.Order:
        check_id("order_id", request.order_id)
        deadline = Deadline(timeout_ms)
        order = await self._fulfilment.ship(request, deadline)
        with after_first_write():
            return await self._invoices.follow_shipment(order, deadline)

    @slow_write_rpc
    async def RefundOrder(
        self, request: order_pb2.RefundOrderRequest, timeout_ms: float
    ) -> order_pb2.Order:
        check_id("request_id", request.request_id)
        add, deadline = partial(add_staff_refund, request=request), Deadline(timeout_ms)
        return await self._pay_refund(request.order_id, request.request_id, add, deadline)

    @write_rpc
    async def RequestReturn(
        self, request: order_pb2.RequestReturnRequest, timeout_ms: float
    ) -> order_pb2.Order:
        check_id("order_id", request.order_id)
        add, deadline = partial(add_return, request=request), Deadline(timeout_ms)
        order = await self._orders.change(request.order_id, add, deadline)
        with after_first_write():
            await self._open_returns.update(order, request.request_id, deadline)
        return order

    @slow_write_rpc
    async def CompleteReturn(
        self, request: order_pb2.CompleteReturnRequest, timeout_ms: float
    ) -> order_pb2.Order:
        receive, deadline = partial(receive_return, request=request), Deadline(timeout_ms)
        return await self._pay_refund(request.order_id, request.return_id, receive, deadline)

    @slow_write_rpc
    async def RejectReturn(
        self, request: order_pb2.RejectReturnRequest, timeout_ms: float
    ) -> order_pb2.Order:
        reject, deadline = partial(reject_return, request=request), Deadline(timeout_ms)
        return await self._refund_return(request.order_id, request.return_id, reject, deadline)

    @slow_write_rpc
    async def RetryRefund(
        self, request: order_pb2.RetryRefundRequest, timeout_ms: float
    ) -> order_pb2.Order:
        retry, deadline = partial(retry_refund, request=request), Deadline(timeout_ms)
        return await self._pay_refund(request.order_id, request.return_id, retry, deadline)

    @slow_write_rpc
    async def SettleRefund(
        self, request: order_pb2.SettleRefundRequest, timeout_ms: float
    ) -> order_pb2.Order:
        settle, deadline = partial(settle_refund, request=request), Deadline(timeout_ms)
        return await self._refund_return(request.order_id, request.return_id, settle, deadline)

    @read_rpc
    async def ListOpenReturns(
        self, request: order_pb2.ListOpenReturnsRequest, timeout_ms: float
    ) -> order_pb2.ListOrdersResponse:
        after = parse_index_token(request.page_token)
        return await self._open_returns.list_page(after, PAGE_DEFAULT, Deadline(timeout_ms))

    @slow_write_rpc
    async def IssueInvoice(
        self, request: order_pb2.GetOrderRequest, timeout_ms: float
    ) -> order_pb2.Invoice:
        id, deadline = request.order_id, Deadline(timeout_ms)
        check_id("order_id", id)
        invoice = await self._invoices.issue(await self._orders.load(id, deadline), deadline)
        with after_first_write():
            order = await self._invoices.link(invoice, deadline)
            await self._invoices.issue_credit_notes(order, deadline)
        return invoice

    @read_rpc
    async def GetInvoice(
        self, request: order_pb2.GetOrderRequest, timeout_ms: float
    ) -> order_pb2.Invoice:
        check_id("order_id", request.order_id)
        if invoice := await self._invoices.find(request.order_id, Deadline(timeout_ms)):
            return invoice
        raise NotFound(f"order {request.order_id!r} has no invoice yet")

    @read_rpc
    async def ExportUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.UserData:
        deadline = Deadline(timeout_ms)
        page = await self._list(request.user_id, PAGE_DEFAULT, request.page_token, deadline)
        records = [build_user_record("order", order) for order in page.orders]
        invoiced = (order.order_id for order in page.orders if is_paid(order))
        invoices = await asyncio.gather(*(self._invoices.find(id, deadline) for id in invoiced))
        records += [build_user_record("invoice", each) for each in invoices if each]
        return privacy_pb2.UserData(records=records, next_page_token=page.next_page_token)

    @slow_write_rpc
    async def EraseUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.Erasure:
        deadline, erasure, token = Deadline(timeout_ms), privacy_pb2.Erasure(), ""

        async def erase(order: order_pb2.Order) -> None:
            if not (is_shipped(order) or is_cancelled(order)):
                erasure.pending = True
            else:
                await self._directory.forget_email(order, deadline)
                await self._orders.change(order.order_id, erase_personal_data, deadline, True)

        with after_first_write():
            while True:
                page = await self._list(request.user_id, PAGE_MAX, token, deadline)
                await for_each(page.orders, erase, ERASURE_CONCURRENCY)
                if not (token := page.next_page_token):
                    return erasure

    async def work(self) -> None:
        """Dispatch paid orders, and finish what crashed calls left."""
        timers = self._orders.timers.watch(self._on_timer, TIMER_POLL_S)
        backfills = self._open_returns.backfill(), self._directory.backfill()
        publisher = self._orders.publish_deferred()
        series = self._invoices.follow_restores()
        consumers = self._fulfilment.run(), self._sales.run()
        await run_together(timers, publisher, series, *consumers, *backfills)

    async def _on_timer(self, id: str, _: int) -> None:
        deadline = Deadline(TIMER_TIMEOUT_MS)
        if order := await self._orders.publish_rest(id, deadline):
            order = await self._follow_up(await self._returns.settle(order, deadline), deadline)
            await self._invoices.issue_if_shipped(order, deadline)

    async def _pay_refund(
        self,
        id: str,
        return_id: str,
        change: Callable[[order_pb2.Order], order_pb2.Order],
        deadline: Deadline,
    ) -> order_pb2.Order:
        """Like `_refund_return`, for a change that decides how much to send to the cards."""
        check_id("order_id", id)
        check_id("return_id", return_id)
        await sync_payments(self._peers, await self._orders.load(id, deadline), deadline)
        return await self._refund_return(id, return_id, change, deadline)

    async def _refund_return(
        self,
        id: str,
        return_id: str,
        change: Callable[[order_pb2.Order], order_pb2.Order],
        deadline: Deadline,
    ) -> order_pb2.Order:
        """Apply `change`, and then finish every received return."""
        check_id("order_id", id)
        check_id("return_id", return_id)
        await self._orders.schedule_recovery(id, deadline)
        try:
            order = await self._orders.change(id, change, deadline, will_retry=True)
        except RefundInFlight:
            await self._returns.settle(await self._orders.load(id, deadline), deadline)
            order = await self._orders.change(id, change, deadline, will_retry=True)
        with after_first_write():
            await self._open_returns.update(order, return_id, deadline)
            return await self._follow_up(await self._returns.settle(order, deadline), deadline)

    async def _follow_up(self, order: order_pb2.Order, deadline: Deadline) -> order_pb2.Order:
        """List the debts and issue the credit notes that a change of the account has left."""
        await self._open_returns.update_all(order, deadline)
        return await self._invoices.issue_credit_notes(order, deadline)

    async def _prepare(self, order: order_pb2.Order, deadline: Deadline) -> None:
        """Index an order before it is stored, so that an erasure finds every stored one."""
        await self._orders.prepare(order.order_id)
        await self._user_index.put(
            order.user_id, None, sort_key=index_sort_key(order), timeout_ms=deadline.left_ms()
        )

    async def _list(
        self, user_id: str, limit: int, page_token: str, deadline: Deadline
    ) -> order_pb2.ListOrdersResponse:
        check_id("user_id", user_id)
        found = self._user_index.query(
            user_id,
            reverse=True,
            limit=limit,
            stop=parse_index_token(page_token),
            timeout_ms=deadline.left_ms(),
        )
        sort_keys = [entry.sort_key.decode() async for entry in found]
        orders = await self._orders.find_all([key.partition("/")[2] for key in sort_keys], deadline)
        return order_pb2.ListOrdersResponse(
            orders=[  # a purchase that failed may have left a row with the same id
                order
                for order, sort_key in zip(orders, sort_keys, strict=True)
                if order and (order.user_id, index_sort_key(order)) == (user_id, sort_key)
            ],
            next_page_token=sort_keys[-1] if len(sort_keys) == limit else "",
        )


async def _derive_index_rows(tables: Tables) -> AsyncIterator[Row]:
    """Derive the rows of `shop_order_of_user`."""
    async for order in scan_orders(tables):
        yield Row(order.user_id.encode(), index_sort_key(order).encode(), None)


SERVICE = Service(
    name="order",
    grpc_names=("shop.v1.OrderService",),
    make=OrderService,
    register=order_pb2_grpc.add_OrderServiceServicer_to_server,
    uses=("config", "events", "inventory", "payment", "shipping", "warehouse"),
    tables=(
        ORDERS,
        USER_INDEX,
        RETURN_INDEX,
        ORDER_INDEX,
        INVOICES,
        SALES,
        declare_timers("order"),
    ),
    work=OrderService.work,
    read_models=(
        ReadModel(USER_INDEX, _derive_index_rows),
        ReadModel(RETURN_INDEX, derive_return_rows),
        ReadModel(ORDER_INDEX, derive_directory_rows),
    ),
)
