"""Returns, refunds, disputes, cancellations and restores in any order, with unreliable webhooks.

The real services run in virtual time against a model of one Stripe payment. Each refund that the
shop sends must be due at that moment. In the end the order agrees with Stripe, and the customer
has everything that was promised.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples
from shop.bank import Bank
from shop.journeys import JourneyScenario
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import checkout_pb2, order_pb2, payment_pb2, vault_pb2, warehouse_pb2
from dynamo_protos.shop.common_pb2 import Line
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.order_accounts import derive_account, owed_total
from dynamo_shop.domain.orders import (
    is_cancelled,
    is_shipped,
    list_open,
    list_received,
    owed_for,
    read_amount,
)
from dynamo_shop.domain.stripe_settings import STRIPE, StripeAccount, StripeSettings
from dynamo_shop.services.payment.stripe.api import StripeRejected
from dynamo_shop.services.payment.stripe.objects import Problem, Subject

pytestmark = pytest.mark.slow

CENT_NANOS = 10**7
STEPS = (
    *(("ship", 0), ("ship", 1), ("cancel", 0), ("return", 0), ("return", 0), ("retry", 0)),
    *(("refund", 300), ("dashboard", 400), ("dashboard", 1100), ("dashboard", 10**6)),
    *(("dispute", 1000), ("dispute", 10**6), ("win", 0), ("decline", 0), ("webhook", 0)),
    *(("win", -1), ("close", 0), ("settle", 0), ("refund", -1), ("dispute", -1)),
    *(("items", 0), ("backup", 0), ("restore", 0), ("restore", 1), ("another", 300)),
)
"""A refund or dispute of -1 cents is for the whole payment. Restore 1 copies the disks back."""


class StripeModel:
    """Stands in for StripeApi. Amounts are in cents."""

    def __init__(self) -> None:
        self.intent: dict[str, Any] = {}
        self.refunds: list[dict[str, Any]] = []
        self.disputes: list[dict[str, Any]] = []
        self.declines_refunds = self.is_down = False
        self.sent: list[tuple[str, int]] = []
        """Each refund by the shop: its request id, and what the customer then had got back."""

    @property
    def refunded(self) -> int:
        return sum(each["amount"] for each in self.refunds if each["status"] != "failed")

    @property
    def charged_back(self) -> int:
        return sum(each["amount"] for each in self.disputes if each["status"] != "won")

    def add_refund(self, amount: int, **fields: Any) -> dict[str, Any]:
        id = f"re_{len(self.refunds)}"
        self.refunds.append({"id": id, "status": "succeeded", "amount": amount, **fields})
        return self.refunds[-1]

    async def get(self, kind: Any, path: str, deadline: Any, **params: Any) -> Any:
        if self.is_down:
            raise PeerFailed("UNAVAILABLE", "PROVIDER_FAILED", "Stripe cannot be reached", True)
        for each in self.disputes:
            signs = (-1, 1) if each["status"] == "won" else (-1,)
            moves = [{"amount": sign * each["amount"], "currency": "eur"} for sign in signs]
            each["balance_transactions"] = moves
        listed = {
            "refunds": self.refunds,
            "disputes": self.disputes,
            "payment_intents": [self.intent],
        }
        page = {"data": listed[path][::-1], "has_more": False} if path in listed else self.intent
        return msgspec.convert(page, kind)

    async def post(self, kind: Any, path: str, deadline: Any, **params: Any) -> Any:
        statuses = {"confirm": "requires_capture", "capture": "succeeded"}
        status = statuses.get(path.rpartition("/")[2], "requires_confirmation")
        self.intent |= {"id": "pi_1", "status": status, **params}
        return msgspec.convert(self.intent, kind)

    async def post_once(self, kind: Any, path: str, deadline: Any, **params: Any) -> Any:
        amount, metadata = params["amount"], params["metadata"]
        is_too_much = self.refunded + amount > self.intent["amount"]
        if self.charged_back or self.declines_refunds or is_too_much:
            raise StripeRejected(400, Problem("charge_disputed" if self.charged_back else None))
        refund = self.add_refund(amount, metadata=metadata)
        self.sent.append((metadata["shop_request_id"], self.refunded))
        return msgspec.convert(refund, kind)

    def read_webhook(self, body: bytes, signature: str) -> Subject:
        return Subject(body.decode(), "any", "pi_1")

    async def close(self) -> None:
        pass


class Story:
    """One order of three mugs, and what staff, the customer and the bank do with it."""

    def __init__(self, stripe: StripeModel) -> None:
        self.stripe, self.shop = stripe, JourneyScenario(1, faults=0.0)
        self.id, self.requests = "", 0
        self.backed_up = 0
        """How many of Stripe's refunds precede the backup."""
        self.separate = 0
        """What the customer had from elsewhere when staff chose to refund more."""
        self.by_hand = 0
        """What staff have paid in cash."""
        self.was_overpaid = False
        """If so, the bank or the Dashboard may have paid too much; the shop cannot prevent that."""

    async def buy(self) -> None:
        self.shop.shop.flags.apply({"warehouse.manual_picking": True})
        await self.shop.open()
        self.id = (await self.shop.buy("ann", 3)).order_id
        await passing(3)
        self.backup = self.shop.shop.store.back_up(), self.by_hand

    async def call(self, method: str, build: Callable[..., Any], **fields: Any) -> Any:
        """Send an order's request twice."""
        request = build(order_id=self.id, **fields)
        await self.shop.ask("order", method, request, timeout=20)
        return await self.shop.ask("order", method, request, timeout=20)

    async def take(self, step: str, cents: int) -> None:
        stripe, self.requests = self.stripe, self.requests + 1
        id = f"r{self.requests}"
        left = stripe.intent["amount"] - stripe.refunded - stripe.charged_back
        self.was_overpaid |= bool(self.by_hand) and step in ("dashboard", "dispute")
        match step:
            case "ship":
                await self.ship(force=bool(cents))
            case "cancel":
                await self.shop.cancel(self.id)
            case "return":
                lines = [Line(product_id="mug", quantity=1)]
                await self.call(
                    "RequestReturn", order_pb2.RequestReturnRequest, request_id=id, lines=lines
                )
                if any(r.return_id == id for r in (await self.shop.get_order(self.id)).returns):
                    await self.call("CompleteReturn", order_pb2.CompleteReturnRequest, return_id=id)
            case "items":
                lines = [Line(product_id="mug", quantity=1)]
                await self.call(
                    "RefundOrder", order_pb2.RefundOrderRequest, request_id=id, lines=lines
                )
            case "backup":
                self.backup = self.shop.shop.store.back_up(), self.by_hand
                self.backed_up = len(stripe.refunds)
            case "restore" if self.backup[1] == self.by_hand:  # cash leaves no trace at Stripe
                for each in stripe.refunds[self.backed_up :]:
                    each["is_lost"] = True
                await self.shop.restore(self.backup[0], is_copy=bool(cents))
                await passing(12)  # the leases of the event consumers expire
            case "refund" | "another":
                outside = sum(
                    r["amount"]
                    for r in stripe.refunds
                    if "metadata" not in r or ("is_lost" in r and step == "another")
                )
                self.separate = max(self.separate, outside + stripe.charged_back)
                cents = cents if cents > 0 else stripe.intent["amount"]
                amount = as_message(Money("EUR", cents * CENT_NANOS))
                await self.call(
                    "RefundOrder",
                    order_pb2.RefundOrderRequest,
                    request_id=id,
                    amount=amount,
                    force=step == "another",
                )
            case "retry":
                for each in list_open(await self.shop.get_order(self.id)):
                    request = order_pb2.RetryRefundRequest(order_id=self.id)
                    request.return_id = each.return_id
                    await self.shop.ask("order", "RetryRefund", request, timeout=20)
            case "dashboard" if left > 0:
                stripe.add_refund(min(cents, left))
            case "dispute" if left > 0 or cents < 0:
                self.was_overpaid |= cents < 0
                cents = min(cents, left) if cents > 0 else stripe.intent["amount"]
                dispute = {"id": f"du_{id}", "status": "needs_response", "currency": "eur"}
                stripe.disputes.append(dispute | {"amount": cents})
            case "win" if stripe.disputes:
                stripe.disputes[cents]["status"] = "won"
            case "close" if (await self.shop.get_saga(self.id)).HasField("refund_owed"):
                close = checkout_pb2.ParkSagaRequest(order_id=self.id, note="Cash")
                await self.shop.ask("checkout", "CloseSaga", close, timeout=20)
                self.by_hand = max(self.by_hand, left)
            case "settle":
                await self.take("webhook", 0)
                await self.settle()
            case "decline":
                stripe.declines_refunds = not stripe.declines_refunds
            case "webhook":
                for subject in (b"dispute", b"refund", b"dispute"):
                    event = payment_pb2.StripeEvent(body=subject)
                    await self.shop.ask("payment", "ReceiveStripeEvent", event, timeout=20)
        await passing(2)
        await self.check_sent()

    async def resolve_lost_refunds(self) -> None:
        if any("is_lost" in each for each in self.stripe.refunds):
            await self.take("webhook", 0)
            ask = partial(self.shop.ask, "payment")
            found = await ask("GetReconciliation", payment_pb2.GetReconciliationRequest())
            for each in found.discrepancies:
                await ask(
                    "CloseDiscrepancy",
                    payment_pb2.CloseDiscrepancyRequest(reference=each.reference),
                )

    async def ship(self, force: bool) -> None:
        await self.resolve_lost_refunds()
        before = await self.shop.get_order(self.id)
        stripe, unpaid = self.stripe, _cents(derive_account(before).unpaid)
        is_refunded = stripe.refunded + unpaid >= stripe.intent["amount"]
        is_held = bool(stripe.charged_back) or is_refunded or await self.is_all_promised()
        if not force:
            pack = warehouse_pb2.AdvanceJobRequest(job_id=self.id, state="JOB_STATE_PACKED")
            await self.shop.ask("warehouse", "AdvanceJob", pack)
            await passing(2)
        tracking = {"carrier": "DHL"}
        await self.call("ShipOrder", order_pb2.ShipOrderRequest, tracking=tracking, force=force)
        may_ship = not is_cancelled(before) and (force or not is_held)
        assert is_shipped(await self.shop.get_order(self.id)) == (is_shipped(before) or may_ship)

    async def settle(self) -> None:
        for each in list_open(await self.shop.get_order(self.id)):
            request = order_pb2.SettleRefundRequest
            order = await self.call("SettleRefund", request, return_id=each.return_id, note="Cash")
            if not isinstance(order, PeerFailed):
                self.by_hand += _cents(owed_for(each))

    async def count_promised(self) -> int:
        order = await self.shop.get_order(self.id)
        asked = [r for r in order.staff_refunds if not r.follows_dispute]
        refunds = [read_amount(order, r.refund) for r in (*list_received(order.returns), *asked)]
        return self.stripe.intent["amount"] if is_cancelled(order) else sum(map(_cents, refunds))

    async def is_all_promised(self) -> bool:
        return bool(await self.count_promised() >= self.stripe.intent["amount"])

    async def check_sent(self) -> None:
        promised = await self.count_promised()
        for request_id, repaid in self.stripe.sent:
            extra = self.separate if request_id.startswith("refund:") else 0
            assert repaid + self.by_hand <= promised + extra, "the customer is paid twice"
        self.stripe.sent.clear()

    async def finish(self) -> None:
        """Staff work through their lists, and pay by hand what the card does not take."""
        self.stripe.declines_refunds = False
        await self.take("webhook", 0)
        await self.retry_saga()
        order = await self.shop.get_order(self.id)
        listed = await self.shop.ask("order", "ListOpenReturns", order_pb2.ListOpenReturnsRequest())
        assert bool(listed.orders) == bool(owed_total(order).nanos)
        await self.take("retry", 0)
        await self.ship(force=True)
        if list_open(await self.shop.get_order(self.id)):
            assert self.stripe.charged_back, "the card takes refunds"
            await self.settle()
        order = await self.shop.get_order(self.id)
        account, stripe = derive_account(order), self.stripe
        assert _cents(account.refunded) == stripe.refunded
        assert _cents(account.charged_back) == stripe.charged_back
        assert _cents(account.paid_by_hand) == self.by_hand
        assert not owed_total(order).nanos
        repaid = stripe.refunded + stripe.charged_back + _cents(account.paid_by_hand)
        promised = await self.count_promised()
        assert promised <= repaid
        credited = sum(_cents(read_amount(order, each.total)) for each in order.credits)
        due = max(promised, stripe.refunded + self.by_hand)
        assert credited == min(due, stripe.intent["amount"])
        if not self.was_overpaid:
            assert repaid <= stripe.intent["amount"]
            assert not self.by_hand or repaid <= promised + self.separate

    async def retry_saga(self) -> None:
        if (await self.shop.get_saga(self.id)).HasField("refund_owed"):
            request = checkout_pb2.GetSagaRequest(order_id=self.id)
            saga = await self.shop.ask("checkout", "RetrySaga", request, timeout=20)
            assert not isinstance(saga, PeerFailed), saga
            await passing(2)


async def _describe_card(bank: Bank, request: Any, timeout_ms: float) -> vault_pb2.Card:
    return vault_pb2.Card(card_token="good", provider=STRIPE, provider_card="cus/card")


def _cents(amount: Money) -> int:
    return amount.nanos // CENT_NANOS


def run_story(tell: Callable[[Story], Awaitable[None]]) -> None:
    stripe = StripeModel()
    keys = StripeSettings(StripeAccount("pk_test_dummy"), "sk_test_dummy", ())

    async def run() -> None:
        story = Story(stripe)
        await story.buy()
        await tell(story)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dynamo_shop.services.payment.stripe.servicer.StripeApi", lambda _: stripe)
        patch.setattr("dynamo_shop.services.payment.servicer.read_stripe_settings", lambda _: keys)
        patch.setattr(Bank, "Describe", _describe_card)
        run_virtually(run())


@settings(max_examples=scale_examples(40))
@given(st.lists(st.sampled_from(STEPS), min_size=2, max_size=9), st.booleans())
@example([("dashboard", 1100), ("return", 0), ("return", 0)], True)
@example([("dashboard", 400), ("dispute", 1000), ("webhook", 0), ("cancel", 0)], False)
@example([("dispute", 1000), ("cancel", 0), ("webhook", 0), ("win", 0)], False)
@example([("dispute", 1000), ("return", 0), ("return", 0), ("win", 0)], True)
@example([("decline", 0), ("return", 0), ("dashboard", 400)], True)
@example([("dashboard", 400), ("decline", 0), ("refund", 300)], True)
@example([("dashboard", 10**6), ("webhook", 0), ("ship", 0)], False)
@example([("dispute", 1000), ("webhook", 0), ("dispute", 1000), ("dashboard", 400)], True)
@example([("dispute", 1000), ("dispute", 10**6), ("webhook", 0), ("win", 0), ("cancel", 0)], False)
@example(
    [("decline", 0), ("cancel", 0), ("dashboard", 400), ("close", 0), ("dispute", 1000)], False
)
@example([("dispute", 1000), ("cancel", 0), ("webhook", 0), ("close", 0), ("win", 0)], False)
@example([("dispute", 1000), ("cancel", 0), ("settle", 0), ("win", 0)], False)
@example([("decline", 0), ("refund", 300), ("cancel", 0), ("settle", 0)], False)
@example([("dashboard", 10**6), ("ship", 0)], False)
@example([("dispute", 1000), ("ship", 1)], False)
@example([("decline", 0), ("refund", -1), ("ship", 0)], False)
@example([("cancel", 0), ("dispute", -1), ("webhook", 0)], False)
@example([("refund", 300), ("dispute", -1), ("return", 0), ("win", 0), ("return", 0)], True)
@example([("cancel", 0), ("restore", 0), ("ship", 0), ("cancel", 0)], False)
@example([("refund", 300), ("restore", 0), ("refund", 300), ("restore", 0), ("items", 0)], False)
@example([("refund", 300), ("restore", 1), ("another", 300), ("refund", 300)], False)
@example([("backup", 0), ("return", 0), ("restore", 0), ("return", 0), ("return", 0)], True)
@example(
    [("decline", 0), ("refund", 300), ("backup", 0), ("decline", 0), ("retry", 0), ("restore", 0)],
    True,
)
@example(
    [("dispute", 1000), ("webhook", 0), ("backup", 0), ("win", 0), ("cancel", 0), ("restore", 0)],
    False,
)
def test_nobody_is_paid_twice_or_left_unpaid(steps: list[tuple[str, int]], ships: bool) -> None:
    async def tell(story: Story) -> None:
        for step in [("ship", 0)] * ships + steps:
            await story.take(*step)
        await story.finish()

    run_story(tell)


def test_outage_stops_shipping_only_until_a_restore_is_reconciled() -> None:
    async def tell(story: Story) -> None:
        ship = partial(
            story.call, "ShipOrder", order_pb2.ShipOrderRequest, tracking={"carrier": "DHL"}
        )
        story.stripe.is_down = True
        await story.take("restore", 0)
        pack = warehouse_pb2.AdvanceJobRequest(job_id=story.id, state="JOB_STATE_PACKED")
        refusals = await ship(), await story.shop.ask("warehouse", "AdvanceJob", pack)
        assert {each.reason for each in refusals} == {"NOT_RECONCILED"}
        story.stripe.is_down = False
        await passing(35)
        story.stripe.is_down = True
        assert is_shipped(await ship())

    run_story(tell)


def test_cancellation_refunds_the_rest_of_an_unannounced_dashboard_refund() -> None:
    async def tell(story: Story) -> None:
        await story.take("dashboard", 400)
        await story.take("cancel", 0)
        assert story.stripe.refunded == story.stripe.intent["amount"]

    run_story(tell)


@pytest.mark.parametrize("then", ["win", "return"])
def test_chargeback_repays_a_refund_that_failed_late(then: str) -> None:
    """The usual reason for a dispute: a promised refund did not arrive."""

    async def tell(story: Story) -> None:
        async def read_owed() -> tuple[int, list[str]]:
            await story.take("webhook", 0)
            request = payment_pb2.ListFailedRefundsRequest()
            listed = await story.shop.ask("payment", "ListFailedRefunds", request)
            order = await story.shop.get_order(story.id)
            return _cents(owed_total(order)), [each.refund_id for each in listed.refunds]

        await story.take("ship", 0)
        await story.take("return", 0)
        (refund,) = story.stripe.refunds
        refund["status"], cents = "failed", refund["amount"]
        assert await read_owed() == (cents, ["re_0"])
        await story.take("dispute", cents)
        assert await read_owed() == (0, [])
        for method in ("RetryFailedRefund", "SettleFailedRefund"):
            request = payment_pb2.FailedRefundRequest(refund_id="re_0", note="Cash")
            assert (await story.shop.ask("payment", method, request)).reason == "ALREADY_REPAID"
        await story.take(then, 0)  # a second return uses the chargeback instead
        owed, listed = await read_owed()
        promised = await story.count_promised()
        assert (owed, listed) == (promised - story.stripe.charged_back, ["re_0"])

    run_story(tell)
