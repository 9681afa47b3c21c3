"""gRPC handlers for `shop.v1.PaymentService`; see payment.proto."""

import asyncio
import os
from contextlib import suppress
from typing import TypeAlias

from dynamo_protos.shop import order_pb2, payment_pb2, payment_pb2_grpc, vault_pb2
from dynamo_shop.domain.errors import FailedPrecondition, NotFound, PeerFailed, ShopError
from dynamo_shop.domain.ids import check_answer, check_id
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.domain.stripe_settings import StripeSettings, read_stripe_settings
from dynamo_shop.runtime.calls import TIMEOUT_MS_MAX, read_rpc, slow_write_rpc, write_rpc
from dynamo_shop.runtime.clients.order_updates import OrderUpdates
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.payment.capturing import Capturer
from dynamo_shop.services.payment.events import (
    NO_MONEY,
    OPEN,
    Intent,
    PaymentEvent,
    PaymentStep,
    Phase,
)
from dynamo_shop.services.payment.logic import ALL, Payment, PaymentState
from dynamo_shop.services.payment.processor import PAYMENTS, TIMER_TIMEOUT_MS, PaymentProcessor
from dynamo_shop.services.payment.provider_client import GrpcProvider, ProviderRouter
from dynamo_shop.services.payment.refund_reports import RefundReports
from dynamo_shop.services.payment.restores.discrepancies import Discrepancies
from dynamo_shop.services.payment.restores.ledger import LedgerSync, build_command
from dynamo_shop.services.payment.restores.sweep import watch_provider
from dynamo_shop.services.payment.stripe.failed_refunds import FailedRefunds
from dynamo_shop.services.payment.stripe.records import STRIPE_RECORDS
from dynamo_shop.services.payment.stripe.servicer import StripeHandlers
from dynamo_shop.services.payment.stripe.sync import StripeSync
from dynamo_shop.store.timers import declare_timers
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import run_together
from dynamo_shop.util.deadline import Deadline

TIMER_POLL_S = 5.0
"""Raising it delays the recovery of abandoned payments."""
ORDER_TIMEOUT_MS = 1_000
"""How long a refund waits for its order. Lowering it leaves more updates to the timer."""
PREPARED_CARDS_MAX, PREPARED_CARD_S = 1024, 3.0
"""Cards that were checked for one payment each. Raising the time lets a purchase that began before
an erasure use the card for longer."""


Request: TypeAlias = (
    payment_pb2.AuthorizeRequest
    | payment_pb2.ConfirmActionRequest
    | payment_pb2.CaptureRequest
    | payment_pb2.VoidRequest
    | payment_pb2.RefundRequest
)


class PaymentService(StripeHandlers):
    def __init__(self, host: ServiceHost, stripe: StripeSettings | None = None) -> None:
        """`stripe` defaults to the environment's settings. Raises CannotServe."""
        super().__init__(host, stripe or read_stripe_settings(os.environ))
        self._wall_ms, self._provider = host.wall_ms, GrpcProvider(host.peers)
        router = ProviderRouter(self._provider, self.stripe.provider if self.stripe else None)
        self._payments = PaymentProcessor(host, router)
        self._streams = self._payments.streams
        self._orders, self._capturer = OrderUpdates(host.peers), Capturer(host, self._payments)
        self._failed_refunds = FailedRefunds(self._records, self._payments, self._orders)
        self._discrepancies = Discrepancies(host, "stripe" if self.stripe else "ledger")
        self._refund_reports = RefundReports(self._orders, self._discrepancies)
        self._ledger = LedgerSync(
            self._provider, self._payments, self._discrepancies, self._execute_and_report
        )
        self._cards = Cache[tuple[str, ...], vault_pb2.Card](PREPARED_CARDS_MAX, PREPARED_CARD_S)

    @write_rpc
    async def PreparePayment(
        self, request: payment_pb2.CreateIntentRequest, timeout_ms: float
    ) -> payment_pb2.PreparePaymentResponse:
        check_id("payment_id", request.payment_id)
        await self._streams.prepare(request.payment_id, 1)
        await self._describe_card(request, Deadline(timeout_ms), keeps=True)
        return payment_pb2.PreparePaymentResponse()

    async def _describe_card(
        self, request: payment_pb2.CreateIntentRequest, deadline: Deadline, keeps: bool = False
    ) -> vault_pb2.Card:
        """Ask the vault, or use up the answer that an earlier call with `keeps` has left."""
        describe = vault_pb2.DescribeRequest(card_token=request.card_token, user_id=request.user_id)
        key = request.payment_id, request.card_token, request.user_id
        card = await self._cards.get(
            key, lambda: call_peer(self._vault.Describe, describe, deadline.left_ms())
        )
        if not keeps:
            self._cards.invalidate(key)
        return card

    @write_rpc
    async def CreateIntent(
        self, request: payment_pb2.CreateIntentRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        check_id("payment_id", request.payment_id)
        if request.order_id:
            check_id("order_id", request.order_id)
        if request.authorize_request_id:
            check_id("authorize_request_id", request.authorize_request_id)
        amount, deadline = from_message("amount", request.amount), Deadline(timeout_ms)
        id = request.payment_id
        describing = self._describe_card(request, deadline)
        if request.will_retry:
            card = await describing
        else:
            card, _ = await asyncio.gather(
                describing, self._payments.schedule_recovery(id, deadline)
            )
        intent = Intent(
            request.order_id,
            card.card_token,
            card.last_four,
            request.require_challenge,
            card.provider,
            card.provider_card,
        )
        now_ms = self._wall_ms()
        create = PaymentEvent(PaymentStep.CREATE, Phase.SUCCEEDED, "", now_ms, amount, "", intent)
        if request_id := request.authorize_request_id:
            authorize = PaymentEvent(
                PaymentStep.AUTHORIZE, Phase.REQUESTED, request_id, now_ms, NO_MONEY, ALL
            )
            payment = await self._payments.create_and_authorize(id, create, authorize, deadline)
        else:
            payment = await self._payments.execute(id, create, deadline)
        return _to_proto(request.payment_id, payment)

    @slow_write_rpc
    async def Authorize(
        self, request: payment_pb2.AuthorizeRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        return await self._execute(PaymentStep.AUTHORIZE, request, NO_MONEY, ALL, timeout_ms)

    @slow_write_rpc
    async def ConfirmAction(
        self, request: payment_pb2.ConfirmActionRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        check_answer("answer", request.answer)
        return await self._execute(
            PaymentStep.CONFIRM, request, NO_MONEY, request.answer, timeout_ms
        )

    @slow_write_rpc
    async def Capture(
        self, request: payment_pb2.CaptureRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        return await self._execute(
            PaymentStep.CAPTURE, request, *_parse_amount(request), timeout_ms
        )

    @slow_write_rpc
    async def Void(
        self, request: payment_pb2.VoidRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        return await self._execute(PaymentStep.VOID, request, NO_MONEY, ALL, timeout_ms)

    @slow_write_rpc
    async def Refund(
        self, request: payment_pb2.RefundRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        amount, deadline = _parse_amount(request), Deadline(timeout_ms)
        if (await self._discrepancies.load_progress(deadline)).is_pending:
            await self._sync(request.payment_id, deadline)
        return await self._execute(PaymentStep.REFUND, request, *amount, deadline.left_ms())

    @read_rpc
    async def GetPayment(
        self, request: payment_pb2.GetPaymentRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        check_id("payment_id", request.payment_id)
        payment = await self._streams.load(request.payment_id, timeout_ms)
        if payment.state is PaymentState.NONE:
            raise NotFound(f"there is no payment {request.payment_id!r}")
        return _to_proto(request.payment_id, payment)

    @read_rpc
    async def ListEvents(
        self, request: payment_pb2.ListEventsRequest, timeout_ms: float
    ) -> payment_pb2.ListEventsResponse:
        check_id("payment_id", request.payment_id)
        events = await self._streams.events(request.payment_id, timeout_ms)
        messages = [_event_to_proto(number, event) for number, event in enumerate(events, 1)]
        return payment_pb2.ListEventsResponse(events=messages)

    @write_rpc
    async def Notify(
        self, request: payment_pb2.NotifyRequest, timeout_ms: float
    ) -> payment_pb2.NotifyResponse:
        """Resolve a request whose response was lost, or record a dispute."""
        check_id("payment_id", request.payment_id)
        id, deadline = request.payment_id, Deadline(timeout_ms)
        if request.kind == "dispute":
            command = await self._verify_dispute(request, deadline)
        else:
            request_id = request.key.removeprefix(f"{id}/")
            stored = self._streams.get_cached(id).requests.get(request_id)
            if stored is None or stored.phase in OPEN:
                stored = (await self._streams.load(id, deadline.left_ms())).requests.get(request_id)
            command = stored.first_event if stored and stored.phase in OPEN else None
        if command is not None:
            if command.step is PaymentStep.DISPUTE:
                await self._payments.schedule_recovery(id, deadline)
            await self._execute_and_report(id, command, deadline)
        return payment_pb2.NotifyResponse()

    @slow_write_rpc
    async def ReceiveStripeEvent(
        self, request: payment_pb2.StripeEvent, timeout_ms: float
    ) -> payment_pb2.NotifyResponse:
        deadline = Deadline(min(timeout_ms, TIMEOUT_MS_MAX))
        await self._build_stripe_sync().receive(request.body, request.signature, deadline)
        return payment_pb2.NotifyResponse()

    @slow_write_rpc
    async def SyncPayment(
        self, request: payment_pb2.GetPaymentRequest, timeout_ms: float
    ) -> payment_pb2.Payment:
        id, deadline = request.payment_id, Deadline(min(timeout_ms, TIMEOUT_MS_MAX))
        payment = await self._sync(id, deadline)
        await self._update_order(id, payment, deadline.left_ms())
        return _to_proto(id, payment)

    @read_rpc
    async def GetReconciliation(
        self, request: payment_pb2.GetReconciliationRequest, timeout_ms: float
    ) -> payment_pb2.Reconciliation:
        return await self._discrepancies.describe(request.page_token, Deadline(timeout_ms))

    @write_rpc
    async def CloseDiscrepancy(
        self, request: payment_pb2.CloseDiscrepancyRequest, timeout_ms: float
    ) -> payment_pb2.Discrepancy:
        check_id("reference", request.reference)
        deadline = Deadline(timeout_ms)
        found = await self._discrepancies.load(request.reference, deadline)
        await self._refund_reports.resolve(found, deadline)  # first, so a failure keeps it listed
        return await self._discrepancies.close(found, deadline)

    async def _sync(self, id: str, deadline: Deadline) -> Payment:
        """Return the payment with the refunds and disputes that its provider has."""
        check_id("payment_id", id)
        payment = await self._streams.load(id, deadline.left_ms())
        if payment.state is PaymentState.NONE:
            raise NotFound(f"there is no payment {id!r}")
        if payment.intent.provider and payment.captured.nanos:
            intent = await self._require_stripe().provider.load_intent(id, deadline)
            await self._build_stripe_sync().sync(id, intent, deadline)
        elif payment.captured.nanos:
            try:
                await self._ledger.sync(id, deadline)
            except PeerFailed:  # this provider has no dashboard, so only a restore hides a refund
                if (await self._discrepancies.load_progress(deadline)).is_pending:
                    raise
        else:
            return payment
        return await self._streams.load(id, deadline.left_ms())

    def _build_stripe_sync(self) -> StripeSync:
        api, provider, _ = self._require_stripe()
        execute = self._execute_and_report
        return StripeSync(
            api,
            provider,
            self._failed_refunds,
            self._payments,
            self._discrepancies,
            execute,
            self._wall_ms,
        )

    async def work(self) -> None:
        """Capture confirmed orders, resolve abandoned requests and expire idle payments."""
        timers = self._payments.timers.watch(self._on_timer, TIMER_POLL_S)
        records = self._build_stripe_sync() if self.stripe else self._ledger
        sweeps = watch_provider(self._discrepancies, records)
        try:
            await run_together(timers, self._capturer.run(), sweeps)
        finally:
            if self.stripe:
                await self.stripe.api.close()

    async def _on_timer(self, id: str, since_ms: int) -> int | None:
        """Refunds and disputes set this timer first, so a crash cannot lose the order's update."""
        next_ms = await self._payments.on_timer(id, since_ms)
        payment = self._streams.get_cached(id)
        await self._update_order(id, payment, TIMER_TIMEOUT_MS)
        if payment.intent.provider:
            await self._failed_refunds.update_order(id, Deadline(TIMER_TIMEOUT_MS))
        if self._discrepancies.restores.id:  # a refund can only be adopted after the capture
            with suppress(FailedPrecondition, NotFound):
                payment = await self._sync(id, Deadline(TIMER_TIMEOUT_MS))
                await self._update_order(id, payment, TIMER_TIMEOUT_MS)
        return next_ms

    async def _update_order(self, id: str, payment: Payment, timeout_ms: float) -> None:
        order_id, deadline = payment.intent.order_id, Deadline(timeout_ms)
        await self._refund_reports.send(id, payment, deadline)
        if order_id and payment.charged_back.nanos:
            share = order_pb2.PaymentShare(payment_id=id, amount=as_message(payment.charged_back))
            await self._orders.record_chargeback(order_id, share, payment.reinstated, deadline)

    async def _verify_dispute(
        self, request: payment_pb2.NotifyRequest, deadline: Deadline
    ) -> PaymentEvent | None:
        """Return a dispute event only if the provider's ledger confirms it."""
        entry = await self._provider.entry(request.entry, deadline.left_ms())
        if entry is None or (entry.kind, entry.payment_id) != ("dispute", request.payment_id):
            return None
        return build_command(entry)._replace(at_ms=self._wall_ms())

    async def _execute(
        self,
        step: PaymentStep,
        request: Request,
        amount: Money,
        remark: str,
        timeout_ms: float,
    ) -> payment_pb2.Payment:
        check_id("payment_id", request.payment_id)
        check_id("request_id", request.request_id)
        command = PaymentEvent(
            step, Phase.REQUESTED, request.request_id, self._wall_ms(), amount, remark
        )
        deadline = Deadline(min(timeout_ms, TIMEOUT_MS_MAX))  # ends before its recovery timer fires
        payment = await self._execute_and_report(request.payment_id, command, deadline)
        return _to_proto(request.payment_id, payment)

    async def _execute_and_report(
        self, id: str, command: PaymentEvent, deadline: Deadline
    ) -> Payment:
        payment = await self._payments.execute(id, command, deadline)
        with suppress(ShopError):  # the refund or dispute stands, and its timer updates the order
            await self._update_order(id, payment, min(ORDER_TIMEOUT_MS, deadline.left_ms()))
        return payment


def _parse_amount(
    request: payment_pb2.CaptureRequest | payment_pb2.RefundRequest,
) -> tuple[Money, str]:
    """Return (amount, remark); an absent amount means all that remains."""
    if not request.HasField("amount"):
        return NO_MONEY, ALL
    return from_message("amount", request.amount), ""


def _to_proto(payment_id: str, payment: Payment) -> payment_pb2.Payment:
    message = payment_pb2.Payment(
        payment_id=payment_id,
        order_id=payment.intent.order_id,
        state=payment_pb2.PaymentState.Value(f"PAYMENT_STATE_{payment.state}"),
        challenge=payment.remark if payment.state is PaymentState.REQUIRES_ACTION else "",
        decline_reason=payment.remark if payment.state is PaymentState.DECLINED else "",
        pending=payment.open is not None,
    )
    if payment.amount != NO_MONEY:
        message.amount.CopyFrom(as_message(payment.amount))
        message.captured.CopyFrom(as_message(payment.captured))
        message.refunded.CopyFrom(as_message(payment.refunded))
    return message


def _event_to_proto(number: int, event: PaymentEvent) -> payment_pb2.PaymentEvent:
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
    uses=("config", "events", "order"),
    make=PaymentService,
    register=payment_pb2_grpc.add_PaymentServiceServicer_to_server,
    tables=(PAYMENTS, STRIPE_RECORDS, declare_timers("payment")),
    work=PaymentService.work,
)
