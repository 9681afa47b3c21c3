"""The payment service's part of the choreography: capture an order once it is confirmed."""

from dynamo_protos.shop.events_pb2 import Event
from dynamo_protos.shop.order_pb2 import Order, OrderChange, PaymentShare
from dynamo_shop.domain.errors import FailedPrecondition, NotFound
from dynamo_shop.domain.money import from_message
from dynamo_shop.domain.orders import is_cancelled, payments_of
from dynamo_shop.runtime.events import (
    ORDERS,
    PROMPT_PACE_S,
    build_event,
    consume,
    publish,
    read_order_change,
)
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.payment.events import NO_MONEY, PaymentEvent, PaymentStep, Phase
from dynamo_shop.services.payment.logic import ALL
from dynamo_shop.services.payment.processor import PaymentProcessor
from dynamo_shop.util.deadline import Deadline

TIMEOUT_MS = 10_000


class Capturer:
    def __init__(self, host: ServiceHost, payments: PaymentProcessor) -> None:
        self._host, self._payments = host, payments

    async def run(self) -> None:
        kinds = ("order.confirmed",)
        await consume(self._host, ORDERS, "payment", self._on_confirmed, kinds, PROMPT_PACE_S)

    async def _on_confirmed(self, event: Event) -> None:
        order, deadline = read_order_change(event).order, Deadline(TIMEOUT_MS)
        if not order.choreographed or is_cancelled(order):
            return
        kind = "payment.captured"
        for share in payments_of(order):
            if not await self._capture(order, share, deadline):
                kind = "payment.failed"
                break
        id = order.order_id
        outcome = build_event(kind, id, OrderChange(order=order), f"{id}/{kind}")
        await publish(self._host.peers, ORDERS, [outcome], deadline.left_ms())

    async def _capture(self, order: Order, share: PaymentShare, deadline: Deadline) -> bool:
        """Use the request id of the saga's own capture step, so that the two cannot both act."""
        id, now_ms = f"{order.order_id}:capture", self._host.wall_ms()
        command = PaymentEvent(PaymentStep.CAPTURE, Phase.REQUESTED, id, now_ms, NO_MONEY, ALL)
        try:
            payment = await self._payments.execute(
                share.payment_id, command, deadline, will_retry=True
            )
        except FailedPrecondition, NotFound:
            return False
        return payment.captured == from_message("amount", share.amount)
