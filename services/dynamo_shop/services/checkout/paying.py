"""Saga steps that screen a purchase and move its money. Each may raise PeerFailed."""

import hashlib
from contextlib import suppress
from copy import copy

from dynamo_protos.shop import (
    fraud_pb2,
    fraud_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
    payment_pb2,
    payment_pb2_grpc,
)
from dynamo_protos.shop.order_pb2 import PaymentShare
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.domain.orders import payments_of
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.services.checkout.purchase import Purchase, hold_ms_of
from dynamo_shop.services.checkout.saga import (
    REVIEW_MS,
    Challenged,
    Failed,
    Refused,
    SagaEvent,
    SagaStep,
    Succeeded,
    Waiting,
)
from dynamo_shop.util.deadline import Deadline

VERIFY = "approved with 3-D Secure"
"""The fraud step's stored remark when the authorization must be challenged."""
DECLINE_TIMEOUT_MS = 500
UNANSWERED = Failed("the provider has not answered yet")


class PaymentSteps:
    def __init__(self, peers: Peers) -> None:
        self._has_fraud = not peers.missing("fraud")
        self._fraud = peers.stub("fraud", fraud_pb2_grpc.FraudServiceStub)
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)

    async def prepare_screening(self, purchase: Purchase, deadline: Deadline) -> None:
        if self._has_fraud:
            await call_peer(self._fraud.PrepareEvaluation, _describe(purchase), deadline.left_ms())

    async def screen(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        if not self._has_fraud and not purchase.log.is_reviewed:
            return Succeeded("approved: there is no fraud service")
        request = _describe(purchase)
        match (await call_peer(self._fraud.Evaluate, request, deadline.left_ms())).action:
            case fraud_pb2.FRAUD_ACTION_APPROVE:
                return Succeeded("approved")
            case fraud_pb2.FRAUD_ACTION_VERIFY:
                return Succeeded(VERIFY)
            case fraud_pb2.FRAUD_ACTION_REVIEW:
                if not purchase.log.is_reviewed:
                    extend = inventory_pb2.ExtendRequest(
                        reservation_id=request.order_id, ttl_ms=REVIEW_MS + hold_ms_of(purchase)
                    )
                    await call_peer(self._stock.Extend, extend, deadline.left_ms())
                return Waiting("in manual review")
        return Refused("FRAUD_BLOCKED")

    async def dismiss(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """Take a failed purchase out of the review queue."""
        request = fraud_pb2.DecideRequest(
            order_id=purchase.order.order_id, decided_by="checkout", note=purchase.log.reason
        )
        with ignore_reasons("NOT_FOUND", "ALREADY_DECIDED", "PEER_MISSING"):
            await call_peer(self._fraud.Decide, request, deadline.left_ms())
        return Succeeded()

    async def prepare(self, purchase: Purchase, deadline: Deadline) -> None:
        """Have the cards checked while the earlier steps run."""
        order = purchase.order
        for share, token in zip(payments_of(order), purchase.card_tokens, strict=False):
            intent = payment_pb2.CreateIntentRequest(
                payment_id=share.payment_id, card_token=token, user_id=order.user_id
            )
            await call_peer(self._payments.PreparePayment, intent, deadline.left_ms())

    async def authorize(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """Authorize the cards in order, stopping at the first that is declined or challenged."""
        order = purchase.order
        if not (shares := payments_of(order)):
            # Use up the payment id, so that a purchase that reuses the key fails at this step.
            return await self._void([order.payment_id], order.order_id, deadline)
        for share, token in zip(shares, purchase.card_tokens, strict=False):
            payment = await self._authorize_share(purchase, share, token, deadline)
            if payment.pending:
                return UNANSWERED
            match payment.state:
                case payment_pb2.PAYMENT_STATE_AUTHORIZED:
                    continue
                case payment_pb2.PAYMENT_STATE_REQUIRES_ACTION:
                    return Challenged(payment.challenge, share.payment_id)
                case payment_pb2.PAYMENT_STATE_DECLINED:
                    await self._record_decline(purchase)
                    return Refused(payment.decline_reason or "CARD_DECLINED")
            return Refused(payment_pb2.PaymentState.Name(payment.state).replace("_STATE", ""))
        return Succeeded()

    async def capture(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        order, remark = purchase.order, ""
        for share in payments_of(order):
            request = payment_pb2.CaptureRequest(
                payment_id=share.payment_id, request_id=f"{order.order_id}:capture"
            )
            with ignore_reasons("ILLEGAL_TRANSITION"):
                payment = await call_peer(self._payments.Capture, request, deadline.left_ms())
                if payment.captured != share.amount:
                    return UNANSWERED
                continue
            get = payment_pb2.GetPaymentRequest(payment_id=share.payment_id)
            payment = await call_peer(self._payments.GetPayment, get, deadline.left_ms())
            if payment.captured != share.amount:
                return Refused("PAYMENT_VOIDED")
            remark = "already captured by another request"
        return Succeeded(remark)

    async def void(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """Void every payment that is not captured, including those that do not exist yet."""
        ids = [share.payment_id for share in payments_of(purchase.order)]
        return await self._void(ids, purchase.order.order_id, deadline)

    async def _void(self, payment_ids: list[str], order_id: str, deadline: Deadline) -> SagaEvent:
        for id in payment_ids:
            request = payment_pb2.VoidRequest(payment_id=id, request_id=f"{order_id}:void")
            with ignore_reasons("ILLEGAL_TRANSITION"):
                if (await call_peer(self._payments.Void, request, deadline.left_ms())).pending:
                    return UNANSWERED
        return Succeeded()

    async def _authorize_share(
        self, purchase: Purchase, share: PaymentShare, token: str, deadline: Deadline
    ) -> payment_pb2.Payment:
        order, log, id = purchase.order, purchase.log, share.payment_id
        if log.answer and id == (log.challenge_id or order.payment_id):
            digest = hashlib.sha256(log.answer.encode()).hexdigest()[:16]
            confirm = payment_pb2.ConfirmActionRequest(
                payment_id=id, answer=log.answer, request_id=f"{order.order_id}:answer:{digest}"
            )
            return await call_peer(self._payments.ConfirmAction, confirm, deadline.left_ms())
        intent = payment_pb2.CreateIntentRequest(
            payment_id=id,
            order_id=order.order_id,
            amount=share.amount,
            card_token=token,
            user_id=order.user_id,
            authorize_request_id=f"{order.order_id}:authorize",
            require_challenge=any(
                entry.step is SagaStep.FRAUD and entry.remark == VERIFY for entry in log.entries
            ),
            will_retry=True,
        )
        payment = await call_peer(self._payments.CreateIntent, intent, deadline.left_ms())
        if payment.state == payment_pb2.PAYMENT_STATE_CREATED:  # an earlier release only creates
            request = payment_pb2.AuthorizeRequest(
                payment_id=id, request_id=intent.authorize_request_id
            )
            payment = await call_peer(self._payments.Authorize, request, deadline.left_ms())
        return payment

    async def _record_decline(self, purchase: Purchase) -> None:
        if self._has_fraud:
            with suppress(ShopError):  # a lost signal must not delay the compensation
                await call_peer(self._fraud.RecordDecline, _describe(purchase), DECLINE_TIMEOUT_MS)


def _describe(purchase: Purchase) -> fraud_pb2.EvaluateRequest:
    order, request = purchase.order, copy(purchase.signals)
    request.order_id, request.user_id, request.email = order.order_id, order.user_id, order.email
    request.total.CopyFrom(order.total)
    request.address.CopyFrom(order.address)
    request.card_fingerprint = request.card_fingerprint or purchase.card_tokens[0]
    request.units = sum(line.quantity for line in order.lines)
    return request
