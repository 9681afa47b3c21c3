"""Report a payment's refunds to its order, which finds those that a restore has lost."""

import hashlib

from dynamo_protos.shop.order_pb2 import AdvanceRequest, PaymentShare, SentRefund
from dynamo_protos.shop.payment_pb2 import Discrepancy
from dynamo_shop.domain.money import as_message
from dynamo_shop.runtime.clients.order_updates import OrderUpdates
from dynamo_shop.services.payment.events import OPEN, PaymentStep, Phase
from dynamo_shop.services.payment.logic import Payment, PaymentState
from dynamo_shop.services.payment.reconciliation import ORDER_STATES
from dynamo_shop.services.payment.restores.discrepancies import ADOPTED_REFUND, Discrepancies
from dynamo_shop.util.deadline import Deadline


class RefundReports:
    """Every method may raise ShopError or DynamoError."""

    def __init__(self, orders: OrderUpdates, discrepancies: Discrepancies) -> None:
        self._orders, self._discrepancies = orders, discrepancies

    async def send(self, id: str, payment: Payment, deadline: Deadline) -> None:
        order_id, sent = payment.intent.order_id, _list_sent(id, payment)
        if not (order_id and sent):
            return
        report = AdvanceRequest(order_id=order_id, sent_refunds=sent)
        if payment.refunded.nanos:
            partly = ORDER_STATES[PaymentState.PARTIALLY_REFUNDED]
            report.payment_state = ORDER_STATES.get(payment.state, partly)
            report.refunded.CopyFrom(
                PaymentShare(payment_id=id, amount=as_message(payment.refunded))
            )
        for lost in await self._orders.record_refunds(report, deadline):
            if lost in sent and lost.HasField("amount"):
                await self._list_if_only_order_lost(payment, lost, deadline)

    async def resolve(self, found: Discrepancy, deadline: Deadline) -> None:
        """Tell the order that staff have nothing more to enter for a lost refund."""
        if found.kind == ADOPTED_REFUND and found.order_id:
            lost = SentRefund(
                payment_id=found.payment_id,
                request_id=found.request_id,
                amount=found.amount,
                is_resolved=True,
            )
            report = AdvanceRequest(order_id=found.order_id, sent_refunds=[lost])
            await self._orders.record_refunds(report, deadline)

    async def _list_if_only_order_lost(
        self, payment: Payment, lost: SentRefund, deadline: Deadline
    ) -> None:
        event = payment.requests[lost.request_id].first_event
        if listed := await self._discrepancies.find_refund(
            lost.payment_id, lost.request_id, deadline
        ):
            if listed.is_closed:  # the order was restored once more
                await self.resolve(listed, deadline)
            return
        digest = hashlib.sha256(f"{lost.payment_id}/{lost.request_id}".encode()).hexdigest()
        await self._discrepancies.add(
            ADOPTED_REFUND,
            f"refund-{digest[:16]}",
            event.amount,
            deadline,
            payment_id=lost.payment_id,
            order_id=payment.intent.order_id,
            request_id=lost.request_id,
        )


def _list_sent(id: str, payment: Payment) -> list[SentRefund]:
    return [
        SentRefund(
            payment_id=id,
            request_id=event.request_id,
            amount=as_message(event.amount) if phase is Phase.SUCCEEDED else None,
        )
        for event, phase, _ in payment.requests.values()
        if event.step is PaymentStep.REFUND and phase not in OPEN
    ]
