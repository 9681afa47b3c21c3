"""The pages and routes of a shop that uses Stripe."""

import csv
from collections.abc import AsyncIterator
from pathlib import Path

import grpc.aio
import pytest
from shop.gateway import CARD, PASSWORD, Web
from shop.pages import PATIENT, Shopper, enter_card
from shop.server import whole_shop
from shop.stripe_stand_in import (
    CHALLENGED,
    GOOD,
    REFUSED_ON_ENTRY,
    StandIn,
    answer_with,
    build_event,
    running_stripe,
    sign,
)
from timing.polling import eventually

from dynamo_protos import hipstershop_pb2, hipstershop_pb2_grpc
from dynamo_shop.domain.stripe_settings import StripeAccount
from dynamo_shop.gateway.visit import Gateway
from dynamo_shop.runtime.failures import peer_error
from dynamo_shop.runtime.peers import Peers

pytestmark = pytest.mark.slow


@pytest.fixture
async def stripe() -> AsyncIterator[StandIn]:
    async with running_stripe() as stand_in:
        yield stand_in


@pytest.fixture
async def web(stripe: StandIn, tmp_path: Path) -> AsyncIterator[Web]:
    async with (
        whole_shop(tmp_path / "ledger", stripe.settings) as shop,
        Peers(f"127.0.0.1:{shop.server.port}") as peers,
    ):
        web = Web(shop, Gateway(peers, stripe=stripe.settings.account))
        web.gateway.flags.apply(PATIENT)
        await web.stock("mug")
        yield web


async def reach_payment(web: Web) -> Shopper:
    ann = await Shopper(web).register("ann")
    await ann.add_to_cart("mug")
    await ann.reach_payment()
    return ann


async def wait_for_capture(stripe: StandIn) -> None:
    async def is_captured() -> bool:
        return bool(stripe.intent.status == "succeeded")

    await eventually(is_captured)


async def test_challenge_saved_card_one_click_and_erasure(web: Web, stripe: StandIn) -> None:
    ann = await reach_payment(web)
    for token in ("", stripe.tokenize(REFUSED_ON_ENTRY)):
        assert (
            'id="error-stripe_token"'
            in (await ann.submit("/payment", 422, stripe_token=token)).html
        )
    await ann.submit("/payment", stripe_token=stripe.tokenize(CHALLENGED), save="on")
    assert f'data-client-secret="{stripe.intent.client_secret}"' in ann.page.html
    assert stripe.intent.client_secret not in ann.page.text
    stripe.authenticate()
    assert "Your order is confirmed" in (await ann.submit("/payment")).text
    await wait_for_capture(stripe)

    web.shop.flags.apply({"warehouse.manual_picking": True})
    await ann.post("/product/mug/buy", (await ann.open("/product/mug")).find_form("/cart")[1])
    stripe.authenticate()
    assert "Your order is confirmed" in (await ann.submit("/buy")).text
    await wait_for_capture(stripe)
    assert len(stripe.list("charge")) == 2
    await ann.submit("/cancel")
    await ann.reload_until("Refunded $17.98")
    assert [each.amount for each in stripe.list("refund")] == [1798]

    (customer,) = stripe.list("customer")
    assert customer.id not in (await ann.client.get("/api/me")).text
    assert customer.id in (await ann.client.get("/account/export")).text
    await ann.open("/account/privacy")
    await ann.submit("/erase", password=PASSWORD)
    assert not stripe.list("customer")


async def test_no_page_or_route_takes_a_card_number(web: Web, stripe: StandIn) -> None:
    ann, bob = await reach_payment(web), await web.sign_up("bob")
    for path in ("/api/me/cards", "/api/me/card-tokens"):
        response = await bob.post(path, json=CARD)
        assert response.json()["error"]["reason"] == "CARD_NUMBER_REFUSED"
    for url, action in ((ann.url, "/payment"), ("/account/wallet", "/cards")):
        assert 'autocomplete="cc-' not in (await ann.open(url)).html
        assert "4242424242424242" not in (await ann.submit(action, 409, **enter_card(GOOD))).html
    async with grpc.aio.insecure_channel(f"127.0.0.1:{web.shop.server.port}") as channel:
        charge = hipstershop_pb2.ChargeRequest(
            amount={"currency_code": "USD", "units": 5}, credit_card={"credit_card_number": GOOD}
        )
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await hipstershop_pb2_grpc.PaymentServiceStub(channel).Charge(charge, timeout=30)
    assert peer_error(refused.value).reason == "CARD_NUMBER_REFUSED"
    listings = {("/v1/payment_intents", ""), ("/v1/refunds", "")}  # read once, at the start
    assert {(path, body) for path, _, body in stripe.requests} <= listings


async def test_only_pages_with_a_card_may_reach_stripe(web: Web, stripe: StandIn) -> None:
    ann = await reach_payment(web)
    for url in (ann.url, "/account/wallet"):
        response = await ann.client.get(url)
        assert f'src="{stripe.url}/js.stripe.com/v3/"' in response.text
        assert f"script-src 'self' {stripe.url};" in response.headers["content-security-policy"]
        assert "stripe.com" not in response.headers["content-security-policy"]
    web.gateway.stripe = StripeAccount("pk_live_dummy")  # only the page's text is read
    response = await ann.client.get(ann.url)
    assert 'src="https://js.stripe.com/v3/"' in response.text
    assert "test mode" not in response.text
    assert "https://hooks.stripe.com" in response.headers["content-security-policy"]
    assert "stripe" not in (await ann.client.get("/cart")).headers["content-security-policy"]


async def test_staff_see_a_refund_that_failed_later(web: Web, stripe: StandIn) -> None:
    ann = await reach_payment(web)
    await ann.submit("/payment", stripe_token=stripe.tokenize())
    order_id = ann.url.rpartition("/")[2]
    await wait_for_capture(stripe)
    refund = stripe.refund_in_dashboard(250)

    async def deliver(secret: str = "whsec_dummy") -> int:
        body = build_event("refund.updated", refund)
        url, headers = "/api/webhooks/stripe", sign(body, secret)
        return (await web.guest().post(url, content=body, headers=headers)).status_code

    assert (await deliver("whsec_other"), await deliver()) == (401, 200)
    (share,) = (await web.call("order.GetOrder", order_id=order_id)).refunds
    assert (share.amount.units, share.amount.nanos) == (2, 500_000_000)
    refund.status = "failed"
    assert await deliver() == 200
    staff = await Shopper(web).register("sam", "staff")
    assert "$2.50 for this order Owed" in (await staff.open("/staff/stuck")).text
    stripe.faults["refunds"] = answer_with(400)
    assert "declined the refund again" in (await staff.submit(f"{refund.id}/retry", 409)).text
    assert "Failed refunds" not in (await staff.submit(f"{refund.id}/retry")).text
    assert [each.amount for each in stripe.list("refund")] == [250, 250]
    assert "Refunded $2.50" in (await ann.open(f"/orders/{order_id}")).text


async def test_order_follows_a_late_failure_and_a_won_dispute(web: Web, stripe: StandIn) -> None:
    async def deliver(body: bytes) -> None:
        response = await web.guest().post("/api/webhooks/stripe", content=body, headers=sign(body))
        assert response.status_code == 200

    async def read_amounts() -> list[str]:
        (row,) = csv.DictReader((await staff.client.get("/staff/orders.csv")).text.splitlines())
        names = ("payment", "refunded", "charged_back", "refund_owed", "paid_by_hand")
        return [row[name] for name in names]

    ann, staff = await reach_payment(web), await Shopper(web).register("sam", "staff")
    await ann.submit("/payment", stripe_token=stripe.tokenize())
    await staff.open(url := f"/orders/{ann.url.rpartition('/')[2]}")
    await staff.reload_until("Refund without a return")
    await staff.submit("/refund", amount="4")
    (refund,) = stripe.list("refund")
    refund.status = "failed"
    await deliver(build_event("refund.failed", refund))
    text = (await ann.open(url)).text
    assert "The bank returned a refund of $4.00" in text
    assert "Refund Refund failed" in text
    assert "Payment Refund failed Ship to" in text
    await staff.open("/staff/orders")
    await staff.reload_until("$4.00 to refund")
    assert "Banks have returned 1 refund" in staff.page.text
    assert await read_amounts() == ["refund_failed", "0.00", "0.00", "4.00", "0.00"]
    await staff.open("/staff/stuck")
    await staff.submit(f"{refund.id}/settle", note="Bank transfer")
    assert "$4.00 paid in another way: Bank transfer" in (await ann.open(url)).text

    await deliver(stripe.dispute("du_1", "needs_response"))
    assert await read_amounts() == ["partially_refunded", "0.00", "17.98", "0.00", "4.00"]
    await deliver(stripe.dispute("du_1", "won"))
    assert await read_amounts() == ["partially_refunded", "0.00", "0.00", "0.00", "4.00"]
    assert "Chargeback reversed $17.98" in (await staff.open(url)).text
    await staff.submit("/refund", amount="1")
    assert [each.amount for each in stripe.list("refund")] == [400, 100]


async def test_pages_hold_a_refunded_order_and_do_not_refund_its_return(
    web: Web, stripe: StandIn
) -> None:
    ann, staff = await reach_payment(web), await Shopper(web).register("sam", "staff")
    await ann.submit("/payment", stripe_token=stripe.tokenize())
    await staff.open(url := f"/orders/{ann.url.rpartition('/')[2]}")
    await staff.reload_until("Ship this order")
    body = build_event("refund.created", stripe.refund_in_dashboard(stripe.intent.amount))
    await web.guest().post("/api/webhooks/stripe", content=body, headers=sign(body))
    text = (await staff.open("/staff/jobs")).text
    assert "On hold, do not pack" in text
    assert "Mark packed" not in text
    await staff.open(url)
    await staff.submit("/ship", 409, carrier="DHL")
    await staff.submit("/ship", carrier="DHL", force="on")
    await staff.submit("/returns")
    assert "It counts towards this return" in staff.page.text
    await staff.submit(staff.page.find_form("/reject")[0].removesuffix("/reject"))
    assert "$17.98 of this was repaid" in staff.page.text
    assert len(stripe.list("refund")) == 1


async def test_currency_that_stripe_cannot_charge_exactly_is_refused(web: Web) -> None:
    staff, path = await Shopper(web).register("sam", "staff"), "/staff/currencies"
    await staff.open(path)
    for code in ("KWD", "MGA"):
        page = await staff.submit(path, 422, shop_currency_code=code)
        assert f"cannot charge the smallest unit of {code}" in page.text
    await staff.submit(path, shop_currency_code="JPY")
    page = await staff.submit("/rates", 422, currency_code="TND", rate="0.02")
    assert "cannot charge the smallest unit of TND" in page.text
    await web.call("currency.PutCurrencySettings", shop_currency_code="BHD")
    assert "Most purchases in BHD fail" in (await staff.open(path)).text
    await staff.submit("/rates", currency_code="EUR", rate="2.4")
