"""Restock and pay received returns and staff refunds. Derived request ids allow retries."""

from functools import partial
from typing import NamedTuple

from dynamo_protos.shop import (
    common_pb2,
    inventory_pb2,
    inventory_pb2_grpc,
    order_pb2,
    payment_pb2,
    payment_pb2_grpc,
    warehouse_pb2,
    warehouse_pb2_grpc,
)
from dynamo_protos.shop.order_pb2 import Order, PaymentShare
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import Money, as_message, total
from dynamo_shop.domain.orders import list_refunds
from dynamo_shop.runtime.failures import PERMANENT_CODES
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.services.order.balancing import split_refund
from dynamo_shop.services.order.logic import record_refund
from dynamo_shop.services.order.records import OrderRecords
from dynamo_shop.services.order.refund_requests import REST, derive_request_id, list_request_ids
from dynamo_shop.services.order.returns import find_return
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

RESTOCK_CONCURRENCY = 16


class _Outcome(NamedTuple):
    payment_id: str
    part: Money
    refunded: PaymentShare | None
    """The payment's refunds so far, or None if this part was declined."""


class ReturnSettlement:
    def __init__(self, peers: Peers, records: OrderRecords) -> None:
        self._records, self._has_warehouse = records, not peers.missing("warehouse")
        self._warehouse = peers.stub("warehouse", warehouse_pb2_grpc.WarehouseServiceStub)
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)

    async def settle(self, order: Order, deadline: Deadline) -> Order:
        """Finish every RECEIVED return. The order's timer must cover the call."""
        seen = order
        for index, each in enumerate(list_refunds(seen)):
            if each.state == order_pb2.RETURN_STATE_RECEIVED:
                id = derive_request_id(seen, index)
                if index < len(seen.returns) and not each.refund_retries:
                    await self._restock(order, each, id, deadline)
                outcomes = []
                for payment_id, part in split_refund(seen, index).items():
                    if part.nanos:
                        ids = list_request_ids(seen, index, payment_id)
                        refunded = await self._refund(payment_id, part, ids, deadline)
                        outcomes.append(_Outcome(payment_id, part, refunded))
                finish = partial(_finish_return, each.return_id, each.refund_retries, outcomes)
                order = await self._records.change(order.order_id, finish, deadline)
        return order

    async def _restock(
        self, order: Order, goods: order_pb2.OrderReturn, id: str, deadline: Deadline
    ) -> None:
        if self._has_warehouse:
            receipt = warehouse_pb2.ReceiveGoodsRequest(
                return_id=id, job_id=order.order_id, lines=goods.lines, damaged=goods.damaged
            )
            with ignore_reasons("NOT_PACKED"):  # the order was shipped without its pick job
                with ignore_reasons("QUANTITY_EXCEEDED"):  # staff have booked the units themselves
                    await call_peer(self._warehouse.ReceiveReturn, receipt, deadline.left_ms())
                return

        async def receive(line: common_pb2.Line) -> None:
            request = inventory_pb2.ReceiveRequest(
                product_id=line.product_id, quantity=line.quantity, request_id=id
            )
            await call_peer(self._stock.Receive, request, deadline.left_ms())

        if not goods.damaged:
            await for_each(goods.lines, receive, RESTOCK_CONCURRENCY)

    async def _refund(
        self, payment_id: str, amount: Money, ids: list[str], deadline: Deadline
    ) -> PaymentShare | None:
        """Return the payment's refunds so far, or None if this one was declined.

        A decline is final for its request id, so each retry has a new one. The earlier ids are
        replayed first, and the first success ends the search: no card is refunded twice.
        """
        for id in ids:
            try:
                if payment := await self._request_refund(payment_id, amount, id, deadline):
                    return PaymentShare(payment_id=payment_id, amount=payment.refunded)
            except PeerFailed as error:
                if error.code not in PERMANENT_CODES:
                    raise
                if error.reason == "ILLEGAL_TRANSITION":  # not stored, so this id is still unused
                    break
        with ignore_reasons("NOT_FOUND"):
            get = payment_pb2.GetPaymentRequest(payment_id=payment_id)
            payment = await call_peer(self._payments.GetPayment, get, deadline.left_ms())
            if payment.state == payment_pb2.PAYMENT_STATE_REFUNDED:
                return PaymentShare(payment_id=payment_id, amount=payment.refunded)
        return None

    async def _request_refund(
        self, payment_id: str, amount: Money, id: str, deadline: Deadline
    ) -> payment_pb2.Payment | None:
        """If direct refunds have left less than `amount`, refund what is left."""
        exact = payment_pb2.RefundRequest(
            payment_id=payment_id, amount=as_message(amount), request_id=id
        )
        rest = payment_pb2.RefundRequest(payment_id=payment_id, request_id=id + REST)
        for request in (exact, rest):
            with ignore_reasons("AMOUNT_EXCEEDED"):
                return await call_peer(self._payments.Refund, request, deadline.left_ms())
        return None


def _finish_return(return_id: str, retries: int, outcomes: list[_Outcome], order: Order) -> Order:
    for _, _, refunded in outcomes:
        order = order if refunded is None else record_refund(order, refunded)
    found = find_return(order, return_id)
    if (found.state, found.refund_retries) != (order_pb2.RETURN_STATE_RECEIVED, retries):
        return order
    declined = {each.payment_id: each.part for each in outcomes if each.refunded is None}
    if found.payments:
        found.declined_payment_ids[:] = declined
    if declined:
        found.state = order_pb2.RETURN_STATE_REFUND_FAILED
        found.declined.CopyFrom(as_message(total(order.total.currency_code, declined.values())))
    else:
        found.state = order_pb2.RETURN_STATE_REFUNDED
        found.ClearField("declined")
    return order
