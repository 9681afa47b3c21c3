"""The steps of a saga as calls of the other services, and their answers as its events.

answer                                  -> Succeeded, Challenged, Refused(reason)
what a service will never do            -> Refused(its reason)
no answer, no quorum, too busy, …       -> Failed: nobody knows, ask again with the same key

Each request has a name made of the order's id, the same at every attempt but for CLEAR.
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
from dynamo_shop.checkout.cancelling import Cancelling, where_legal
from dynamo_shop.checkout.claims import Claims
from dynamo_shop.checkout.purchase import Purchase
from dynamo_shop.checkout.saga import (
    CHALLENGE_MS,
    Challenged,
    Event,
    Failed,
    Refused,
    Step,
    Succeeded,
)
from dynamo_shop.domain.errors import PeerFailed, ShopError, Unsettled
from dynamo_shop.domain.recipients import check_email
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import REFUSALS
from dynamo_shop.runtime.peers import Peers, asked

HOLD_MS = CHALLENGE_MS + 300_000
"""Longer than a saga may take before its pivot; then goods that it left held come back."""

PaymentState = payment_pb2.PaymentState


class Steps:
    """Calls whoever takes part."""

    def __init__(self, peers: Peers, claims: Claims) -> None:
        self._claims = claims
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)
        self._orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self._shipping = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)
        self._carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        self._mails = peers.stub("email", email_pb2_grpc.EmailServiceStub)
        cancelling = Cancelling(peers)
        self._calls: dict[Step, Callable[[Purchase, float], Awaitable[Event]]] = {
            Step.CLAIM: self._claim,
            Step.RESERVE: self._reserve,
            Step.FRAUD: self._fraud,
            Step.AUTHORIZE: self._authorize,
            Step.TAKE: self._take,
            Step.CONFIRM: self._confirm,
            Step.CAPTURE: self._capture,
            Step.SHIP: self._ship,
            Step.RECORD: self._record,
            Step.CLEAR: self._clear,
            Step.MAIL: self._mail,
            Step.VOID: self._void,
            Step.RELEASE: self._release,
            Step.RECALL: cancelling.recall,
            Step.RESTOCK: cancelling.restock,
            Step.CANCEL: cancelling.cancel,
            Step.REPAY: cancelling.repay,
        }

    async def call(self, step: Step, purchase: Purchase, timeout_ms: float) -> Event:
        """Have a step done, now or before."""
        try:
            return await self._calls[step](purchase, timeout_ms)
        except PeerFailed as error:
            if error.code in REFUSALS:
                return Refused(error.reason)
            return Failed(f"{error.reason}: {error}")

    async def _claim(self, purchase: Purchase, timeout_ms: float) -> Event:
        try:
            return await self._claims.claim(purchase, Deadline(timeout_ms))
        except (DynamoError, Unsettled) as error:
            return Failed(str(error))

    async def _reserve(self, purchase: Purchase, timeout_ms: float) -> Event:
        order = purchase.order
        request = inventory_pb2.ReserveRequest(
            reservation_id=order.order_id, lines=_lines(order), ttl_ms=HOLD_MS
        )
        await asked(self._stock.Reserve, request, timeout_ms)
        return Succeeded()

    async def _fraud(self, purchase: Purchase, timeout_ms: float) -> Event:
        """The place of a fraud service; until there is one its only rule is to approve."""
        return Succeeded("approved: there are no rules")

    async def _authorize(self, purchase: Purchase, timeout_ms: float) -> Event:
        order, answer = purchase.order, purchase.log.answer
        if answer:
            named = hashlib.sha256(answer.encode()).hexdigest()[:16]
            confirm = payment_pb2.ConfirmActionRequest(
                payment_id=order.payment_id,
                answer=answer,
                request_id=f"{order.order_id}:answer:{named}",
            )
            return _authorized(await asked(self._payments.ConfirmAction, confirm, timeout_ms))
        intent = payment_pb2.CreateIntentRequest(
            payment_id=order.payment_id,
            order_id=order.order_id,
            amount=order.total,
            card_token=purchase.card_token,
        )
        await asked(self._payments.CreateIntent, intent, timeout_ms)
        request = payment_pb2.AuthorizeRequest(
            payment_id=order.payment_id, request_id=f"{order.order_id}:authorize"
        )
        return _authorized(await asked(self._payments.Authorize, request, timeout_ms))

    async def _take(self, purchase: Purchase, timeout_ms: float) -> Event:
        """The goods are sold. Only the first attempt may find the cart claimed by another purchase:
        a later one may repeat what was done."""
        if purchase.log.answer and purchase.log.entries[-1].attempts == 1:
            try:
                if not await self._claims.has(purchase, Deadline(timeout_ms)):
                    return Refused("CART_SOLD")
            except (DynamoError, Unsettled) as error:
                return Failed(str(error))
        request = inventory_pb2.CommitRequest(reservation_id=purchase.order.order_id)
        await asked(self._stock.Commit, request, timeout_ms)
        return Succeeded()

    async def _confirm(self, purchase: Purchase, timeout_ms: float) -> Event:
        request = order_pb2.ConfirmOrderRequest(order=purchase.order)
        await asked(self._orders.ConfirmOrder, request, timeout_ms)
        return Succeeded()

    async def _capture(self, purchase: Purchase, timeout_ms: float) -> Event:
        order = purchase.order
        request = payment_pb2.CaptureRequest(
            payment_id=order.payment_id, request_id=f"{order.order_id}:capture"
        )
        with where_legal():
            payment = await asked(self._payments.Capture, request, timeout_ms)
            if payment.captured != order.total:
                return Failed("the provider has not answered yet")
            return Succeeded()
        get = payment_pb2.GetPaymentRequest(payment_id=order.payment_id)
        payment = await asked(self._payments.GetPayment, get, timeout_ms)
        if payment.captured != order.total:
            return Refused("PAYMENT_VOIDED")
        return Succeeded("somebody else has captured it")

    async def _ship(self, purchase: Purchase, timeout_ms: float) -> Event:
        order = purchase.order
        request = shipping_pb2.CreateShipmentRequest(
            shipment_id=order.order_id, address=order.address, lines=_lines(order)
        )
        shipment = await asked(self._shipping.CreateShipment, request, timeout_ms)
        return Succeeded(shipment.tracking_id)

    async def _record(self, purchase: Purchase, timeout_ms: float) -> Event:
        """The order learns that it is paid and sent. Where an earlier attempt has told it, it may
        have been delivered or paid back since, and does not go back."""
        (tracking_id,) = (entry.remark for entry in purchase.log.entries if entry.step is Step.SHIP)
        request = order_pb2.AdvanceRequest(
            order_id=purchase.order.order_id,
            payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED,
            fulfilment_state=order_pb2.FULFILMENT_STATE_SHIPPED,
            tracking_id=tracking_id,
        )
        with where_legal():
            await asked(self._orders.Advance, request, timeout_ms)
            return Succeeded()
        get = order_pb2.GetOrderRequest(order_id=request.order_id)
        order = await asked(self._orders.GetOrder, get, timeout_ms)
        if _is_called_off(order):
            return Refused("ORDER_CANCELLED")
        if order.payment_state != order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED:
            request.ClearField("payment_state")
        if order.fulfilment_state != order_pb2.FULFILMENT_STATE_UNFULFILLED:
            request.ClearField("fulfilment_state")
        with where_legal():
            await asked(self._orders.Advance, request, timeout_ms)
            return Succeeded()
        return Failed("the order was changed meanwhile")

    async def _clear(self, purchase: Purchase, timeout_ms: float) -> Event:
        """Clearing twice does no harm, so each attempt has a name of its own: a customer chooses
        names in his cart too, and could take one that he foresees."""
        request = cart_pb2.ClearObservedRequest(
            cart_id=purchase.cart_id,
            context=purchase.cart_context,
            request_id=f"{purchase.order.order_id}:clear:{purchase.log.entries[-1].at_ms}",
        )
        await asked(self._carts.ClearObserved, request, timeout_ms)
        return Succeeded()

    async def _mail(self, purchase: Purchase, timeout_ms: float) -> Event:
        try:
            check_email("email", purchase.order.email)
        except ShopError:  # An earlier version accepted the address; retrying cannot help.
            return Succeeded("the address is invalid")
        request = email_pb2.SendOrderConfirmationRequest(order=purchase.order)
        try:
            sent = await asked(self._mails.SendOrderConfirmation, request, timeout_ms)
        except PeerFailed as error:
            if error.reason != "MAIL_REFUSED":
                raise
            return Succeeded("the mail server refuses the address")
        return Succeeded(sent.message_id)

    async def _void(self, purchase: Purchase, timeout_ms: float) -> Event:
        order = purchase.order
        request = payment_pb2.VoidRequest(
            payment_id=order.payment_id, request_id=f"{order.order_id}:void"
        )
        with where_legal():  # else a forgotten purchase of the same key has captured it
            payment = await asked(self._payments.Void, request, timeout_ms)
            if payment.pending:
                return Failed("the provider has not answered yet")
        return Succeeded()

    async def _release(self, purchase: Purchase, timeout_ms: float) -> Event:
        request = inventory_pb2.ReleaseRequest(reservation_id=purchase.order.order_id)
        await asked(self._stock.Release, request, timeout_ms)
        return Succeeded()


def _lines(order: order_pb2.Order) -> list[common_pb2.Line]:
    return [
        common_pb2.Line(product_id=line.product_id, quantity=line.quantity) for line in order.lines
    ]


def _is_called_off(order: order_pb2.Order) -> bool:
    """Whether an order that was not sent never will be."""
    if order.fulfilment_state != order_pb2.FULFILMENT_STATE_UNFULFILLED:
        return order.fulfilment_state == order_pb2.FULFILMENT_STATE_CANCELLED
    is_void = order.payment_state == order_pb2.ORDER_PAYMENT_STATE_VOIDED
    return is_void or order.state == order_pb2.ORDER_STATE_CANCELLED


def _authorized(payment: payment_pb2.Payment) -> Event:
    """What an authorization came to."""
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
