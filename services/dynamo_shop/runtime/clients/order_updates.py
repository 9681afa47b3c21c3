"""Record refunds, chargebacks and deliveries on their orders.

Updates only move an order forward, so they may be repeated, reordered or race with the checkout.
"""

from dynamo_protos.shop import order_pb2, order_pb2_grpc
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.order_accounts import list_owed_failures
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.util.deadline import Deadline

NO_ORDER = ("NOT_FOUND", "PEER_MISSING", "UNIMPLEMENTED")
"""Payments and shipments may exist without an order, or without an order service."""


class OrderUpdates:
    """Each method raises PeerFailed or Indeterminate if the order may still need the update."""

    def __init__(self, peers: Peers) -> None:
        self._orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)

    async def record_refunds(
        self, request: order_pb2.AdvanceRequest, deadline: Deadline
    ) -> list[order_pb2.SentRefund]:
        """Report a payment's refunds, and return the order's lost ones."""
        with ignore_reasons(*NO_ORDER, "ILLEGAL_TRANSITION"):
            order = await call_peer(self._orders.Advance, request, deadline.left_ms())
            return list(order.lost_refunds)
        return []

    async def record_chargeback(
        self,
        order_id: str,
        charged_back: order_pb2.PaymentShare,
        reinstated: Money,
        deadline: Deadline,
    ) -> None:
        request = order_pb2.AdvanceRequest(order_id=order_id, charged_back=charged_back)
        if reinstated.nanos:
            request.reinstated.CopyFrom(as_message(reinstated))
        with ignore_reasons(*NO_ORDER):
            await self._advance(request, deadline)

    async def record_late_failure(
        self, order_id: str, failure: order_pb2.LateFailure, request_id: str, deadline: Deadline
    ) -> None:
        request = order_pb2.AdvanceRequest(
            order_id=order_id, late_failure=failure, refund_request_id=request_id
        )
        with ignore_reasons(*NO_ORDER):
            await self._advance(request, deadline)

    async def is_repaid_by_bank(self, order_id: str, refund_id: str, deadline: Deadline) -> bool:
        """Return whether a chargeback has repaid a refund that failed late."""
        request = order_pb2.GetOrderRequest(order_id=order_id)
        with ignore_reasons(*NO_ORDER):
            order = await call_peer(self._orders.GetOrder, request, deadline.left_ms())
            failed = {each.refund_id for each in order.late_failures if each.is_owed}
            return refund_id in failed - {each.refund_id for each in list_owed_failures(order)}
        return False

    async def record_delivery(self, order_id: str, deadline: Deadline) -> None:
        shipped, delivered = (
            order_pb2.AdvanceRequest(order_id=order_id, fulfilment_state=step)
            for step in (order_pb2.FULFILMENT_STATE_SHIPPED, order_pb2.FULFILMENT_STATE_DELIVERED)
        )
        with ignore_reasons(*NO_ORDER):
            with ignore_reasons("ILLEGAL_TRANSITION"):  # the shipment is not recorded yet
                await call_peer(self._orders.Advance, delivered, deadline.left_ms())
                return
            await self._advance(shipped, deadline)
            await self._advance(delivered, deadline)

    async def _advance(self, request: order_pb2.AdvanceRequest, deadline: Deadline) -> None:
        with ignore_reasons("ILLEGAL_TRANSITION"):  # the order is already past this state
            await call_peer(self._orders.Advance, request, deadline.left_ms())
