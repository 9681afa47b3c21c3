"""The payment service's requests, as operations on one PaymentIntent per payment.

Invariant: no request relies on an idempotency key alone, because Stripe may forget it after a day.
An intent's id is stored before it is confirmed, its status shows whether a confirmation, capture or
cancellation has happened, and a refund carries its request id. Each request reads these first.
"""

from contextlib import suppress
from typing import Any

from dynamo_client import Conflict, StrongTable
from dynamo_shop.domain.errors import NotFound, PeerFailed
from dynamo_shop.domain.money import Money
from dynamo_shop.domain.stripe_amounts import to_stripe_amount
from dynamo_shop.services.payment.events import PaymentStep, Phase
from dynamo_shop.services.payment.logic import AUTHORIZATION_EXPIRED, Payment, PaymentRequest
from dynamo_shop.services.payment.provider_client import CARD_NOT_USABLE, Outcome
from dynamo_shop.services.payment.stripe.api import StripeApi, StripeRejected
from dynamo_shop.services.payment.stripe.objects import PaymentIntent, Problem, Refund, RefundPage
from dynamo_shop.services.payment.stripe.records import intent_key
from dynamo_shop.util.deadline import Deadline

CHALLENGE = "Your bank asks you to confirm this payment."
CANCEL_ANSWER = "no"
"""Any other answer to a challenge only prompts a look at the intent."""
VOID_REFUND = "(void)"
"""The request id of a refund that takes the place of a cancellation."""
AMOUNT_UNSUPPORTED, CAPTURED_ELSEWHERE = "AMOUNT_UNSUPPORTED", "CAPTURED_ELSEWHERE"

_DONE: Outcome = Phase.SUCCEEDED, ""
_AUTHORIZED = ("requires_capture", "succeeded")
_REASONS = {
    "insufficient_funds": "INSUFFICIENT_FUNDS",
    "lost_card": "LOST_CARD",
    "stolen_card": "STOLEN_CARD",
    "expired_card": "EXPIRED_CARD",
    "processing_error": "PROCESSING_ERROR",
    "payment_intent_authentication_failure": "AUTHENTICATION_FAILED",
    "amount_too_small": AMOUNT_UNSUPPORTED,
    "amount_too_large": AMOUNT_UNSUPPORTED,
    "resource_missing": CARD_NOT_USABLE,
}


class StripeProvider:
    def __init__(self, api: StripeApi, records: StrongTable, store_id: str) -> None:
        """`store_id` tells this shop's intents from those of others on the same account."""
        self._api, self._records, self._store_id = api, records, store_id

    def has_created(self, intent: PaymentIntent) -> bool:
        return (intent.metadata or {}).get("shop_store_id") == self._store_id

    async def ask(
        self, payment_id: str, payment: Payment, request: PaymentRequest, timeout_ms: float
    ) -> Outcome:
        event, deadline = request.first_event, Deadline(timeout_ms)
        if event.step is PaymentStep.AUTHORIZE:
            return await self._authorize(payment_id, payment, deadline)
        if event.step is PaymentStep.REFUND:
            return await self.refund(payment_id, event.request_id, event.amount, deadline)
        intent = await self.load_intent(payment_id, deadline)
        if event.step is PaymentStep.CONFIRM:
            return await self._confirm(intent, event.remark, deadline)
        if event.step is PaymentStep.CAPTURE:
            return await self._capture(intent, payment, event.amount, deadline)
        return await self._void(intent, payment, deadline)

    async def find_intent_id(self, payment_id: str, deadline: Deadline) -> str | None:
        item = await self._records.get(intent_key(payment_id), timeout_ms=deadline.left_ms())
        id: str | None = item.get()
        return id

    async def load_intent(self, payment_id: str, deadline: Deadline) -> PaymentIntent:
        return await self.fetch_intent(await self._load_intent_id(payment_id, deadline), deadline)

    async def fetch_intent(self, id: str, deadline: Deadline) -> PaymentIntent:
        return await self._api.get(PaymentIntent, f"payment_intents/{id}", deadline)

    async def release(self, intent: PaymentIntent, deadline: Deadline) -> PaymentIntent:
        """Cancel the intent unless it has been captured, and return its final state."""
        if intent.status not in ("canceled", "succeeded"):
            intent = await self._change(intent, "cancel", deadline)
        if intent.status not in ("canceled", "succeeded"):
            raise _unsettled(intent)
        return intent

    async def list_refunds(self, intent_id: str, deadline: Deadline) -> list[Refund]:
        refunds: list[Refund] = []
        params = {"payment_intent": intent_id, "limit": 100}
        while True:
            page = await self._api.get(RefundPage, "refunds", deadline, **params)
            refunds += page.data
            if not page.has_more:
                return refunds
            params["starting_after"] = refunds[-1].id

    async def has_later_external_refund(
        self, payment_id: str, refund_id: str, deadline: Deadline
    ) -> bool:
        """Return whether a refund was made in the Dashboard since this one, and has not failed."""
        refunds = await self.list_refunds(
            await self._load_intent_id(payment_id, deadline), deadline
        )
        since_s = next((each.created for each in refunds if each.id == refund_id), 0)
        return any(r.is_external and not r.has_failed and r.created >= since_s for r in refunds)

    async def refund(
        self, payment_id: str, request_id: str, money: Money, deadline: Deadline
    ) -> Outcome:
        """Refund once per request id. A pending refund counts; it may still fail later."""
        if (amount := to_stripe_amount(money)) is None:
            return Phase.FAILED, AMOUNT_UNSUPPORTED
        intent_id = await self._load_intent_id(payment_id, deadline)
        return await self._refund(intent_id, request_id, deadline, amount=amount)

    async def _authorize(self, payment_id: str, payment: Payment, deadline: Deadline) -> Outcome:
        if id := await self.find_intent_id(payment_id, deadline):
            intent = await self.fetch_intent(id, deadline)
        else:
            if (amount := to_stripe_amount(payment.amount)) is None:
                return Phase.FAILED, AMOUNT_UNSUPPORTED
            try:
                intent = await self._create_intent(payment_id, payment, amount, deadline)
            except StripeRejected as error:
                return Phase.FAILED, _name_reason(error.problem, "PROCESSING_ERROR")
            try:
                key, timeout_ms = intent_key(payment_id), deadline.left_ms()
                await self._records.put(key, intent.id, if_absent=True, timeout_ms=timeout_ms)
            except Conflict:
                intent = await self.load_intent(payment_id, deadline)
        if intent.status == "requires_confirmation":
            intent = await self._change(intent, "confirm", deadline)
        if intent.status in _AUTHORIZED:
            return _DONE
        if intent.status == "requires_action":
            return Phase.CHALLENGED, CHALLENGE
        if intent.status == "processing":
            raise _unsettled(intent)
        if intent.status == "requires_confirmation":  # a slower caller must not confirm it
            await self.release(intent, deadline)
            return Phase.FAILED, "PROCESSING_ERROR"
        return Phase.FAILED, _name_reason(intent.last_payment_error, "CARD_DECLINED")

    async def _create_intent(
        self, payment_id: str, payment: Payment, amount: int, deadline: Deadline
    ) -> PaymentIntent:
        customer, card = payment.intent.provider_card.split("/")
        challenge = "challenge" if payment.intent.require_challenge else "automatic"
        return await self._api.post(
            PaymentIntent,
            "payment_intents",
            deadline,
            amount=amount,
            currency=payment.amount.currency_code.lower(),
            customer=customer,
            payment_method=card,
            payment_method_types=["card"],
            payment_method_options={"card": {"request_three_d_secure": challenge}},
            capture_method="manual",
            metadata={
                "shop_payment_id": payment_id,
                "shop_order_id": payment.intent.order_id,
                "shop_store_id": self._store_id,
            },
        )

    async def _confirm(self, intent: PaymentIntent, answer: str, deadline: Deadline) -> Outcome:
        """Only Stripe knows the result. A failed intent is cancelled, or it could still pass."""
        if intent.status in _AUTHORIZED and answer != CANCEL_ANSWER:
            return _DONE
        if intent.status == "processing":
            raise _unsettled(intent)
        if (await self.release(intent, deadline)).status == "succeeded":
            return _DONE
        return Phase.FAILED, _name_reason(intent.last_payment_error, "AUTHENTICATION_FAILED")

    async def _capture(
        self, intent: PaymentIntent, payment: Payment, money: Money, deadline: Deadline
    ) -> Outcome:
        if payment.captured.nanos:  # the first capture has released the rest
            return Phase.FAILED, AUTHORIZATION_EXPIRED
        if (amount := to_stripe_amount(money)) is None:
            return Phase.FAILED, AMOUNT_UNSUPPORTED
        if intent.status == "requires_capture":
            intent = await self._change(intent, "capture", deadline, amount_to_capture=amount)
        if intent.status == "succeeded":
            is_ours = intent.amount_received in (None, amount)
            return _DONE if is_ours else (Phase.FAILED, CAPTURED_ELSEWHERE)
        if intent.status == "processing":
            raise _unsettled(intent)
        if intent.status == "requires_capture":
            return Phase.FAILED, "CAPTURE_REFUSED"
        return Phase.FAILED, AUTHORIZATION_EXPIRED

    async def _void(self, intent: PaymentIntent, payment: Payment, deadline: Deadline) -> Outcome:
        """Money that was captured in Stripe's Dashboard can only be released by a refund."""
        intent = await self.release(intent, deadline)
        if intent.status == "canceled" or payment.captured.nanos:
            return _DONE
        return await self._refund(intent.id, VOID_REFUND, deadline)

    async def _refund(
        self, intent_id: str, request_id: str, deadline: Deadline, **params: Any
    ) -> Outcome:
        """Without `amount`, refund what is left."""
        refund = await self._find_refund(intent_id, request_id, deadline)
        if refund is None:
            params |= {"payment_intent": intent_id, "metadata": {"shop_request_id": request_id}}
            try:
                refund = await self._api.post_once(Refund, "refunds", deadline, **params)
            except StripeRejected as error:
                if "amount" not in params and error.problem.code == "charge_already_refunded":
                    return _DONE
                is_disputed = error.problem.code == "charge_disputed"
                return Phase.FAILED, "DISPUTED" if is_disputed else "REFUND_FAILED"
        return (Phase.FAILED, "REFUND_FAILED") if refund.has_failed else _DONE

    async def _find_refund(
        self, intent_id: str, request_id: str, deadline: Deadline
    ) -> Refund | None:
        refunds = await self.list_refunds(intent_id, deadline)
        return next((each for each in refunds if each.request_id == request_id), None)

    async def _change(
        self, intent: PaymentIntent, action: str, deadline: Deadline, **params: Any
    ) -> PaymentIntent:
        """Return the intent afterwards. A rejection may mean that another caller came first."""
        with suppress(StripeRejected):
            path = f"payment_intents/{intent.id}/{action}"
            return await self._api.post(PaymentIntent, path, deadline, **params)
        return await self.fetch_intent(intent.id, deadline)

    async def _load_intent_id(self, payment_id: str, deadline: Deadline) -> str:
        id = await self.find_intent_id(payment_id, deadline)
        if id is None:
            raise NotFound(f"payment {payment_id!r} is not at Stripe")
        return id


def _name_reason(problem: Problem | None, default: str) -> str:
    if problem is None:
        return default
    if problem.param in ("amount", "currency"):
        return AMOUNT_UNSUPPORTED
    if reason := _REASONS.get(problem.decline_code or "") or _REASONS.get(problem.code or ""):
        return reason
    return "CARD_DECLINED" if problem.code == "card_declined" else default


def _unsettled(intent: PaymentIntent) -> PeerFailed:
    message = f"{intent.id} is {intent.status} at Stripe"
    return PeerFailed("UNAVAILABLE", "PROVIDER_PENDING", message, unknown=True)
