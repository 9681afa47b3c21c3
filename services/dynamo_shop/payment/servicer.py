"""The methods of `shop.v1.PaymentService`: parse, fulfil a wish, render. No rule is here."""

import asyncio
from typing import TypeAlias

from dynamo_protos.shop import payment_pb2, payment_pb2_grpc, vault_pb2, vault_pb2_grpc
from dynamo_shop.domain.errors import NotThere
from dynamo_shop.domain.ids import check_answer, check_id
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.payment.events import NO_MONEY, OPEN, Event, Intent, Phase, Step
from dynamo_shop.payment.logic import ALL, Payment, State
from dynamo_shop.payment.processor import PAYMENTS, Payments
from dynamo_shop.payment.provider_client import ProviderOverGrpc
from dynamo_shop.runtime.calls import changes, reads
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import asked
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.store.timers import ALARMS

RING_INTERVAL_S = 5.0
"""Between two looks for what callers have left. Raising it: it stays open for longer."""


Request: TypeAlias = (
    payment_pb2.AuthorizeRequest
    | payment_pb2.ConfirmActionRequest
    | payment_pb2.CaptureRequest
    | payment_pb2.VoidRequest
    | payment_pb2.RefundRequest
)


class PaymentService(payment_pb2_grpc.PaymentServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._vault: vault_pb2_grpc.VaultServiceAsyncStub = host.peers.stub(
            "vault", vault_pb2_grpc.VaultServiceStub
        )
        self._provider = ProviderOverGrpc(host.peers)
        self._payments = Payments(host, self._provider)
        self._streams = self._payments.streams

    @changes
    async def CreateIntent(
        self, request: payment_pb2.CreateIntentRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        """A payment, of a card that the vault has."""
        check_id("payment_id", request.payment_id)
        if request.order_id:
            check_id("order_id", request.order_id)
        amount, until = from_message("amount", request.amount), Deadline(timeout_ms)
        describe = vault_pb2.DescribeRequest(card_token=request.card_token)
        card, _ = await asyncio.gather(
            asked(self._vault.Describe, describe, until.left_ms()),
            self._payments.watched(request.payment_id, until),
        )
        intent = Intent(request.order_id, card.card_token, card.last_four)
        wish = Event(Step.CREATE, Phase.SUCCEEDED, "", self._wall_ms(), amount, "", intent)
        payment = await self._payments.fulfilled(request.payment_id, wish, until)
        return _rendered(request.payment_id, payment)

    @changes
    async def Authorize(
        self, request: payment_pb2.AuthorizeRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        """The amount set aside."""
        return await self._done(Step.AUTHORIZE, request, NO_MONEY, ALL, timeout_ms)

    @changes
    async def ConfirmAction(
        self, request: payment_pb2.ConfirmActionRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        """The answer to a challenge."""
        check_answer("answer", request.answer)
        return await self._done(Step.CONFIRM, request, NO_MONEY, request.answer, timeout_ms)

    @changes
    async def Capture(
        self, request: payment_pb2.CaptureRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        """Money taken."""
        return await self._done(Step.CAPTURE, request, *_amount(request), timeout_ms)

    @changes
    async def Void(
        self, request: payment_pb2.VoidRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        """Nothing set aside, now or later."""
        return await self._done(Step.VOID, request, NO_MONEY, ALL, timeout_ms)

    @changes
    async def Refund(
        self, request: payment_pb2.RefundRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        """Money paid back."""
        return await self._done(Step.REFUND, request, *_amount(request), timeout_ms)

    @reads
    async def GetPayment(
        self, request: payment_pb2.GetPaymentRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        """What all events say."""
        check_id("payment_id", request.payment_id)
        payment = await self._streams.load(request.payment_id, timeout_ms)
        if payment.state is State.NONE:
            raise NotThere(f"there is no payment {request.payment_id!r}")
        return _rendered(request.payment_id, payment)

    @reads
    async def ListEvents(
        self, request: payment_pb2.ListEventsRequest, timeout_ms: float
    ) -> payment_pb2.ListEventsResponse:
        """All events."""
        check_id("payment_id", request.payment_id)
        events = await self._streams.events(request.payment_id, timeout_ms)
        shown = [_event(number, event) for number, event in enumerate(events, 1)]
        return payment_pb2.ListEventsResponse(events=shown)

    @changes
    async def Notify(
        self, request: payment_pb2.NotifyRequest, timeout_ms: float
    ) -> payment_pb2.NotifyResponse:
        """The provider has done something: an answer that was lost, or one of its own accord."""
        check_id("payment_id", request.payment_id)
        id, until = request.payment_id, Deadline(timeout_ms)
        if request.kind == "dispute":
            wish = await self._dispute(request, until)
        else:
            request_id = request.key.removeprefix(f"{id}/")
            known = self._streams.guess(id).requests.get(request_id)
            if known is None or known.phase in OPEN:
                known = (await self._streams.load(id, until.left_ms())).requests.get(request_id)
            wish = known.asked if known and known.phase in OPEN else None
        if wish is not None:
            await self._payments.fulfilled(id, wish, until)
        return payment_pb2.NotifyResponse()

    async def work(self) -> None:
        """End what callers have left open, and let expire what nobody goes on with."""
        await self._payments.alarms.watch(self._payments.look, RING_INTERVAL_S)

    async def _dispute(self, request: payment_pb2.NotifyRequest, until: Deadline) -> Event | None:
        """A dispute, if the provider's ledger has it."""
        entry = await self._provider.entry(request.entry, until.left_ms())
        if entry is None or (entry.kind, entry.payment_id) != ("dispute", request.payment_id):
            return None
        amount, id = from_message("amount", entry.amount), f"(entry {entry.entry})"
        return Event(Step.DISPUTE, Phase.SUCCEEDED, id, self._wall_ms(), amount)

    async def _done(
        self,
        step: Step,
        request: Request,
        amount: Money,
        remark: str,
        timeout_ms: float,
    ) -> payment_pb2.Payment:
        check_id("payment_id", request.payment_id)
        check_id("request_id", request.request_id)
        wish = Event(step, Phase.REQUESTED, request.request_id, self._wall_ms(), amount, remark)
        payment = await self._payments.fulfilled(request.payment_id, wish, Deadline(timeout_ms))
        return _rendered(request.payment_id, payment)


def _amount(request: payment_pb2.CaptureRequest | payment_pb2.RefundRequest) -> tuple[Money, str]:
    """An amount and nothing beside it, or all."""
    if not request.HasField("amount"):
        return NO_MONEY, ALL
    return from_message("amount", request.amount), ""


def _rendered(payment_id: str, payment: Payment) -> payment_pb2.Payment:
    told = payment_pb2.Payment(
        payment_id=payment_id,
        order_id=payment.intent.order_id,
        state=payment_pb2.PaymentState.Value(f"PAYMENT_STATE_{payment.state}"),
        challenge=payment.remark if payment.state is State.REQUIRES_ACTION else "",
        decline_reason=payment.remark if payment.state is State.DECLINED else "",
        pending=payment.open is not None,
    )
    if payment.amount != NO_MONEY:
        told.amount.CopyFrom(as_message(payment.amount))
        told.captured.CopyFrom(as_message(payment.captured))
        told.refunded.CopyFrom(as_message(payment.refunded))
    return told


def _event(number: int, event: Event) -> payment_pb2.PaymentEvent:
    return payment_pb2.PaymentEvent(
        sequence=number,
        kind=event.kind,
        amount=None if event.amount == NO_MONEY else as_message(event.amount),
        request_id=event.request_id,
        at_ms=event.at_ms,
        remark=event.remark,
    )


SERVICE = Service(
    name="payment",
    grpc_names=("shop.v1.PaymentService",),
    needs=("provider", "vault"),
    make=PaymentService,
    register=payment_pb2_grpc.add_PaymentServiceServicer_to_server,
    tables=(PAYMENTS, ALARMS),
    work=PaymentService.work,
)
