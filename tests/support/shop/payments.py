"""Minimal fake payment and email services."""

from typing import Any

from dynamo_protos.shop import common_pb2, email_pb2, payment_pb2
from dynamo_shop.domain.errors import FailedPrecondition


class FakePayments:
    """Survives crashes. The token `declined` is declined."""

    def __init__(self) -> None:
        self._payments: dict[str, payment_pb2.Payment] = {}
        self._cards: dict[str, str] = {}

    def captured(self) -> dict[str, common_pb2.Money]:
        captured = payment_pb2.PAYMENT_STATE_CAPTURED
        return {id: each.captured for id, each in self._payments.items() if each.state == captured}

    def open(self) -> list[str]:
        """Return the payments that are authorized but neither captured nor voided."""
        authorized = payment_pb2.PAYMENT_STATE_AUTHORIZED
        return [id for id, each in self._payments.items() if each.state == authorized]

    async def PreparePayment(self, request: Any, timeout_ms: float) -> Any:
        return payment_pb2.PreparePaymentResponse()

    async def CreateIntent(self, request: Any, timeout_ms: float) -> payment_pb2.Payment:
        created = payment_pb2.Payment(
            payment_id=request.payment_id,
            state=payment_pb2.PAYMENT_STATE_CREATED,
            amount=request.amount,
        )
        self._cards[request.payment_id] = request.card_token
        return self._payments.setdefault(request.payment_id, created)

    async def Authorize(self, request: Any, timeout_ms: float) -> payment_pb2.Payment:
        payment = self._payments[request.payment_id]
        if payment.state == payment_pb2.PAYMENT_STATE_VOIDED:
            raise FailedPrecondition("PAYMENT_OVER", "it was voided")
        if payment.state == payment_pb2.PAYMENT_STATE_CREATED:
            is_good = self._cards[request.payment_id] != "declined"
            payment.state = (
                payment_pb2.PAYMENT_STATE_AUTHORIZED
                if is_good
                else payment_pb2.PAYMENT_STATE_DECLINED
            )
        return payment

    async def Capture(self, request: Any, timeout_ms: float) -> payment_pb2.Payment:
        payment = self._payments[request.payment_id]
        assert payment.state != payment_pb2.PAYMENT_STATE_VOIDED, "capture after void"
        payment.state = payment_pb2.PAYMENT_STATE_CAPTURED
        payment.captured.CopyFrom(payment.amount)
        return payment

    async def Void(self, request: Any, timeout_ms: float) -> payment_pb2.Payment:
        payment = self._payments.setdefault(request.payment_id, payment_pb2.Payment())
        assert payment.state != payment_pb2.PAYMENT_STATE_CAPTURED, "void after capture"
        payment.state = payment_pb2.PAYMENT_STATE_VOIDED
        return payment


class Mailbox:
    """Counts emails per order."""

    def __init__(self) -> None:
        self.mails: dict[str, int] = {}

    async def SendOrderConfirmation(
        self, request: Any, timeout_ms: float
    ) -> email_pb2.SendOrderConfirmationResponse:
        order_id = request.order.order_id
        self.mails[order_id] = self.mails.get(order_id, 0) + 1
        return email_pb2.SendOrderConfirmationResponse(message_id=order_id)
