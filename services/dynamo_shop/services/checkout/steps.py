"""Execute saga steps as RPCs and translate the responses to saga events.

A permanent error becomes Refused. Any other error becomes Failed, and the step is retried. Request
ids derive from the order id and are the same in every attempt, except for CLEAR.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from dynamo_client import DynamoError
from dynamo_protos.shop import (
    cart_pb2,
    cart_pb2_grpc,
    email_pb2,
    email_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
    order_pb2,
    order_pb2_grpc,
    pricing_pb2,
    pricing_pb2_grpc,
)
from dynamo_shop.domain.errors import Indeterminate, PeerFailed, ShopError
from dynamo_shop.domain.orders import is_cancelled, is_paid, is_shipped, lines_of
from dynamo_shop.domain.recipients import check_email
from dynamo_shop.runtime.clients.dispatch import Dispatcher
from dynamo_shop.runtime.failures import PERMANENT_CODES
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.services.checkout.cancelling import CancellationSteps
from dynamo_shop.services.checkout.challenges import OwnChallenges
from dynamo_shop.services.checkout.claims import CartClaims
from dynamo_shop.services.checkout.paying import PaymentSteps
from dynamo_shop.services.checkout.purchase import Purchase, hold_ms_of
from dynamo_shop.services.checkout.saga import (
    Challenged,
    Failed,
    Refused,
    SagaEvent,
    SagaStep,
    Succeeded,
    Waiting,
)
from dynamo_shop.util.concurrency import await_both
from dynamo_shop.util.deadline import Deadline

CLEARED = "the cart is cleared"
"""The stored remark of a CONFIRM that has done CLEAR's work."""
INDEXED = "the order is indexed"
"""The stored remark of a TAKE that has prepared the order."""
INDEX_TIMEOUT_MS = 1_000
"""How long TAKE waits for the order service, whose work is otherwise left to CONFIRM."""


class StepExecutor:
    def __init__(self, peers: Peers, claims: CartClaims, challenges: OwnChallenges) -> None:
        self._claims, self.paying = claims, PaymentSteps(peers)
        self._dispatcher = Dispatcher(peers)
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._pricing = peers.stub("pricing", pricing_pb2_grpc.PricingServiceStub)
        self._orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self._carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        self._mails = peers.stub("email", email_pb2_grpc.EmailServiceStub)
        cancelling = CancellationSteps(peers)
        self._calls: dict[SagaStep, Callable[[Purchase, Deadline], Awaitable[SagaEvent]]] = {
            SagaStep.CLAIM: challenges.claim,
            SagaStep.RESERVE: self._reserve,
            SagaStep.REDEEM: self._redeem,
            SagaStep.FRAUD: self.paying.screen,
            SagaStep.AUTHORIZE: self._authorize,
            SagaStep.TAKE: self._take,
            SagaStep.CONFIRM: self._confirm,
            SagaStep.CLEAR: self._finish_clearing,
            SagaStep.CAPTURE: self._capture,
            SagaStep.SHIP: self._ship,
            SagaStep.RECORD: self._record,
            SagaStep.MAIL: self._mail,
            SagaStep.VOID: self.paying.void,
            SagaStep.DISMISS: self.paying.dismiss,
            SagaStep.UNREDEEM: self._unredeem,
            SagaStep.RELEASE: self._release,
            SagaStep.RECALL: cancelling.recall,
            SagaStep.RESTOCK: cancelling.restock,
            SagaStep.CANCEL: cancelling.cancel,
            SagaStep.REPAY: cancelling.repay,
        }

    async def call(self, step: SagaStep, purchase: Purchase, timeout_ms: float) -> SagaEvent:
        try:
            return await self._calls[step](purchase, Deadline(timeout_ms))
        except PeerFailed as error:
            if error.code in PERMANENT_CODES:
                return Refused(error.reason)
            return Failed(f"{error.reason}: {error}")
        except (DynamoError, Indeterminate) as error:
            return Failed(str(error))

    async def find_order(self, purchase: Purchase, deadline: Deadline) -> order_pb2.Order | None:
        with ignore_reasons("NOT_FOUND"):
            return await self._get_order(purchase, deadline)
        return None

    async def clear(
        self, purchase: Purchase, deadline: Deadline, is_first: bool = False
    ) -> SagaEvent:
        """Clear the purchased items. This is idempotent, so each attempt uses a new request id; a
        customer could use a predictable one first and block the step. Only the first attempt
        skips the cart's read, which keeps repeats from adding to the cart's record."""
        request = cart_pb2.ClearObservedRequest(
            cart_id=purchase.cart_id,
            context=purchase.cart_context,
            request_id=f"{purchase.order.order_id}:clear:{purchase.log.entries[-1].at_ms}",
            omit_lines=is_first,
        )
        await call_peer(self._carts.ClearObserved, request, deadline.left_ms())
        return Succeeded()

    async def remove_holds(self, purchase: Purchase, deadline: Deadline) -> None:
        """Count the units that TAKE has sold as shipped. An expired record's timer has done so."""
        with ignore_reasons("NOT_HELD", "RESERVATION_OVER"):
            await self._commit(purchase, deadline.left_ms())

    async def prepare_reservation(self, purchase: Purchase, deadline: Deadline) -> None:
        order = purchase.order
        request = inventory_pb2.ReserveRequest(reservation_id=order.order_id, lines=lines_of(order))
        await call_peer(self._stock.PrepareReservation, request, deadline.left_ms())

    async def _reserve(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """The saga commits only after this step is saved, so a reservation that is committed or
        has other lines belongs to an earlier purchase whose idempotency key has expired."""
        order = purchase.order
        request = inventory_pb2.ReserveRequest(
            reservation_id=order.order_id,
            lines=lines_of(order),
            ttl_ms=hold_ms_of(purchase),
            will_retry=True,
        )
        try:
            reservation = await call_peer(self._stock.Reserve, request, deadline.left_ms())
        except PeerFailed as error:
            if error.field != "reservation_id":
                raise
        else:
            if reservation.state != inventory_pb2.RESERVATION_STATE_COMMITTED:
                return Succeeded()
        return Refused("IDEMPOTENCY_MISMATCH")

    async def _redeem(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        await call_peer(self._pricing.RedeemPromotions, _redemption(purchase), deadline.left_ms())
        return Succeeded()

    async def _unredeem(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        await call_peer(self._pricing.ReleasePromotions, _redemption(purchase), deadline.left_ms())
        return Succeeded()

    async def _authorize(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """A challenged purchase blocked nobody while it waited, so it checks its claim again."""
        if purchase.log.answer and not await self._claims.is_held_by(purchase, deadline):
            return Refused("CART_SOLD")
        event = await self.paying.authorize(purchase, deadline)
        if isinstance(event, Challenged):
            await self._claims.list_under_user(purchase, deadline)
        return event

    async def _take(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """Commit the reservation; the first attempt prepares the order at the same time. A retry
        may come after the reservation's record has expired, so it looks for the order first."""

        async def prepare_order() -> str:
            request = order_pb2.ConfirmOrderRequest(order=purchase.order)
            with suppress(ShopError):  # CONFIRM then indexes it
                await call_peer(self._orders.PrepareOrder, request, INDEX_TIMEOUT_MS)
                return INDEXED
            return ""

        if purchase.log.entries[-1].attempts == 1:
            committing = self._commit(purchase, deadline.left_ms(), keep_holds=True)
            return Succeeded((await await_both(committing, prepare_order()))[1])
        if not await self.find_order(purchase, deadline):
            await self._commit(purchase, deadline.left_ms())
        return Succeeded()

    async def _commit(
        self, purchase: Purchase, timeout_ms: float, keep_holds: bool = False
    ) -> None:
        id = purchase.order.order_id
        request = inventory_pb2.CommitRequest(reservation_id=id, keep_holds=keep_holds)
        await call_peer(self._stock.Commit, request, timeout_ms)

    async def _confirm(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """All three follow the pivot, so the order is stored, the holds are counted as shipped and,
        in the first attempt, the cart is cleared at the same time."""
        take, confirm = purchase.log.entries[-2:]

        async def clear() -> str:
            if confirm.attempts == 1:
                with suppress(ShopError):  # CLEAR repeats it
                    await self.clear(purchase, deadline, is_first=True)
                    return CLEARED
            return ""

        # A rebuild of the index may have removed the row of an order that is late.
        is_prepared = take.remark == INDEXED and confirm.attempts == 1
        request = order_pb2.ConfirmOrderRequest(
            order=purchase.order, will_retry=True, is_prepared=is_prepared
        )

        async def store() -> None:
            confirming = call_peer(self._orders.ConfirmOrder, request, deadline.left_ms())
            await await_both(confirming, self.remove_holds(purchase, deadline))

        _, remark = await await_both(store(), clear())
        return Succeeded(remark)

    async def _finish_clearing(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        if purchase.log.entries[-2].remark == CLEARED:
            return Succeeded()
        return await self.clear(purchase, deadline)

    async def _capture(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        if purchase.log.is_choreographed and is_cancelled(
            await self._get_order(purchase, deadline)
        ):
            return Refused("ORDER_CANCELLED")
        return await self.paying.capture(purchase, deadline)

    async def _ship(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        order = await self._get_order(purchase, deadline)
        if is_cancelled(order):
            return Refused("ORDER_CANCELLED")
        if is_shipped(order) and order.tracking_id:
            return Succeeded(order.tracking_id)
        if tracking_id := await self._dispatcher.dispatch(order, deadline):
            return Succeeded(tracking_id)
        if not is_paid(order):
            paid = order_pb2.AdvanceRequest(
                order_id=order.order_id, payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED
            )
            with ignore_reasons("ILLEGAL_TRANSITION"):
                await call_peer(self._orders.Advance, paid, deadline.left_ms())
        return Waiting("not packed yet")

    async def _record(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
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
        with ignore_reasons("ILLEGAL_TRANSITION"):
            await call_peer(self._orders.Advance, request, deadline.left_ms())
            return Succeeded()
        order = await self._get_order(purchase, deadline)
        if is_cancelled(order):
            return Refused("ORDER_CANCELLED")
        if order.payment_state != order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED:
            request.ClearField("payment_state")
        if order.fulfilment_state != order_pb2.FULFILMENT_STATE_UNFULFILLED:
            request.ClearField("fulfilment_state")
        with ignore_reasons("ILLEGAL_TRANSITION"):
            await call_peer(self._orders.Advance, request, deadline.left_ms())
            return Succeeded()
        return Failed("the order was changed meanwhile")

    async def _mail(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        try:
            check_email("email", purchase.order.email)
        except ShopError:  # An earlier version accepted the address; retrying cannot help.
            return Succeeded("the address is invalid")
        request = email_pb2.SendOrderConfirmationRequest(order=purchase.order)
        with ignore_reasons("MAIL_REFUSED"):
            sent = await call_peer(self._mails.SendOrderConfirmation, request, deadline.left_ms())
            return Succeeded(sent.message_id)
        return Succeeded("the mail server refuses the email")

    async def _release(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        request = inventory_pb2.ReleaseRequest(reservation_id=purchase.order.order_id)
        with ignore_reasons("COMMITTED"):
            await call_peer(self._stock.Release, request, deadline.left_ms())
            return Succeeded()
        return Succeeded("the reservation belongs to an earlier purchase")

    async def _get_order(self, purchase: Purchase, deadline: Deadline) -> order_pb2.Order:
        request = order_pb2.GetOrderRequest(order_id=purchase.order.order_id)
        return await call_peer(self._orders.GetOrder, request, deadline.left_ms())


def _redemption(purchase: Purchase) -> pricing_pb2.RedemptionRequest:
    order = purchase.order
    ids = [each.promotion_id for each in order.breakdown.promotions if each.capped]
    return pricing_pb2.RedemptionRequest(
        order_id=order.order_id, user_id=order.user_id, promotion_ids=ids
    )
