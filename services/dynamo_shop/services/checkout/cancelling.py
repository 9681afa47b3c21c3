"""Saga steps for a purchase cancelled between confirmation and shipment.

When the order, payment or shipment is cancelled, these steps cancel the rest. Each is
idempotent and makes late requests from a superseded orchestrator fail.
"""

from functools import partial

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
from dynamo_protos.shop.common_pb2 import Line
from dynamo_protos.shop.warehouse_pb2 import Pick
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.ids import DEFAULT_WAREHOUSE
from dynamo_shop.domain.money import as_message, total
from dynamo_shop.domain.order_accounts import list_paid_by_hand
from dynamo_shop.domain.orders import drop_refunded_units, lines_of, payments_of, read_amount
from dynamo_shop.runtime.clients.dispatch import Dispatcher
from dynamo_shop.runtime.failures import PERMANENT_CODES
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.services.checkout.paying import PaymentSteps
from dynamo_shop.services.checkout.purchase import Purchase
from dynamo_shop.services.checkout.saga import SagaEvent, Succeeded
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

RESTOCK_CONCURRENCY = 16
"""Raising it lets a few large orders use all of a process's call slots."""


class CancellationSteps:
    """Each step calls a participant and may raise PeerFailed."""

    def __init__(self, peers: Peers) -> None:
        self._paying, self._dispatcher = PaymentSteps(peers), Dispatcher(peers)
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)
        self._orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self._shipping = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)

    async def recall(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """Cancel the pick job and the shipment."""
        id = purchase.order.order_id
        with ignore_reasons("ALREADY_PACKED"):  # a parcel that has not left can be unpacked
            await self._dispatcher.cancel_job(id, deadline)
        request = shipping_pb2.CancelShipmentRequest(shipment_id=id)
        await call_peer(self._shipping.CancelShipment, request, deadline.left_ms())
        return Succeeded()

    async def restock(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """Return the sold items to the warehouses that they came from.

        A reservation remembers those for a day. A pick job may wait longer, and RECALL has made
        its picks final, so they decide if the order was routed. Refunded units are not restocked.
        """
        id = purchase.order.order_id
        picks = await self._dispatcher.find_picks(id, deadline)
        is_routed = any(pick.warehouse_id != DEFAULT_WAREHOUSE for pick in picks)
        picks = picks if is_routed else [Pick(lines=lines_of(purchase.order))]
        get = order_pb2.GetOrderRequest(order_id=id)
        drop_refunded_units(await call_peer(self._orders.GetOrder, get, deadline.left_ms()), picks)
        if is_routed:
            requests = [
                _build_receipt(line, f"{id}:restock:{number}", warehouse_id=pick.warehouse_id)
                for number, pick in enumerate(picks)
                for line in pick.lines
            ]
        else:
            lines = picks[0].lines
            requests = [_build_receipt(line, f"{id}:restock", reservation_id=id) for line in lines]
        receive = partial(call_peer, self._stock.Receive, timeout_ms=deadline.left_ms())
        await for_each(requests, receive, RESTOCK_CONCURRENCY)
        return Succeeded()

    async def cancel(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """Mark the order cancelled."""
        request = order_pb2.AdvanceRequest(
            order_id=purchase.order.order_id,
            state=order_pb2.ORDER_STATE_CANCELLED,
            fulfilment_state=order_pb2.FULFILMENT_STATE_CANCELLED,
        )
        await call_peer(self._orders.Advance, request, deadline.left_ms())
        return Succeeded()

    async def repay(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """Void or refund every payment, and record which on the order.

        Once any money was captured, the whole order counts as paid and refunded, except for what
        staff have paid by hand, and for disputed payments, which the provider refuses to refund.
        A declined refund is raised only after the other cards are repaid and the order is told.
        """
        order, restarts = purchase.order, purchase.log.restarts
        if not isinstance(voided := await self._paying.void(purchase, deadline), Succeeded):
            return voided
        # The provider's refusal of a request id is final, so an operator's retry needs a new one.
        request_id = f"{order.order_id}:repay" + (f":{restarts}" if restarts else "")
        get_order = order_pb2.GetOrderRequest(order_id=order.order_id)
        settled = list_paid_by_hand(
            await call_peer(self._orders.GetOrder, get_order, deadline.left_ms())
        )
        was_captured, updates = False, []
        refusal: PeerFailed | None = None
        for share in payments_of(order):
            id = share.payment_id
            get = payment_pb2.GetPaymentRequest(payment_id=id)
            payment = await call_peer(self._payments.SyncPayment, get, deadline.left_ms())
            captured = read_amount(order, payment.captured)
            was_captured |= bool(captured.nanos)
            if payment.state == payment_pb2.PAYMENT_STATE_DISPUTED:
                continue
            parts = (read_amount(order, each.amount) for each in settled if each.payment_id == id)
            by_hand = total(captured.currency_code, parts)
            if (due := captured - read_amount(order, payment.refunded) - by_hand).nanos > 0:
                amount = as_message(due) if by_hand.nanos else None
                refund = payment_pb2.RefundRequest(
                    payment_id=id, request_id=request_id, amount=amount
                )
                try:
                    await call_peer(self._payments.Refund, refund, deadline.left_ms())
                except PeerFailed as error:
                    if error.code not in PERMANENT_CODES:
                        raise
                    refusal = error
                    continue
            if (repaid := read_amount(order, share.amount) - by_hand).nanos > 0:
                refunded = order_pb2.PaymentShare(payment_id=id, amount=as_message(repaid))
                updates.append(order_pb2.AdvanceRequest(refunded=refunded))
        if refusal is not None:
            paid = order_pb2.AdvanceRequest(payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED)
            declined = order_pb2.AdvanceRequest(cancellation_refund_declined=True)
            await self._advance(order.order_id, [paid, *updates, declined], deadline)
            raise refusal
        if not was_captured:
            updates = [order_pb2.AdvanceRequest(payment_state=order_pb2.ORDER_PAYMENT_STATE_VOIDED)]
        await self._advance(order.order_id, updates, deadline)
        return Succeeded()

    async def record_paid_by_hand(self, purchase: Purchase, deadline: Deadline) -> None:
        """Tell the order that staff have paid what `repay` could not.

        The payments are synchronized first: staff may have used the provider's dashboard.
        """
        order, uncaptured = purchase.order, []
        for share in payments_of(order):
            get = payment_pb2.GetPaymentRequest(payment_id=share.payment_id)
            payment = await call_peer(self._payments.SyncPayment, get, deadline.left_ms())
            if not read_amount(order, payment.captured).nanos:
                uncaptured.append(order_pb2.AdvanceRequest(refunded=share))
        if len(uncaptured) < len(payments_of(order)):
            paid = order_pb2.AdvanceRequest(payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED)
            settled = order_pb2.AdvanceRequest(paid_by_hand=True)
            await self._advance(order.order_id, [paid, *uncaptured, settled], deadline)

    async def _advance(
        self, order_id: str, updates: list[order_pb2.AdvanceRequest], deadline: Deadline
    ) -> None:
        for request in updates:
            request.order_id = order_id
            with ignore_reasons("ILLEGAL_TRANSITION"):  # another caller has advanced the order
                await call_peer(self._orders.Advance, request, deadline.left_ms())


def _build_receipt(line: Line, request_id: str, **origin: str) -> inventory_pb2.ReceiveRequest:
    return inventory_pb2.ReceiveRequest(
        product_id=line.product_id, quantity=line.quantity, request_id=request_id, **origin
    )
