"""Bring payments up to date with Stripe: on a webhook, on request, and after a restore.

An event only names a payment, whose present state is then read from Stripe, so events may repeat,
arrive in any order or race with the request that caused them.
"""

from contextlib import suppress

from dynamo_shop.domain.errors import FailedPrecondition, LimitExceeded
from dynamo_shop.domain.stripe_amounts import from_stripe_amount
from dynamo_shop.runtime.service import WallClock
from dynamo_shop.services.payment.events import PaymentEvent, PaymentStep, Phase
from dynamo_shop.services.payment.logic import (
    RELEASED,
    Payment,
    PaymentState,
    choose_adopted_remark,
)
from dynamo_shop.services.payment.processor import Execute, PaymentProcessor
from dynamo_shop.services.payment.restores.discrepancies import (
    ADOPTED_REFUND,
    DIFFERENT_PAYMENT,
    FAILED_REFUND,
    UNKNOWN_PAYMENT,
    Discrepancies,
)
from dynamo_shop.services.payment.stripe.api import StripeApi, StripeRejected
from dynamo_shop.services.payment.stripe.disputes import plan_dispute_event
from dynamo_shop.services.payment.stripe.failed_refunds import FailedRefunds
from dynamo_shop.services.payment.stripe.objects import (
    Dispute,
    DisputePage,
    IntentPage,
    PaymentIntent,
    Refund,
    RefundPage,
    Subject,
)
from dynamo_shop.services.payment.stripe.provider import VOID_REFUND, StripeProvider
from dynamo_shop.util.deadline import Deadline

INTENTS_PER_PAGE = 25
"""Raising it repeats more comparisons after an error."""


class StripeSync:
    def __init__(
        self,
        api: StripeApi,
        provider: StripeProvider,
        failed_refunds: FailedRefunds,
        payments: PaymentProcessor,
        discrepancies: Discrepancies,
        execute: Execute,
        wall_ms: WallClock,
    ) -> None:
        self._api, self._provider, self._failed_refunds = api, provider, failed_refunds
        self._payments, self._execute, self._wall_ms = payments, execute, wall_ms
        self._discrepancies = discrepancies

    async def receive(self, body: bytes, signature: str, deadline: Deadline) -> None:
        """Raises ShopError or DynamoError, after which Stripe delivers the event again."""
        subject = self._api.read_webhook(body, signature)
        intent = await self._find_own_intent(subject, deadline)
        if intent is None:
            return
        id = intent.payment_id
        payment = await self._load_settled(id, deadline)
        if payment.state in RELEASED and intent.status == "requires_capture":
            await self._provider.release(intent, deadline)  # a challenge was passed too late
        if subject.object != "payment_intent":
            await self.sync(id, intent, deadline)

    async def sync(self, id: str, intent: PaymentIntent, deadline: Deadline) -> None:
        """Record the intent's refunds and disputes."""
        if intent.status != "succeeded":
            return
        params = {"payment_intent": intent.id, "limit": 100}
        disputes = (await self._api.get(DisputePage, "disputes", deadline, **params)).data
        await self._record_refunds(id, intent, deadline)
        await self._record_disputes(id, disputes, deadline)

    async def compare_page(self, after: str, timeout_ms: float) -> str:
        """Compare the account's intents, newest first. Return the last id if there are more."""
        params = {"limit": INTENTS_PER_PAGE, **({"starting_after": after} if after else {})}
        page = await self._api.get(IntentPage, "payment_intents", Deadline(timeout_ms), **params)
        for intent in page.data:
            await self._compare(intent, Deadline(timeout_ms))
        return page.data[-1].id if page.has_more else ""

    async def compare_newest(self, timeout_ms: float) -> None:
        deadline, limit = Deadline(timeout_ms), INTENTS_PER_PAGE
        intents = await self._api.get(IntentPage, "payment_intents", deadline, limit=limit)
        for intent in intents.data:
            if self._provider.has_created(intent) and not await self._is_own(intent, deadline):
                await self._compare(intent, deadline)
        for refund in (await self._api.get(RefundPage, "refunds", deadline, limit=limit)).data:
            subject = Subject(payment_intent=refund.payment_intent)
            if not refund.is_external and (own := await self._find_own_intent(subject, deadline)):
                await self._compare(own, deadline)
                return

    async def _compare(self, intent: PaymentIntent, deadline: Deadline) -> None:
        """Adopt what the payment lacks, and list the money that the shop cannot account for."""
        if not (id := intent.payment_id) or intent.status not in ("succeeded", "requires_capture"):
            return
        kind = UNKNOWN_PAYMENT
        if await self._is_own(intent, deadline):
            kind, payment = DIFFERENT_PAYMENT, await self._load_settled(id, deadline)
            with suppress(FailedPrecondition, LimitExceeded):
                await self.sync(id, intent, deadline)
                if payment.captured.nanos or intent.status == "requires_capture":
                    return
            await self._payments.schedule_recovery(id, deadline)  # its capture may yet be recorded
        refunds = await self._provider.list_refunds(intent.id, deadline)
        refunded = sum(each.amount for each in refunds if not each.has_failed)
        kept = (intent.amount_received or intent.amount) - refunded
        amount = from_stripe_amount(intent.currency.upper(), kept)
        await self._discrepancies.add(
            kind, intent.id, amount, deadline, payment_id=id, order_id=intent.order_id
        )

    async def _is_own(self, intent: PaymentIntent, deadline: Deadline) -> bool:
        id = intent.payment_id
        return bool(id) and await self._provider.find_intent_id(id, deadline) == intent.id

    async def _find_own_intent(self, subject: Subject, deadline: Deadline) -> PaymentIntent | None:
        """The account may also serve other applications, or another copy of the shop."""
        intent_id = subject.id if subject.object == "payment_intent" else subject.payment_intent
        if not intent_id:
            return None
        try:
            intent = await self._provider.fetch_intent(intent_id, deadline)
        except StripeRejected as error:
            if error.is_missing:
                return None
            raise
        if await self._is_own(intent, deadline):
            return intent
        is_lost = self._provider.has_created(intent)
        if is_lost or (await self._discrepancies.load_progress(deadline)).is_pending:
            await self._compare(intent, deadline)
        return None

    async def _load_settled(self, id: str, deadline: Deadline) -> Payment:
        """Return the payment after resolving its open request."""
        payment = await self._payments.streams.load(id, deadline.left_ms())
        if payment.open is None:
            return payment
        with suppress(FailedPrecondition):  # the payment shows the refusal
            await self._execute(id, payment.open.first_event, deadline)
        return await self._payments.streams.load(id, deadline.left_ms())

    async def _record_refunds(self, id: str, intent: PaymentIntent, deadline: Deadline) -> None:
        """List the refunds that have failed, and then record those that the payment lacks."""
        refunds = await self._provider.list_refunds(intent.id, deadline)
        payment = await self._load_settled(id, deadline)  # has the outcome of each listed refund
        for refund in sorted(refunds, key=lambda each: (not each.has_failed, each.is_retry)):
            if refund.has_failed:
                await self._failed_refunds.record(id, payment, refund, deadline)
            if refund.request_id not in payment.requests:
                await self._adopt_refund(id, payment, refund, deadline)

    async def _adopt_refund(
        self, id: str, payment: Payment, refund: Refund, deadline: Deadline
    ) -> None:
        """Record a refund from the Dashboard, or one of the shop's that a restore has lost."""
        amount = from_stripe_amount(payment.amount.currency_code, refund.amount)
        command = PaymentEvent(
            PaymentStep.REFUND, Phase.REQUESTED, refund.request_id, self._wall_ms(), amount
        )
        if refund.is_external:
            if not (refund.has_failed or await self._failed_refunds.adopt(id, refund, deadline)):
                await self._record(id, command, deadline)
            return
        is_void = refund.request_id == VOID_REFUND and not payment.captured.nanos
        if is_void or await self._failed_refunds.record_retry(refund, deadline):
            return
        kind = FAILED_REFUND if refund.has_failed else ADOPTED_REFUND
        await self._discrepancies.add(
            kind,
            refund.id,
            amount,
            deadline,
            payment_id=id,
            order_id=payment.intent.order_id,
            request_id=refund.request_id,
        )
        command = command._replace(remark=choose_adopted_remark(payment, refund.request_id))
        await self._record(id, command, deadline)  # also a failed one, whose id is used up

    async def _record_disputes(self, id: str, disputes: list[Dispute], deadline: Deadline) -> None:
        """A won dispute records its chargeback too, or a slower webhook could still add that."""
        for dispute in reversed(disputes):  # oldest first
            payment = await self._payments.streams.load(id, deadline.left_ms())
            while command := plan_dispute_event(payment, dispute, self._wall_ms()):
                await self._payments.schedule_recovery(id, deadline)
                if not await self._record(id, command, deadline):
                    break
                payment = await self._payments.streams.load(id, deadline.left_ms())

    async def _record(self, id: str, command: PaymentEvent, deadline: Deadline) -> bool:
        """Record what happened at Stripe, or return False if the payment cannot take it."""
        try:
            await self._execute(id, command, deadline)
        except FailedPrecondition:
            payment = await self._payments.streams.load(id, deadline.left_ms())
            if payment.state is PaymentState.AUTHORIZED:  # its capture is yet to be recorded
                raise
            return False
        return True
