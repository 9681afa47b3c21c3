"""The steps of a purchase that was called off between its confirmation and its delivery.

Order, payment and parcel can each be called off by itself; the purchase has the others follow. Each
step may be repeated, and after it what an overtaken process still asks for is refused.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from dynamo_protos.shop import (
    inventory_pb2,
    inventory_pb2_grpc,
    order_pb2,
    order_pb2_grpc,
    payment_pb2,
    payment_pb2_grpc,
    shipping_pb2,
    shipping_pb2_grpc,
)
from dynamo_shop.checkout.purchase import Purchase
from dynamo_shop.checkout.saga import Event, Succeeded
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.concurrency import for_each
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import Peers, asked

RESTOCKED_AT_ONCE = 16
"""Raising it: a few large orders take all the calls that a process answers at a time."""


class Cancelling:
    """Calls whoever takes part. All steps raise PeerFailed."""

    def __init__(self, peers: Peers) -> None:
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)
        self._orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self._shipping = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)

    async def recall(self, purchase: Purchase, timeout_ms: float) -> Event:
        """No parcel leaves."""
        request = shipping_pb2.CancelShipmentRequest(shipment_id=purchase.order.order_id)
        await asked(self._shipping.CancelShipment, request, timeout_ms)
        return Succeeded()

    async def restock(self, purchase: Purchase, timeout_ms: float) -> Event:
        """What was taken comes in again."""

        async def receive(line: order_pb2.OrderLine) -> None:
            request = inventory_pb2.ReceiveRequest(
                product_id=line.product_id,
                quantity=line.quantity,
                request_id=f"{purchase.order.order_id}:restock",
            )
            await asked(self._stock.Receive, request, timeout_ms)

        await for_each(purchase.order.lines, receive, RESTOCKED_AT_ONCE)
        return Succeeded()

    async def cancel(self, purchase: Purchase, timeout_ms: float) -> Event:
        """The order says so."""
        request = order_pb2.AdvanceRequest(
            order_id=purchase.order.order_id,
            state=order_pb2.ORDER_STATE_CANCELLED,
            fulfilment_state=order_pb2.FULFILMENT_STATE_CANCELLED,
        )
        await asked(self._orders.Advance, request, timeout_ms)
        return Succeeded()

    async def repay(self, purchase: Purchase, timeout_ms: float) -> Event:
        """Nothing stays set aside or taken, and the order knows which of the two it was."""
        order, id, until = purchase.order, purchase.order.payment_id, Deadline(timeout_ms)
        with where_legal():
            void = payment_pb2.VoidRequest(payment_id=id, request_id=f"{order.order_id}:void")
            await asked(self._payments.Void, void, until.left_ms())
        get = payment_pb2.GetPaymentRequest(payment_id=id)
        payment = await asked(self._payments.GetPayment, get, until.left_ms())
        if payment.captured != payment.refunded:
            refund = payment_pb2.RefundRequest(payment_id=id, request_id=f"{order.order_id}:repay")
            payment = await asked(self._payments.Refund, refund, until.left_ms())
        states = [order_pb2.ORDER_PAYMENT_STATE_VOIDED]
        if payment.state == payment_pb2.PAYMENT_STATE_REFUNDED:
            states = [
                order_pb2.ORDER_PAYMENT_STATE_CAPTURED,
                order_pb2.ORDER_PAYMENT_STATE_REFUNDED,
            ]
        for state in states:
            with where_legal():
                request = order_pb2.AdvanceRequest(order_id=order.order_id, payment_state=state)
                await asked(self._orders.Advance, request, until.left_ms())
        return Succeeded()


@contextmanager
def where_legal() -> Iterator[None]:
    """Around a transition of what others may have moved further."""
    try:
        yield
    except PeerFailed as error:
        if error.reason != "ILLEGAL_TRANSITION":
            raise
