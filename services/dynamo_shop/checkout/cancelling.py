"""Saga steps for a purchase cancelled between confirmation and delivery.

When the order, payment or shipment is cancelled directly, these steps cancel the rest. Each is
idempotent and makes late requests from a superseded orchestrator fail.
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
from dynamo_shop.checkout.saga import SagaEvent, Succeeded
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.concurrency import for_each
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import Peers, call_peer

RESTOCK_CONCURRENCY = 16
"""Raising it lets a few large orders use all of a process's call slots."""


class CancellationSteps:
    """Each step calls a participant and may raise PeerFailed."""

    def __init__(self, peers: Peers) -> None:
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)
        self._orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self._shipping = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)

    async def recall(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        """Cancel the shipment."""
        request = shipping_pb2.CancelShipmentRequest(shipment_id=purchase.order.order_id)
        await call_peer(self._shipping.CancelShipment, request, timeout_ms)
        return Succeeded()

    async def restock(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        """Return the sold items to stock."""

        async def receive(line: order_pb2.OrderLine) -> None:
            request = inventory_pb2.ReceiveRequest(
                product_id=line.product_id,
                quantity=line.quantity,
                request_id=f"{purchase.order.order_id}:restock",
            )
            await call_peer(self._stock.Receive, request, timeout_ms)

        await for_each(purchase.order.lines, receive, RESTOCK_CONCURRENCY)
        return Succeeded()

    async def cancel(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        """Mark the order cancelled."""
        request = order_pb2.AdvanceRequest(
            order_id=purchase.order.order_id,
            state=order_pb2.ORDER_STATE_CANCELLED,
            fulfilment_state=order_pb2.FULFILMENT_STATE_CANCELLED,
        )
        await call_peer(self._orders.Advance, request, timeout_ms)
        return Succeeded()

    async def repay(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        """Void or refund the payment, and record which on the order."""
        order, id, deadline = purchase.order, purchase.order.payment_id, Deadline(timeout_ms)
        with ignore_illegal_transition():
            void = payment_pb2.VoidRequest(payment_id=id, request_id=f"{order.order_id}:void")
            await call_peer(self._payments.Void, void, deadline.left_ms())
        get = payment_pb2.GetPaymentRequest(payment_id=id)
        payment = await call_peer(self._payments.GetPayment, get, deadline.left_ms())
        if payment.captured != payment.refunded:
            refund = payment_pb2.RefundRequest(payment_id=id, request_id=f"{order.order_id}:repay")
            payment = await call_peer(self._payments.Refund, refund, deadline.left_ms())
        states = [order_pb2.ORDER_PAYMENT_STATE_VOIDED]
        if payment.state == payment_pb2.PAYMENT_STATE_REFUNDED:
            states = [
                order_pb2.ORDER_PAYMENT_STATE_CAPTURED,
                order_pb2.ORDER_PAYMENT_STATE_REFUNDED,
            ]
        for state in states:
            with ignore_illegal_transition():
                request = order_pb2.AdvanceRequest(order_id=order.order_id, payment_state=state)
                await call_peer(self._orders.Advance, request, deadline.left_ms())
        return Succeeded()


@contextmanager
def ignore_illegal_transition() -> Iterator[None]:
    """Suppress ILLEGAL_TRANSITION: another caller may have advanced the state."""
    try:
        yield
    except PeerFailed as error:
        if error.reason != "ILLEGAL_TRANSITION":
            raise
