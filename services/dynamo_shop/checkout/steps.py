"""Execute saga steps as RPCs and translate the responses to saga events.

A permanent error becomes Refused. Any other error becomes Failed, and the step is retried. Request
ids derive from the order id and are the same in every attempt, except for CLEAR.
"""

import hashlib
from collections.abc import Awaitable, Callable

from dynamo_client import DynamoError
from dynamo_protos.shop import (
    cart_pb2,
    cart_pb2_grpc,
    common_pb2,
    email_pb2,
    email_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
    order_pb2,
    order_pb2_grpc,
    payment_pb2,
    payment_pb2_grpc,
    shipping_pb2,
    shipping_pb2_grpc,
)
from dynamo_shop.checkout.cancelling import CancellationSteps, ignore_illegal_transition
from dynamo_shop.checkout.claims import CartClaims
from dynamo_shop.checkout.purchase import Purchase
from dynamo_shop.checkout.saga import (
    CHALLENGE_MS,
    Challenged,
    Failed,
    Refused,
    SagaEvent,
    SagaStep,
    Succeeded,
)
from dynamo_shop.domain.errors import Indeterminate, PeerFailed, ShopError
from dynamo_shop.domain.recipients import check_email
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import PERMANENT_CODES
from dynamo_shop.runtime.peers import Peers, call_peer

HOLD_MS = CHALLENGE_MS + 300_000
"""Reservation TTL; longer than a saga can take to reach its pivot."""

PaymentState = payment_pb2.PaymentState


class StepExecutor:
    def __init__(self, peers: Peers, claims: CartClaims) -> None:
        self._claims = claims
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)
        self._orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self._shipping = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)
        self._carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        self._mails = peers.stub("email", email_pb2_grpc.EmailServiceStub)
        cancelling = CancellationSteps(peers)
        self._calls: dict[SagaStep, Callable[[Purchase, float], Awaitable[SagaEvent]]] = {
            SagaStep.CLAIM: self._claim,
            SagaStep.RESERVE: self._reserve,
            SagaStep.FRAUD: self._fraud,
            SagaStep.AUTHORIZE: self._authorize,
            SagaStep.TAKE: self._take,
            SagaStep.CONFIRM: self._confirm,
            SagaStep.CAPTURE: self._capture,
            SagaStep.SHIP: self._ship,
            SagaStep.RECORD: self._record,
            SagaStep.CLEAR: self._clear,
            SagaStep.MAIL: self._mail,
            SagaStep.VOID: self._void,
            SagaStep.RELEASE: self._release,
            SagaStep.RECALL: cancelling.recall,
            SagaStep.RESTOCK: cancelling.restock,
            SagaStep.CANCEL: cancelling.cancel,
            SagaStep.REPAY: cancelling.repay,
        }

    async def call(self, step: SagaStep, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        try:
            return await self._calls[step](purchase, timeout_ms)
        except PeerFailed as error:
            if error.code in PERMANENT_CODES:
                return Refused(error.reason)
            return Failed(f"{error.reason}: {error}")

    async def _claim(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        try:
            return await self._claims.claim(purchase, Deadline(timeout_ms))
        except (DynamoError, Indeterminate) as error:
            return Failed(str(error))

    async def _reserve(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        order = purchase.order
        request = inventory_pb2.ReserveRequest(
            reservation_id=order.order_id, lines=_lines(order), ttl_ms=HOLD_MS
        )
        await call_peer(self._stock.Reserve, request, timeout_ms)
        return Succeeded()

    async def _fraud(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        """Approve every purchase: the shop has no fraud service."""
        return Succeeded("approved: there are no rules")

    async def _authorize(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        order, answer = purchase.order, purchase.log.answer
        if answer:
            digest = hashlib.sha256(answer.encode()).hexdigest()[:16]
            confirm = payment_pb2.ConfirmActionRequest(
                payment_id=order.payment_id,
                answer=answer,
                request_id=f"{order.order_id}:answer:{digest}",
            )
            return _to_authorization_event(
                await call_peer(self._payments.ConfirmAction, confirm, timeout_ms)
            )
        intent = payment_pb2.CreateIntentRequest(
            payment_id=order.payment_id,
            order_id=order.order_id,
            amount=order.total,
            card_token=purchase.card_token,
            user_id=order.user_id,
        )
        await call_peer(self._payments.CreateIntent, intent, timeout_ms)
        request = payment_pb2.AuthorizeRequest(
            payment_id=order.payment_id, request_id=f"{order.order_id}:authorize"
        )
        return _to_authorization_event(
            await call_peer(self._payments.Authorize, request, timeout_ms)
        )

    async def _take(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        """Commit the reservation. Only the first attempt checks the cart claim, because a retry may
        follow a commit that succeeded."""
        if purchase.log.answer and purchase.log.entries[-1].attempts == 1:
            try:
                if not await self._claims.is_held_by(purchase, Deadline(timeout_ms)):
                    return Refused("CART_SOLD")
            except (DynamoError, Indeterminate) as error:
                return Failed(str(error))
        request = inventory_pb2.CommitRequest(reservation_id=purchase.order.order_id)
        await call_peer(self._stock.Commit, request, timeout_ms)
        return Succeeded()

    async def _confirm(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        request = order_pb2.ConfirmOrderRequest(order=purchase.order)
        await call_peer(self._orders.ConfirmOrder, request, timeout_ms)
        return Succeeded()

    async def _capture(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        order = purchase.order
        request = payment_pb2.CaptureRequest(
            payment_id=order.payment_id, request_id=f"{order.order_id}:capture"
        )
        with ignore_illegal_transition():
            payment = await call_peer(self._payments.Capture, request, timeout_ms)
            if payment.captured != order.total:
                return Failed("the provider has not answered yet")
            return Succeeded()
        get = payment_pb2.GetPaymentRequest(payment_id=order.payment_id)
        payment = await call_peer(self._payments.GetPayment, get, timeout_ms)
        if payment.captured != order.total:
            return Refused("PAYMENT_VOIDED")
        return Succeeded("already captured by another request")

    async def _ship(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        order = purchase.order
        request = shipping_pb2.CreateShipmentRequest(
            shipment_id=order.order_id, address=order.address, lines=_lines(order)
        )
        shipment = await call_peer(self._shipping.CreateShipment, request, timeout_ms)
        return Succeeded(shipment.tracking_id)

    async def _record(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        """Mark the order paid and shipped, keeping any later state such as delivered."""
        (tracking_id,) = (
            entry.remark for entry in purchase.log.entries if entry.step is SagaStep.SHIP
        )
        request = order_pb2.AdvanceRequest(
            order_id=purchase.order.order_id,
            payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED,
            fulfilment_state=order_pb2.FULFILMENT_STATE_SHIPPED,
            tracking_id=tracking_id,
        )
        with ignore_illegal_transition():
            await call_peer(self._orders.Advance, request, timeout_ms)
            return Succeeded()
        get = order_pb2.GetOrderRequest(order_id=request.order_id)
        order = await call_peer(self._orders.GetOrder, get, timeout_ms)
        if _is_cancelled(order):
            return Refused("ORDER_CANCELLED")
        if order.payment_state != order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED:
            request.ClearField("payment_state")
        if order.fulfilment_state != order_pb2.FULFILMENT_STATE_UNFULFILLED:
            request.ClearField("fulfilment_state")
        with ignore_illegal_transition():
            await call_peer(self._orders.Advance, request, timeout_ms)
            return Succeeded()
        return Failed("the order was changed meanwhile")

    async def _clear(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        """Clear the purchased items. This is idempotent, so each attempt uses a new request id; a
        customer could use a predictable one first and block the step."""
        request = cart_pb2.ClearObservedRequest(
            cart_id=purchase.cart_id,
            context=purchase.cart_context,
            request_id=f"{purchase.order.order_id}:clear:{purchase.log.entries[-1].at_ms}",
        )
        await call_peer(self._carts.ClearObserved, request, timeout_ms)
        return Succeeded()

    async def _mail(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        try:
            check_email("email", purchase.order.email)
        except ShopError:  # An earlier version accepted the address; retrying cannot help.
            return Succeeded("the address is invalid")
        request = email_pb2.SendOrderConfirmationRequest(order=purchase.order)
        try:
            sent = await call_peer(self._mails.SendOrderConfirmation, request, timeout_ms)
        except PeerFailed as error:
            if error.reason != "MAIL_REFUSED":
                raise
            return Succeeded("the mail server refuses the email")
        return Succeeded(sent.message_id)

    async def _void(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        order = purchase.order
        request = payment_pb2.VoidRequest(
            payment_id=order.payment_id, request_id=f"{order.order_id}:void"
        )
        with ignore_illegal_transition():  # an expired purchase with this key may have captured it
            payment = await call_peer(self._payments.Void, request, timeout_ms)
            if payment.pending:
                return Failed("the provider has not answered yet")
        return Succeeded()

    async def _release(self, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        request = inventory_pb2.ReleaseRequest(reservation_id=purchase.order.order_id)
        await call_peer(self._stock.Release, request, timeout_ms)
        return Succeeded()


def _lines(order: order_pb2.Order) -> list[common_pb2.Line]:
    return [
        common_pb2.Line(product_id=line.product_id, quantity=line.quantity) for line in order.lines
    ]


def _is_cancelled(order: order_pb2.Order) -> bool:
    """Return whether the order was cancelled before it shipped."""
    if order.fulfilment_state != order_pb2.FULFILMENT_STATE_UNFULFILLED:
        return order.fulfilment_state == order_pb2.FULFILMENT_STATE_CANCELLED
    is_void = order.payment_state == order_pb2.ORDER_PAYMENT_STATE_VOIDED
    return is_void or order.state == order_pb2.ORDER_STATE_CANCELLED


def _to_authorization_event(payment: payment_pb2.Payment) -> SagaEvent:
    if payment.pending:
        return Failed("the provider has not answered yet")
    match payment.state:
        case payment_pb2.PAYMENT_STATE_AUTHORIZED:
            return Succeeded()
        case payment_pb2.PAYMENT_STATE_REQUIRES_ACTION:
            return Challenged(payment.challenge)
        case payment_pb2.PAYMENT_STATE_DECLINED:
            return Refused(payment.decline_reason or "CARD_DECLINED")
        case state:
            return Refused(f"PAYMENT_{PaymentState.Name(state).removeprefix('PAYMENT_STATE_')}")
