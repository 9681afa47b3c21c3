"""The payment service with Stripe's library, against localstripe on loopback."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest
from shop.payment_stack import card_of, state_of
from shop.server import FakeTables, running_shop
from shop.stripe_stand_in import (
    CHALLENGED,
    DECLINED,
    GOOD,
    REFUSED_ON_ENTRY,
    StandIn,
    answer_with,
    build_event,
    lose_response,
    running_stripe,
    sign,
)
from timing.polling import eventually

from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.domain.stripe_amounts import from_stripe_amount, to_stripe_amount
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.runtime.transport.rpcs import find_rpc
from dynamo_shop.services.order.records import scan_orders
from dynamo_shop.services.payment import logic
from dynamo_shop.services.payment.replay import PaymentReplay
from dynamo_shop.services.payment.servicer import SERVICE
from dynamo_shop.services.payment.stripe import failed_refunds
from dynamo_shop.services.vault.encryption import KEY_BYTES
from dynamo_shop.services.vault.servicer import vault_service
from dynamo_shop.tools.simulated.provider.ledger import Ledger
from dynamo_shop.tools.simulated.provider.servicer import ProviderFaults, provider_service

pytestmark = pytest.mark.slow


def euros(amount: str) -> Any:
    return as_message(Money.of("EUR", amount))


class Payments:
    """A client for the payment `p`, of 10 euros unless told otherwise."""

    def __init__(self, peers: Peers, stripe: StandIn, tables: FakeTables) -> None:
        self.peers, self.stripe, self.tables = peers, stripe, tables
        self.service: Any = None

    async def call(self, rpc: str, timeout_ms: float = 30_000, **fields: Any) -> Any:
        found = find_rpc(rpc if "." in rpc else f"payment.{rpc}")
        method = getattr(self.peers.stub(found.peer, found.stub), found.method)
        return await call_peer(method, found.request(**fields), timeout_ms)

    async def run(self, rpc: str, **fields: Any) -> str:
        """Return the payment's state afterwards, or the reason of the error."""
        try:
            return state_of(await self.call(rpc, **{"payment_id": "p", "request_id": rpc} | fields))
        except PeerFailed as error:
            return error.reason

    async def add_card(self, number: str = GOOD) -> Any:
        token = self.stripe.tokenize(number)
        return await self.call("AddStripeCard", user_id="ann", stripe_token=token)

    async def create(self, number: str = GOOD, **fields: Any) -> None:
        defaults = {"amount": euros("10"), "card_token": (await self.add_card(number)).card_token}
        await self.call("CreateIntent", payment_id="p", user_id="ann", **defaults | fields)

    async def pay(self) -> None:
        await self.create()
        assert [await self.run("Authorize"), await self.run("Capture")][-1] == "CAPTURED"

    async def get(self) -> Any:
        return await self.call("GetPayment", payment_id="p")

    async def deliver(self, body: bytes, **signing: Any) -> None:
        signature = sign(body, **signing)["stripe-signature"]
        await self.call("ReceiveStripeEvent", body=body, signature=signature)

    async def fail_refund(self) -> bytes:
        """Let the bank return the newest refund."""
        refund = self.stripe.list("refund")[-1]
        refund.status, refund.failure_reason = "failed", "expired_or_canceled_card"
        await self.deliver(event := build_event("refund.failed", refund))
        return event

    async def list_owed(self) -> list[Any]:
        return list((await self.call("ListFailedRefunds")).refunds)


@asynccontextmanager
async def running_payments(
    stripe: StandIn,
    ledger: Ledger,
    tables: FakeTables,
    uses_stripe: bool = True,
    names: tuple[str, ...] = (),
) -> AsyncIterator[Payments]:
    make = partial(SERVICE.make, stripe=stripe.settings if uses_stripe else None)
    services = [
        replace(SERVICE, make=make),
        vault_service(bytes(KEY_BYTES), not uses_stripe),
        provider_service(ledger, ProviderFaults(), Random(1), False),
    ]
    async with (
        running_shop(names=names, tables=tables, more=services) as shop,
        Peers(f"127.0.0.1:{shop.server.port}") as peers,
    ):
        payments = Payments(peers, stripe, tables)
        payments.service = shop.server.running[len(names)].servicer
        try:
            yield payments
        finally:
            if uses_stripe:
                await payments.service.stripe.api.close()


@pytest.fixture
async def stripe() -> AsyncIterator[StandIn]:
    async with running_stripe() as stand_in:
        yield stand_in


@pytest.fixture
async def shop(stripe: StandIn, tmp_path: Path) -> AsyncIterator[Payments]:
    with Ledger(tmp_path / "ledger") as ledger:
        async with running_payments(stripe, ledger, FakeTables()) as payments:
            yield payments


async def test_payment_is_held_captured_and_refunded_in_parts(
    shop: Payments, stripe: StandIn
) -> None:
    await shop.create(require_challenge=True)
    assert await shop.run("Authorize") == "AUTHORIZED"
    assert (stripe.intent.status, stripe.intent.amount) == ("requires_capture", 1000)
    assert await shop.run("Capture") == "CAPTURED"
    for id in ("first", "first", "second"):  # equal amounts are different refunds
        assert await shop.run("Refund", request_id=id, amount=euros("1.25")) == "PARTIALLY_REFUNDED"
    assert await shop.run("Refund") == "REFUNDED"
    assert [each.amount for each in stripe.list("refund")] == [125, 125, 750]
    assert any("request_three_d_secure]=challenge" in body for _, _, body in stripe.requests)
    for _, headers, _ in stripe.requests:
        assert "telemetry" not in json.dumps(headers).lower()


async def test_void_releases_the_hold(shop: Payments, stripe: StandIn) -> None:
    await shop.create(authorize_request_id="a")
    assert (await shop.run("Void"), stripe.intent.status) == ("VOIDED", "canceled")


async def test_second_capture_finds_the_rest_released(shop: Payments, stripe: StandIn) -> None:
    await shop.create(authorize_request_id="a")
    assert await shop.run("Capture", amount=euros("5")) == "PARTIALLY_CAPTURED"
    assert await shop.run("Capture", request_id="rest") == "AUTHORIZATION_EXPIRED"
    assert (state_of(await shop.get()), (await shop.get()).captured) == ("CAPTURED", euros("5"))


async def test_declined_cards(shop: Payments, stripe: StandIn) -> None:
    with pytest.raises(PeerFailed) as refused:
        await shop.add_card(REFUSED_ON_ENTRY)
    assert (refused.value.code, refused.value.field) == ("INVALID_ARGUMENT", "stripe_token")
    await shop.create(DECLINED, authorize_request_id="a")
    assert (await shop.get()).decline_reason == "CARD_DECLINED"


@pytest.mark.parametrize(
    ("passes", "answer", "state", "status"),
    [
        (True, "done", "AUTHORIZED", "requires_capture"),
        (True, "no", "DECLINED", "canceled"),
        (False, "yes", "DECLINED", "canceled"),
        (None, "yes", "DECLINED", "canceled"),
    ],
)
async def test_only_stripe_decides_a_challenge(
    shop: Payments, stripe: StandIn, passes: bool | None, answer: str, state: str, status: str
) -> None:
    await shop.create(CHALLENGED)
    assert await shop.run("Authorize") == "REQUIRES_ACTION"
    secret = (await shop.call("GetClientSecret", payment_id="p")).client_secret
    assert secret == stripe.intent.client_secret
    assert secret not in str(await shop.call("ListEvents", payment_id="p"))
    if passes is not None:
        stripe.authenticate(passes)
    assert (await shop.run("ConfirmAction", answer=answer), stripe.intent.status) == (state, status)


async def test_challenge_passed_after_expiry_holds_no_money(
    shop: Payments, stripe: StandIn, monkeypatch: pytest.MonkeyPatch
) -> None:
    await shop.create(CHALLENGED, authorize_request_id="a")
    monkeypatch.setattr(logic, "IDLE_EXPIRY_MS", -logic.IDLE_EXPIRY_MS)
    await shop.service._on_timer("p", 0)
    stripe.authenticate()
    await shop.deliver(build_event("payment_intent.amount_capturable_updated", stripe.intent))
    assert (state_of(await shop.get()), stripe.intent.status) == ("EXPIRED", "canceled")


async def test_replay_needs_no_simulated_provider(shop: Payments) -> None:
    await shop.pay()
    async with (
        running_shop(names=["order"], tables=shop.tables) as orders,
        Peers(f"127.0.0.1:{orders.server.port}") as peers,
    ):
        replay = PaymentReplay(shop.tables.strong("shop_payment"), peers)
        report = await replay.verify(scan_orders(shop.tables))
    assert (report.at_stripe, report.differences) == (1, [])


@pytest.mark.parametrize("forgets_keys", [False, True])
async def test_lost_responses_move_money_once(
    shop: Payments, stripe: StandIn, forgets_keys: bool
) -> None:
    """Stripe may forget an idempotency key after a day."""
    await shop.create()
    steps = [
        ("Authorize", "payment_intents", {}),
        ("Authorize", "confirm", {}),
        ("Capture", "capture", {}),
        ("Refund", "refunds", {"amount": euros("3")}),
    ]
    for rpc, action, fields in steps:
        stripe.faults[action] = lose_response
        assert await shop.run(rpc, **fields) == "PROVIDER_FAILED"
        assert (await shop.get()).pending
        if forgets_keys:
            stripe.responses.clear()
    assert await shop.run("Refund", amount=euros("3")) == "PARTIALLY_REFUNDED"
    assert [stripe.executed[each] for each in ("confirm", "capture", "refunds")] == [1, 1, 1]
    assert len(stripe.list("charge")) == 1


async def test_void_after_a_timeout_releases_the_hold(shop: Payments, stripe: StandIn) -> None:
    async def hang(run: Any) -> Any:
        await run()
        stripe.is_silent = True
        await asyncio.Event().wait()

    await shop.create()
    stripe.faults["confirm"] = hang
    while not stripe.is_silent:
        await shop.run("Authorize", timeout_ms=300)
    assert (await shop.get()).pending
    stripe.is_silent = False
    assert (await shop.run("Void"), stripe.intent.status) == ("VOIDED", "canceled")


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (401, {}),
        (409, {"code": "idempotency_key_in_use"}),
        (429, {"code": "lock_timeout"}),
        (400, {"type": "idempotency_error"}),
        (500, {}),
    ],
)
async def test_errors_that_are_no_refusal_leave_the_capture_open(
    shop: Payments, stripe: StandIn, status: int, error: dict[str, str]
) -> None:
    await shop.create(authorize_request_id="a")
    stripe.faults["capture"] = answer_with(status, **error)
    assert (await shop.run("Capture")).startswith("PROVIDER_")
    assert (await shop.get()).pending
    assert (await shop.run("Capture"), stripe.executed["capture"]) == ("CAPTURED", 1)


async def test_refund_keeps_its_key_after_a_server_error(shop: Payments, stripe: StandIn) -> None:
    """Stripe may still complete the first request, so a new key could refund twice."""
    await shop.pay()
    stripe.faults["refunds"] = answer_with(500)
    assert [await shop.run("Refund") for _ in range(2)] == ["PROVIDER_FAILED"] * 2
    assert not stripe.list("refund")
    stripe.responses.clear()
    assert await shop.run("Refund") == "REFUNDED"


async def test_expired_authorization(shop: Payments, stripe: StandIn) -> None:
    await shop.create(authorize_request_id="a")
    stripe.intent._api_cancel(stripe.intent.id)
    assert await shop.run("Capture") == "AUTHORIZATION_EXPIRED"
    assert state_of(await shop.get()) == "EXPIRED"


async def test_already_captured_is_no_failure(shop: Payments, stripe: StandIn) -> None:
    """medusajs/medusa#13301: the loser of two captures cancelled and refunded a good order."""

    async def lose_race(run: Any) -> Any:
        await run()
        return await answer_with(400, code="payment_intent_unexpected_state")(run)

    await shop.create(authorize_request_id="a")
    stripe.faults["capture"] = lose_race
    assert await shop.run("Capture") == "CAPTURED"
    assert not stripe.list("refund")


async def test_capture_in_the_dashboard_is_refunded_by_a_void(
    shop: Payments, stripe: StandIn
) -> None:
    await shop.create(authorize_request_id="a")
    stripe.intent._api_capture(stripe.intent.id)
    stripe.intent.amount_received = 400
    assert await shop.run("Capture") == "CAPTURED_ELSEWHERE"
    assert (await shop.run("Void"), len(stripe.list("refund"))) == ("VOIDED", 1)


async def test_webhooks_that_overtake_responses_count_nothing_twice(
    shop: Payments, stripe: StandIn
) -> None:
    """saleor/saleor#14648 and #19220, woocommerce/woocommerce-gateway-stripe#838."""

    async def overtake(run: Any) -> Any:
        response = await run()
        await shop.deliver(build_event("any", json.loads(response.body)))
        return response

    stripe.faults = dict.fromkeys(("payment_intents", "confirm", "capture", "refunds"), overtake)
    await shop.pay()
    assert await shop.run("Refund", amount=euros("0.98")) == "PARTIALLY_REFUNDED"
    payment = await shop.get()
    assert (payment.captured, payment.refunded) == (euros("10"), euros("0.98"))
    assert [len(stripe.list(each)) for each in ("payment_intent", "charge", "refund")] == [1, 1, 1]


async def test_repeated_and_reordered_events_record_a_dashboard_refund_once(
    shop: Payments, stripe: StandIn
) -> None:
    await shop.create(authorize_request_id="a")
    events = [build_event("payment_intent.amount_capturable_updated", stripe.intent)]
    await shop.run("Capture")
    events.append(build_event("refund.created", stripe.refund_in_dashboard(250)))
    events.append(build_event("charge.refunded", stripe.intent.latest_charge))
    await asyncio.gather(*map(shop.deliver, reversed(events * 2)))
    payment = await shop.get()
    assert (state_of(payment), payment.refunded) == ("PARTIALLY_REFUNDED", euros("2.50"))
    assert len(stripe.list("refund")) == 1


async def test_unsigned_old_and_foreign_events_change_nothing(
    shop: Payments, stripe: StandIn
) -> None:
    await shop.pay()
    event = build_event("refund.created", stripe.refund_in_dashboard(250))
    for signing in ({"secret": "whsec_other"}, {"age_s": 3600}):
        with pytest.raises(PeerFailed) as refused:
            await shop.deliver(event, **signing)
        assert refused.value.reason == "BAD_SIGNATURE"
    for body, signature in ((event, ""), (event, "t=1,v1=é"), (b"\xff", "t=1,v1=0")):
        with pytest.raises(PeerFailed) as refused:
            await shop.call("ReceiveStripeEvent", body=body, signature=signature)
        assert refused.value.reason == "BAD_SIGNATURE"
    copy = type(stripe.intent)(1000, "eur", metadata={"shop_payment_id": "p"})
    for subject in (copy, {"object": "payment_intent", "id": "pi_gone"}, {"object": "balance"}):
        await shop.deliver(build_event("any", subject))
    assert state_of(await shop.get()) == "CAPTURED"


async def test_inquiry_is_no_chargeback(shop: Payments, stripe: StandIn) -> None:
    await shop.pay()
    for status, state in (("warning_needs_response", "CAPTURED"), ("needs_response", "DISPUTED")):
        for _ in range(2):
            await shop.deliver(stripe.dispute("du_1", status))
        assert state_of(await shop.get()) == state


async def test_won_dispute_ends_only_its_own_chargeback(shop: Payments, stripe: StandIn) -> None:
    await shop.pay()
    await shop.run("Refund", amount=euros("1"))
    for id, status, state in (
        ("du_1", "won", "PARTIALLY_REFUNDED"),
        ("du_1", "needs_response", "PARTIALLY_REFUNDED"),  # what a slower webhook has read
        ("du_1", "won", "PARTIALLY_REFUNDED"),
        ("du_2", "under_review", "DISPUTED"),
        ("du_3", "lost", "DISPUTED"),
        ("du_2", "won", "DISPUTED"),
        ("du_3", "won", "PARTIALLY_REFUNDED"),
    ):
        await shop.deliver(stripe.dispute(id, status))
        assert state_of(await shop.get()) == state
    assert await shop.run("Refund", request_id="rest") == "REFUNDED"


async def test_dashboard_refund_replaces_a_failed_one(shop: Payments, stripe: StandIn) -> None:
    await shop.pay()
    await shop.run("Refund", amount=euros("4"))
    await shop.fail_refund()
    again = stripe.refund_in_dashboard(400)
    again.created = stripe.list("refund")[0].created + 1
    with pytest.raises(PeerFailed) as refused:
        await shop.call("RetryFailedRefund", refund_id=(await shop.list_owed())[0].refund_id)
    assert (refused.value.reason, len(stripe.list("refund"))) == ("ALREADY_REPAID", 2)
    await asyncio.gather(*(shop.deliver(build_event("refund.created", again)) for _ in range(2)))
    assert (await shop.list_owed(), (await shop.get()).refunded) == ([], euros("4"))
    await shop.fail_refund()
    assert [each.amount for each in await shop.list_owed()] == [euros("4")]


async def test_refund_that_fails_later_stays_listed_until_it_is_paid(
    shop: Payments, stripe: StandIn, monkeypatch: pytest.MonkeyPatch
) -> None:
    await shop.pay()
    await shop.run("Refund", amount=euros("4"))
    events = [await shop.fail_refund()]
    (owed,) = await shop.list_owed()
    assert (owed.amount, owed.state) == (euros("4"), "owed")
    retry = partial(shop.call, "RetryFailedRefund", refund_id=owed.refund_id)
    settle = partial(shop.call, "SettleFailedRefund", refund_id=owed.refund_id, note="by transfer")
    stripe.faults["refunds"] = lose_response
    for unfinished in (retry, settle):
        with pytest.raises(PeerFailed):
            await unfinished()
    assert [each.state for each in await shop.list_owed()] == ["retrying"]
    stripe.responses.clear()
    assert [(await retry()).state for _ in range(2)] == ["repaid"] * 2
    await shop.deliver(events[0])
    assert (await shop.list_owed(), len(stripe.list("refund"))) == ([], 2)
    events.append(await shop.fail_refund())
    await shop.run("Refund", request_id="another", amount=euros("1"))
    await shop.fail_refund()
    assert sorted(each.amount.units for each in await shop.list_owed()) == [1, 4]
    with monkeypatch.context() as patch:
        patch.setattr(failed_refunds, "LISTED_MAX", 1)
        first = await shop.call("ListFailedRefunds")
        second = await shop.call("ListFailedRefunds", page_token=first.next_page_token)
        assert sorted(each.refunds[0].amount.units for each in (first, second)) == [1, 4]
        assert (len(first.refunds), second.next_page_token) == (1, "")
    await settle()
    await asyncio.gather(*map(shop.deliver, events))
    assert [each.amount.units for each in await shop.list_owed()] == [1]
    assert (await shop.get()).refunded == euros("5")


async def test_refund_that_fails_at_once_is_only_its_callers(
    shop: Payments, stripe: StandIn
) -> None:
    await shop.pay()
    stripe.faults["refunds"] = lose_response
    await shop.run("Refund")
    await shop.fail_refund()
    assert (await shop.run("Refund"), await shop.list_owed()) == ("REFUND_FAILED", [])


@pytest.mark.parametrize(
    ("code", "amount", "expected"),
    [
        ("USD", "19.99", 1999),
        ("JPY", "500", 500),  # opencollective/opencollective#4297: a hundred times too much
        ("UGX", "1000", 100_000),  # WordPress/wordcamp.org#1320: a hundredth
        ("ISK", "5", 500),
        ("HUF", "10.45", 1045),
        ("KWD", "18.6", 18_600),  # woocommerce/woocommerce-gateway-stripe#2720: a tenth
        ("MGA", "7", 7),
        ("MGA", "7.20", None),
    ],
)
def test_amounts_are_in_stripes_units(code: str, amount: str, expected: int | None) -> None:
    assert to_stripe_amount(Money.of(code, amount)) == expected
    assert expected is None or from_stripe_amount(code, expected) == Money.of(code, amount)


async def test_every_request_uses_stripes_units(shop: Payments, stripe: StandIn) -> None:
    await shop.create(amount=as_message(Money.of("JPY", 500)), authorize_request_id="a")
    await shop.run("Capture")
    await shop.run("Refund", amount=as_message(Money.of("JPY", 30)))
    await shop.deliver(build_event("refund.created", stripe.refund_in_dashboard(20)))
    assert (stripe.intent.amount, stripe.intent.currency) == (500, "jpy")
    assert from_message("refunded", (await shop.get()).refunded) == Money.of("JPY", 50)


@pytest.mark.parametrize(("code", "amount"), [("MGA", "7.20"), ("KWD", "5.124")])
async def test_amount_is_refused_rather_than_rounded(
    shop: Payments, stripe: StandIn, code: str, amount: str
) -> None:
    stripe.faults["payment_intents"] = answer_with(400, param="amount")
    await shop.create(amount=as_message(Money.of(code, amount)), authorize_request_id="a")
    assert (await shop.get()).decline_reason == "AMOUNT_UNSUPPORTED"
    assert not stripe.list("payment_intent")


async def test_card_keeps_its_token_and_its_owner(shop: Payments, stripe: StandIn) -> None:
    first, again = await shop.add_card(), await shop.add_card()
    assert (first, first.last_four, first.provider_card) == (again, "4242", "")
    with pytest.raises(PeerFailed) as refused:
        await shop.call("vault.Describe", card_token=first.card_token, user_id="bob")
    assert refused.value.code == "NOT_FOUND"
    stripe.faults["sources"] = answer_with(404, code="resource_missing", param="customer")
    assert (await shop.add_card(), len(stripe.list("customer"))) == (first, 2)


async def test_card_numbers_go_nowhere(shop: Payments, stripe: StandIn) -> None:
    fields = {each.name: value for each, value in card_of(GOOD).ListFields()}
    attempts = {
        "CARD_NUMBER_REFUSED": partial(shop.call, "vault.Tokenize", **fields),
        "INVALID": partial(shop.call, "AddStripeCard", user_id="ann", stripe_token=GOOD),
    }
    for reason, attempt in attempts.items():
        with pytest.raises(PeerFailed) as refused:
            await attempt()
        assert (refused.value.reason, GOOD in str(refused.value)) == (reason, False)
    assert not stripe.requests


async def test_payments_stay_with_their_provider(stripe: StandIn, tmp_path: Path) -> None:
    tables, fields = FakeTables(), {each.name: value for each, value in card_of(GOOD).ListFields()}
    with Ledger(tmp_path / "ledger") as ledger:
        async with (
            running_payments(stripe, ledger, tables, uses_stripe=False) as before,
            running_payments(stripe, ledger, tables) as after,
        ):
            card = await before.call("vault.Tokenize", **fields)
            old = {"card_token": card.card_token, "amount": euros("1"), "authorize_request_id": "a"}
            await before.call("CreateIntent", payment_id="old", **old)
            assert await after.run("Capture", payment_id="old") == "CAPTURED"
            refused = await after.call("CreateIntent", payment_id="new", **old)
            assert refused.decline_reason == "CARD_NOT_USABLE"
            await after.create()
            assert await before.run("Authorize") == "STRIPE_OFF"
            assert await after.run("Authorize") == "AUTHORIZED"
        assert {entry.request.payment_id for _, entry in await ledger.list_entries(0, 9)} == {"old"}


@pytest.mark.parametrize(
    ("status", "moves", "currency", "lost"),
    [
        ("lost", (-1000, 300), "eur", "7"),
        ("prevented", (-1000,), "eur", "10"),
        ("lost", (-400,), "eur", "4"),
        ("won", (-1000,), "eur", "10"),
        ("lost", (-1000, 300, 200, -100), "eur", "6"),
        ("won", (-1100, 1080), "usd", "0"),
        ("lost", (-1100, 550), "usd", "5"),
    ],
)
async def test_dispute_is_booked_by_its_balance_transactions(
    shop: Payments, stripe: StandIn, status: str, moves: tuple[int, ...], currency: str, lost: str
) -> None:
    await shop.pay()
    for count in (*range(1, len(moves) + 1), 1):  # the last reading is outdated
        event = stripe.dispute("du_1", status, *moves[:count], currency=currency)
        await asyncio.gather(shop.deliver(event), shop.deliver(event))
    signs = {"DISPUTED": 1, "REINSTATED": -1}
    events = (await shop.call("ListEvents", payment_id="p")).events
    nanos = sum(
        from_message("amount", e.amount).nanos * signs[e.kind] for e in events if e.kind in signs
    )
    assert Money("EUR", nanos) == Money.of("EUR", lost)


async def test_refund_without_status_or_metadata_counts(shop: Payments, stripe: StandIn) -> None:
    await shop.pay()
    refund = stripe.refund_in_dashboard(300)
    refund.status = refund.metadata = None
    await shop.deliver(build_event("refund.created", refund))
    assert await shop.run("Refund", amount=euros("1")) == "PARTIALLY_REFUNDED"
    assert (await shop.get()).refunded == euros("4")


@pytest.mark.parametrize("known_steps", range(4))
async def test_restore_adopts_a_refund_that_failed_and_was_sent_again(
    stripe: StandIn, tmp_path: Path, known_steps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dynamo_shop.services.payment.stripe.sync.INTENTS_PER_PAGE", 1)
    tables, backups = FakeTables(), []
    with Ledger(tmp_path / "ledger") as ledger:
        async with running_payments(stripe, ledger, tables) as shop:
            await shop.pay()
            backups.append(tables.back_up())
            await shop.run("Refund", amount=euros("3"))
            backups.append(tables.back_up())
            for _ in range(2):
                await shop.fail_refund()
                backups.append(tables.back_up())
                await shop.call("RetryFailedRefund", refund_id=stripe.list("refund")[0].id)
            card = {"card_token": (await shop.add_card()).card_token, "user_id": "ann"}
            await shop.call(
                "CreateIntent", payment_id="lost", order_id="o", amount=euros("7"), **card
            )
            await shop.run("Authorize", payment_id="lost")
        tables.restore(backups[known_steps])
        async with running_payments(stripe, ledger, tables) as shop:
            working = asyncio.create_task(shop.service.work())

            async def is_compared() -> bool:
                return not (await shop.call("GetReconciliation")).is_pending

            await eventually(is_compared)
            working.cancel()
            await asyncio.wait([working])
            assert ((await shop.get()).refunded, await shop.list_owed()) == (euros("3"), [])
            lost, *refunds = (await shop.call("GetReconciliation")).discrepancies
    assert (lost.reference, lost.order_id, lost.amount) == (stripe.intent.id, "o", euros("7"))
    assert (len(refunds), stripe.executed["refunds"]) == (0 if known_steps else 3, 3)


@pytest.mark.parametrize("lost", ["refund", "payment", "another shop's payment"])
async def test_stripe_shows_that_directories_were_copied_back(
    stripe: StandIn, tmp_path: Path, lost: str
) -> None:
    tables = FakeTables()
    with Ledger(tmp_path / "ledger") as ledger:
        async with running_payments(stripe, ledger, tables) as shop:
            backup = tables.back_up()
            await shop.pay()
            if lost == "refund":
                backup = tables.back_up()
                await shop.run("Refund", amount=euros("3"))
        tables.restore(backup, is_copy=True)
        is_own = lost != "another shop's payment"
        tables.table_ids["shop_stripe"] += not is_own
        async with running_payments(stripe, ledger, tables, names=("config",)) as shop:
            await shop.service._build_stripe_sync().compare_newest(30_000)
            found = await shop.call("GetReconciliation")
    assert (bool(found.restore_id), len(found.discrepancies)) == (is_own, int(is_own))
