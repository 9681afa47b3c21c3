"""Checkout, orders, and the pages of staff and sellers."""

import asyncio
import re
from pathlib import Path
from typing import Any

import pytest
from shop.catalog import background_work
from shop.gateway import RECIPIENT
from shop.pages import Shopper, enter_card, running_storefront, without_services

from dynamo_protos.shop import checkout_pb2, events_pb2, fraud_pb2

pytestmark = pytest.mark.slow

CHALLENGED = "4000 0025 0000 3155"
ONE_MUG = {"product_id": "mug", "quantity": 1}


async def list_orders(shopper: Shopper) -> Any:
    return (await shopper.web.call("order.ListOrders", user_id=shopper.user_id)).orders


async def test_listed_test_cards_do_what_the_page_says(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = await Shopper(web).register("ann")
        await ann.open("/checkout")
        assert ann.url == "/cart"
        await ann.add_to_cart("mug")
        listed = re.findall("<code>([0-9 ]{19})</code>", (await ann.reach_payment()).html)
        succeeds, challenged, declined, poor = listed
        for typed, field in [
            ({"number": "4242 4242 4242 4241"}, "number"),
            ({"expiry": "13/39"}, "expiry"),
            ({"expiry": "1/2020"}, "expiry"),
            ({"security_code": "1"}, "security_code"),
        ]:
            page = await ann.submit("/payment", 422, **enter_card() | typed)
            values = page.find_form("/payment")[1]
            assert page.invalid_fields == [field]
            assert (values["number"], values["security_code"]) == ("", "")
            assert values["expiry"] == typed.get("expiry", "01/39")
        assert "was declined" in (await ann.submit("/payment", 402, **enter_card(declined))).text
        assert (
            "insufficient funds. Try"
            in (await ann.submit("/payment", 402, **enter_card(poor))).text
        )

        page = await ann.submit("/payment", **enter_card(challenged))
        assert "The answer is yes" in page.text
        assert challenged not in page.text
        assert not re.search(r"(?<![\w-])0025(?![\w-])", page.text), "its last digits"
        assert "not confirmed" in (await ann.submit("/payment", 402, challenge_answer="no")).text
        assert not await list_orders(ann)
        assert "is confirmed" in (await ann.submit("/payment", **enter_card(succeeds))).text


async def test_repeated_submissions_buy_once_at_the_quoted_total(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = await Shopper(web).register("ann")
        await ann.add_to_cart("mug")
        assert "Pay $17.98" in (await ann.reach_payment()).text
        await web.stock("mug", "9.99")
        page = await ann.submit("/payment", 409, **enter_card())
        assert "have changed" in page.text
        assert "Pay $18.98" in page.text

        action, values = page.find_form("/payment")
        values |= enter_card()
        async with without_services(web, "checkout") as down:
            cut_off = Shopper(down)
            cut_off.client.cookies = ann.client.cookies
            _, retry = (await cut_off.post(action, values, 503)).find_form("/payment")
        assert retry["key"] == values["key"]
        assert "number" not in retry
        await asyncio.gather(*(ann.post(action, each) for each in (values, values, retry)))
        await ann.post(action, values)
        (order,) = await list_orders(ann)
        assert ann.url == f"/orders/{order.order_id}"
        assert (order.total.units, order.total.nanos) == (18, 980_000_000)


async def test_promotion_tax_express_and_split_payment(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        await web.call("pricing.PutTaxTable", rates=[{"country": "FR", "percent": "20"}])
        sam, ann = await Shopper(web).register("sam", "staff"), await Shopper(web).register("ann")
        await sam.open("/staff/promotions")
        page = await sam.submit("/promotions", 422, name="Half price", code="HALF", percent="150")
        assert page.invalid_fields == ["percent"]
        assert "50% off" in (await sam.submit("/promotions", percent="50")).text

        await ann.add_to_cart("mug", "2")
        await ann.open("/checkout")
        await ann.submit("/checkout", **RECIPIENT)
        page = await ann.submit("/shipping", 422, shipping="express", code="NONE")
        assert page.invalid_fields == ["code"]
        page = await ann.submit("/shipping", code="half")
        assert "Half price −$8.99 Tax $1.80" in page.text
        cards = enter_card() | enter_card(CHALLENGED, "second_")
        for amount in ("", "0", "500", "1.234"):
            page = await ann.submit("/payment", 422, **cards, second_amount=amount)
            assert page.invalid_fields == ["second_amount"]
        await ann.submit("/payment", **cards, second_amount="5", billing_country="Japan")
        assert "+ $5.00)" in (await ann.submit("/payment", challenge_answer="yes")).text
        (order,) = await list_orders(ann)
        assert (order.shipping_option, len(order.payments)) == ("express", 2)
        assessment = await web.call("fraud.GetAssessment", order_id=order.order_id)
        assert "country-mismatch" in [reason.rule_id for reason in assessment.reasons]

        await sam.submit("/delete")
        assert not (await web.call("pricing.ListPromotions")).promotions


async def test_a_new_order_can_be_cancelled_by_default(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = await Shopper(web).register("ann")
        await ann.buy("mug")
        await ann.reload_until("Payment received")
        assert "you can cancel until about" in ann.page.text
        assert "is cancelled" in (await ann.submit("/cancel")).text


async def test_one_click_order_and_a_return(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        web.shop.flags.apply({"warehouse.cancel_window_s": 0})
        sam, ann = await Shopper(web).register("sam", "staff"), await Shopper(web).register("ann")
        values = (await ann.open("/product/mug")).find_form("/cart")[1] | {"quantity": "3"}
        assert (
            "default address and card. Save"
            in (await ann.post("/product/mug/buy", values, 409)).text
        )
        await ann.open("/account/wallet")
        await ann.submit("/addresses", **RECIPIENT)
        await ann.submit("/cards", **enter_card(CHALLENGED))
        assert "Pay $35.96" in (await ann.post("/product/mug/buy", values)).text
        values = ann.page.find_form("/buy")[1]
        await ann.submit("/buy")
        await ann.submit("/buy", challenge_answer="yes")
        assert "3 × $8.99" in (await ann.post("/product/mug/buy", values)).text
        (order,) = await list_orders(ann)
        assert order.shipping_option == "standard"
        await (await Shopper(web).register("bob")).open(ann.url, 404)

        await ann.reload_until("Return items")
        await ann.submit("/returns", 422, units_0="0")
        assert (await ann.submit("/returns", 422, units_0="4")).invalid_fields == ["units_0"]
        assert "Refund: $17.98" in (await ann.submit("/returns", units_0="2")).text
        assert "Receive and refund" not in ann.page.text
        assert (await ann.open("/orders")).find_links("/orders/") == [f"/orders/{order.order_id}"]

        (url,) = (await sam.open("/staff/returns")).find_links("/orders/")
        await sam.open(url)
        await sam.submit(sam.page.find_form("/reject")[0].removesuffix("/reject"))
        await sam.reload_until("Refunded $17.98")
        assert "No open returns" in (await sam.open("/staff/returns")).text
        assert (await sam.open("/staff/orders?q=ann@example.com")).find_links("/orders/") == [url]
        assert "No orders match" in (await sam.open("/staff/orders?q=no@example.com")).text


async def test_one_click_charges_only_the_total_that_was_shown(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = await Shopper(web).register("ann")
        await ann.open("/account/wallet")
        await ann.submit("/addresses", **RECIPIENT)
        await ann.submit("/cards", **enter_card())
        page = await ann.open("/product/mug")
        assert "One click buys one for $17.98" in page.text
        await web.stock("mug", "95")
        page = await ann.post("/product/mug/buy", page.find_form("/cart")[1], 409)
        assert "Pay $103.99" in page.text
        assert not await list_orders(ann)
        assert "is confirmed" in (await ann.submit("/buy")).text

        values = (await ann.open("/product/mug")).find_form("/cart")[1]
        await ann.submit("/currency", currency_code="JPY")
        await ann.post("/product/mug/buy", values)
        totals = [(each.total.currency_code, each.total.units) for each in await list_orders(ann)]
        assert totals == [("USD", 103)] * 2


async def test_an_abandoned_one_click_challenge_leaves_the_last_unit_on_offer(
    tmp_path: Path,
) -> None:
    async with running_storefront(tmp_path) as web:
        await web.call("inventory.Adjust", product_id="mug", difference=-99, request_id="few")
        ann = await Shopper(web).register("ann")
        await ann.open("/account/wallet")
        await ann.submit("/addresses", **RECIPIENT)
        await ann.submit("/cards", **enter_card(CHALLENGED))
        values = (await ann.open("/product/mug")).find_form("/cart")[1]
        assert "Confirm with your bank" in (await ann.post("/product/mug/buy", values)).text
        assert "Sold out" in (await Shopper(web).open("/product/mug")).text
        assert "is confirmed" in (await ann.buy("mug")).text


async def test_back_and_reload_lead_to_a_step_that_still_applies(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = await Shopper(web).register("ann")
        await ann.add_to_cart("mug")
        await ann.open("/checkout/payment?address=removed")
        assert ann.url.startswith("/checkout?")
        action, values = (await ann.reach_payment()).find_form("/payment")
        payment_url = ann.url
        await ann.submit("/payment", **enter_card())
        for url in (payment_url, payment_url.replace("payment", "shipping"), "/checkout"):
            await ann.open(url)
            assert ann.url == "/cart"
        page = await ann.post(action, values | enter_card() | {"key": "another-tab"})
        assert "If you have just paid" in page.text
        assert len(await list_orders(ann)) == 1


async def test_open_returns_are_paged_without_gaps_or_repeats(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        web.shop.flags.apply({"warehouse.cancel_window_s": 0})
        sam, urls = await Shopper(web).register("sam", "staff"), []
        for count in (1, 20, 1):
            await sam.buy("mug", str(count))
            await sam.reload_until("Return items")
            urls.append(sam.url)
            request = {"order_id": sam.url.rpartition("/")[2], "lines": [ONE_MUG]}
            for n in range(count):
                await web.call("order.RequestReturn", **request, request_id=f"r{n}")
        first = await sam.open("/staff/returns")
        second = await sam.open(first.find_links("/staff/returns?page=")[0])
        assert (first.find_links("/orders/"), second.find_links("/orders/")) == (urls[:2], urls[2:])


async def test_manual_review_picking_and_cancellation(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        web.shop.flags.apply({"warehouse.manual_picking": True})
        big = fraud_pb2.FraudRule(rule_id="big", description="Many units", points=75)
        big.conditions.add(feature="units", at_least=5)
        await web.call("fraud.PutRules", rules=[big])
        sam, ann = await Shopper(web).register("sam", "staff"), await Shopper(web).register("ann")
        page = await ann.buy("mug", "5")
        assert "We are checking your order" in page.text
        assert "Many units" not in page.text
        assert "Many units" in (await sam.open("/staff/fraud")).text
        action, values = next(form for form in sam.page.forms if form[0].startswith("/staff/"))
        assert (
            "Nothing to review" in (await sam.post(action, values | {"decision": "approve"})).text
        )
        assert "Cancel this order" in (await ann.submit("/payment")).text
        assert "is cancelled" in (await ann.submit("/cancel")).text

        await ann.buy("mug")
        await sam.open("/staff/jobs")
        await sam.reload_until("1 × Mug")
        await sam.submit(ann.url.rpartition("/")[2], state="packed")
        assert "already packed" in (await ann.submit("/cancel", 409)).text


async def test_staff_operate_the_shop(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web, background_work(web.shop, "analytics"):
        sam = await Shopper(web).register("sam", "staff")
        await sam.open("/staff/stock")
        await sam.submit("/mug", 422, difference="-101")
        assert "Mug mug Low 5" in (await sam.submit("/mug", difference="-95")).text
        await sam.buy("mug")
        await sam.open("/staff")
        await sam.reload_until("Revenue $17.98")

        await sam.open("/staff/settings")
        assert (await sam.submit("pace_s", 422, value="soon")).invalid_fields == ["value"]
        await sam.submit("feature.suggestions", value="false")
        settings = {each.name: each.value for each in (await web.call("config.GetConfig")).settings}
        assert settings["feature.suggestions"] == "false"

        await sam.add_to_cart("mug")
        await sam.reach_payment()
        await sam.submit("/payment", **enter_card(CHALLENGED))
        order_id = re.search("o[0-9a-f]{24}", sam.page.find_form("/payment")[1]["challenge_id"])
        assert order_id
        await web.call("checkout.ParkSaga", order_id=order_id[0], note="Ask the bank")
        await web.call("events.Enqueue", queue="q", events=[events_pb2.Event(kind="test.lost")])
        while not (await web.call("events.ListDeadLetters")).messages:
            await web.call("events.ReceiveMessages", queue="q", visibility_ms=1, receives_max=1)
        page = await sam.open("/staff/stuck")
        assert "Ask the bank" in page.text
        assert "test.lost" in page.text
        assert "no dead letters" in (await sam.submit("/dead-letters")).text
        assert "Ask the bank" not in (await sam.submit("/retry")).text
        status = await web.call("checkout.GetStatus", order_id=order_id[0])
        assert status.state == checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION


async def test_seller_offers_and_is_paid(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web, background_work(web.shop, "seller"):
        bob, ann = await Shopper(web).register("bob", "seller"), await Shopper(web).register("ann")
        await bob.open("/seller")
        await bob.submit("/seller", name="Mug World")
        page = await bob.submit("/offers", 422, product_id="none", price="6", difference="3")
        assert page.invalid_fields == ["product_id"]
        assert "Mug $6.00 3" in (await bob.submit("/offers", product_id="mug")).text

        assert "List price $8.99" in (await bob.open("/product/mug")).text
        page = await ann.open("/product/mug")
        assert "$6.00 Only 3 left Sold by Mug World" in page.text
        assert "$8.99 from Dynamo Shop" in page.text
        await ann.buy("mug")
        await bob.open("/seller")
        await bob.reload_until("$5.10 Pay out")
        assert "Payout" in (await bob.submit("/USD")).text
        assert "Withdraw" not in (await bob.submit("/withdraw")).text
