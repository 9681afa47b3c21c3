"""A customer's journey in Chromium, against `dynamo-shop up`, while a store node is killed."""

import asyncio
import re
import signal
from pathlib import Path

import httpx
import pytest
from drivers.browser import open_browser
from selenium.webdriver import Chrome, Keys
from selenium.webdriver.common.by import By
from selenium.webdriver.support.ui import Select
from shop.pages import draw_png
from shop.storefront_tab import WAIT_S, Tab
from shop.stripe_stand_in import (
    CHALLENGED,
    GOOD,
    REFUSED_ON_ENTRY,
    StandIn,
    build_event,
    running_stripe,
    sign,
)

from dynamo_bench.shop.process import ShopProcess

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long, pytest.mark.external]

CUSTOMER = {"email": "ann@example.com", "password": "correct horse battery"}


def make_journey(shop: ShopProcess, browser: Chrome) -> None:
    """The customer and the staff use different host names, and so have separate cookies."""
    url = shop.facts["gateway"]
    staff, ann = Tab(browser, url), Tab(browser, url.replace("127.0.0.1", "shop.test"))
    staff_window = browser.current_window_handle
    password = Path(shop.facts["staff_password_file"]).read_text().strip()
    staff.open("/staff", "Sign in")
    staff.press("Sign in", "KPIs", email=shop.facts["staff_email"], password=password)
    staff.change_setting("warehouse.pick_delay_s", "3600")
    staff.change_setting("shipping.carrier_pace_s", "1")

    browser.switch_to.new_window()
    ann_window, phone = browser.current_window_handle, {"width": 390, "height": 844}
    metrics = {"deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone | metrics)
    ann.open("/search", "9 products")
    ann.open("/", "Kitchen")
    ann.press("Kitchen", "3 products")
    search = ann.find(".search input")
    search.send_keys("sungl")
    ann.wait(lambda _: ann.find("#suggestions").text == "sunglasses", "a suggestion")
    search.send_keys(Keys.ARROW_DOWN, Keys.ENTER)
    ann.expect("Results for “sunglasses”")
    ann.press("Sunglasses", "$19.99")
    ann.press("Add to cart", "$39.98", quantity="2")

    assert shop.kill("n2")
    ann.press("Check out", "Your cart is saved")
    ann.press("Create an account", "Already registered?")
    ann.press("Create account", "Where should we send it?", **CUSTOMER)
    Select(ann.find("[name=country]")).select_by_value("France")
    address = {"street_address": "1 Rue Haute", "city": "Paris", "postal_code": "75001"}
    ann.press("Continue to shipping", "Express", name="Ann Lee", **address)
    ann.press("Continue to payment", "Pay $48.97")
    card = {"number": "4000 0025 0000 3155", "expiry": "01/39", "security_code": "123"}
    ann.find("[name=save]").click()
    ann.press("Pay", "Confirm with your bank", **card)
    shop.kill("n2")  # again, unless it is still down
    ann.press("Confirm payment", "Your order is confirmed", challenge_answer="yes")
    ann.expect("Payment received")

    browser.switch_to.window(staff_window)
    staff.open("/staff/jobs", "2 × Sunglasses")
    staff.press("Mark packed", "No open jobs")
    browser.switch_to.window(ann_window)
    ann.expect("Delivered")  # without a reload
    ann.press("Return items", "Reason")
    ann.press("Request return", "Refund: $19.99", reason="One is enough")
    browser.switch_to.window(staff_window)
    staff.open("/staff/returns", "Awaiting a returned parcel or a refund")
    staff.press("Sunglasses", "One is enough")
    staff.press("Receive and refund", "Refunded $19.99")
    browser.switch_to.window(ann_window)
    ann.expect("Refunded $19.99")

    ann.open("/product/6E92ZMYYFZ", "Mug")
    ann.press("Buy with one click", "Confirm with your bank")
    ann.press("Confirm payment", "Payment received", challenge_answer="yes")
    ann.press("Cancel this order", "You get the whole amount back")
    ann.press("Yes, cancel", "Refunded $17.98")
    ann.open("/orders", "Cancelled")
    assert len(browser.find_elements(By.CSS_SELECTOR, ".orders li")) == 2
    log = browser.get_log("browser")
    assert [entry for entry in log if entry["source"] in ("security", "javascript")] == []


async def test_journey_while_a_store_node_is_killed(tmp_path: Path) -> None:
    with open_browser() as browser:
        async with ShopProcess(directory=tmp_path) as shop:
            await asyncio.to_thread(make_journey, shop, browser)


def shop_on_one_node(shop: ShopProcess, browser: Chrome, photo: Path) -> None:
    url = shop.facts["gateway"]
    staff, ann = Tab(browser, url), Tab(browser, url.replace("127.0.0.1", "shop.test"))
    password = Path(shop.facts["staff_password_file"]).read_text().strip()
    staff.open("/staff", "Sign in")
    staff.press("Sign in", "KPIs", email=shop.facts["staff_email"], password=password)
    staff.open("/staff/products/6E92ZMYYFZ/edit", "Mug")
    staff.find("[type=file]").send_keys(str(photo))
    staff.press("Save", "are saved")
    ann.open("/register?next=/search", "Already registered?")
    ann.press("Create account", "Sunglasses", **CUSTOMER)
    ann.press("Sunglasses", "$19.99")
    ann.press("Add to cart", "Added to your cart")

    assert shop.kill("store", signal.SIGSTOP), "the supervisor would restart the nodes"
    try:
        assert all([shop.kill("n1"), shop.kill("n2")])
        browser.execute_cdp_cmd("Network.clearBrowserCache", {})
        ann.open("/search", "you are shopping as a guest")
        ann.press("Mug", "$8.99")
        ann.wait(lambda _: ann.find("main img[src*=media]").get_property("naturalWidth"), "a photo")
        ann.press("Add to cart", "$17.98", quantity="2")
        ann.press("Check out", "Accounts, orders and checkout are unavailable")
    finally:
        shop.kill("store", signal.SIGCONT)

    ann.open("/cart", "$37.97")
    ann.press("Check out", "Where should we send it?")
    Select(ann.find("[name=country]")).select_by_value("France")
    address = {"street_address": "1 Rue Haute", "city": "Paris", "postal_code": "75001"}
    ann.press("Continue to shipping", "Express", name="Ann Lee", **address)
    ann.press("Continue to payment", "Pay $46.96")
    card = {"number": "4242 4242 4242 4242", "expiry": "01/39", "security_code": "123"}
    ann.press("Pay", "Your order is confirmed", **card)
    ann.open("/cart", "Your cart is empty")


async def test_cart_is_filled_on_one_node_and_paid_when_the_others_are_back(tmp_path: Path) -> None:
    (photo := tmp_path / "mug.png").write_bytes(draw_png(64))
    with open_browser() as browser:
        async with ShopProcess(directory=tmp_path) as shop:
            await asyncio.to_thread(shop_on_one_node, shop, browser, photo)


def recover_account(shop: ShopProcess, browser: Chrome) -> None:
    ann, mails = Tab(browser, shop.facts["gateway"]), Path(shop.facts["mails"])

    def follow_link(to: str, page: str, text: str) -> None:
        def find_links(_: object) -> list[str]:
            sources = [file.read_text() for file in mails.glob(f"{page}.*.eml")]
            return re.findall(r"^http\S+", "".join(s for s in sources if f"To: {to}" in s), re.M)

        ann.wait(find_links, f"an email to {to}")
        browser.get(find_links(browser)[0])
        ann.expect(text)

    ann.open("/register?next=/account", "Already registered?")
    ann.press("Create account", "not confirmed yet", **CUSTOMER)
    follow_link(CUSTOMER["email"], "confirm-email", "Confirm your email address")
    ann.press("Confirm address", "The email address is confirmed")
    assert "not confirmed yet" not in ann.text

    email, password = "new@example.com", "another good password"
    ann.find("[action$='/email'] [name=password]").send_keys(CUSTOMER["password"])
    ann.press("Change address", "A link is on its way", new_email=email)
    follow_link(email, "confirm-email", "Confirm your email address")
    ann.press("Confirm address", email)

    browser.delete_all_cookies()
    ann.open("/login", "Sign in")
    ann.press("Forgot your password?", "We will email you a link")
    ann.press("Send link", "If that address has an account", email=email)
    for outcome in ("Your password is changed", "has been used"):
        follow_link(email, "reset-password", "Choose a new password")
        ann.press("Set password", outcome, new_password=password)
    ann.open("/account", "Sign in")
    ann.press("Sign in", email, email=email, password=password)


async def test_links_in_emails_confirm_an_address_and_reset_a_password() -> None:
    async with ShopProcess("--secure") as shop:
        with open_browser() as browser:
            await asyncio.to_thread(recover_account, shop, browser)


def pay_with_stripe(shop: ShopProcess, browser: Chrome, stripe: StandIn, shots: Path) -> None:
    """localstripe's card element has plain inputs where Stripe's has a frame."""
    ann = Tab(browser, shop.facts["gateway"])

    def enter_card(number: str, prefix: str = "") -> None:
        card = {"number": number, "exp_month": "01", "exp_year": "39", "cvc": "123"}
        for name, text in card.items():
            field = ann.find(f"[data-card-prefix='{prefix}'] [placeholder={name}]")
            field.clear()
            field.send_keys(text)

    def answer_bank(label: str, text: str) -> None:
        button = f"//button[.='{label} authentication']"
        ann.wait(lambda _: browser.find_element(By.XPATH, button), "the bank's dialog")
        browser.save_screenshot(shots / "challenge.png")
        browser.find_element(By.XPATH, button).click()
        ann.expect(text)

    browser.set_window_size(1280, 1100)
    password = Path(shop.facts["staff_password_file"]).read_text().strip()
    ann.open("/staff/products/new", "Sign in")  # a shop with Stripe has no sample products
    ann.press("Sign in", "Price in USD", email=shop.facts["staff_email"], password=password)
    ann.press("Add product", "View in the shop", name="Mug", price="8.99", stock="5")
    browser.delete_all_cookies()
    ann.press("View in the shop", "Add to cart")
    ann.press("Add to cart", "$8.99")
    ann.press("Check out", "Your cart is saved")
    ann.press("Continue as a guest", "Where should we send it?", email=CUSTOMER["email"])
    Select(ann.find("[name=country]")).select_by_value("France")
    address = {"street_address": "1 Rue Haute", "city": "Paris", "postal_code": "75001"}
    ann.press("Continue to shipping", "Express", name="Ann Lee", **address)
    ann.press("Continue to payment", "Pay $17.98")
    ann.find("form.stack > button").click()
    ann.expect("Check the card details")
    enter_card(REFUSED_ON_ENTRY)
    browser.save_screenshot(shots / "payment.png")
    ann.press("Pay", "The card was declined")
    enter_card(CHALLENGED)
    ann.press("Pay", "Confirm with your bank")
    answer_bank("Fail", "not confirmed with your bank")
    browser.set_window_size(390, 1500)
    enter_card(CHALLENGED)
    ann.press("Split between", "Amount on the second card")
    enter_card(GOOD, "second_")
    browser.save_screenshot(shots / "split.png")
    ann.press("Pay", "Confirm with your bank", second_amount="5")
    answer_bank("Complete", "Your order is confirmed")
    ann.expect("Payment received")
    browser.save_screenshot(shots / "order.png")
    paid = [(each.amount, each.status) for each in stripe.list("payment_intent")]
    assert paid == [(1798, "canceled"), (1298, "succeeded"), (500, "succeeded")]

    refund = stripe.refund_in_dashboard(200)
    for refund.status in ("succeeded", "failed"):
        body = build_event("refund.updated", refund)
        url = f"{ann.url}/api/webhooks/stripe"
        httpx.post(url, content=body, headers=sign(body), timeout=WAIT_S).raise_for_status()
    ann.expect("Refunded $2.00")
    browser.delete_all_cookies()
    browser.set_window_size(1280, 900)
    ann.open("/staff/stuck", "Sign in")
    ann.press("Sign in", "Failed refunds", email=shop.facts["staff_email"], password=password)
    browser.save_screenshot(shots / "staff.png")
    ann.press("Refund again", "No purchase is stuck")
    assert [each.status for each in stripe.list("refund")] == ["failed", "succeeded"]
    ann.open("/account/wallet", "No saved cards")
    enter_card(GOOD)
    ann.press("Save card", "Visa ending 4242")
    browser.save_screenshot(shots / "wallet.png")
    log = browser.get_log("browser")
    assert [entry for entry in log if entry["source"] in ("security", "javascript")] == []


async def test_guest_pays_with_stripe_in_a_secured_shop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_stripe() as stripe:
        for name, value in stripe.environment.items():
            monkeypatch.setenv(name, value)
        async with ShopProcess("--secure") as shop:
            with open_browser() as browser:
                await asyncio.to_thread(pay_with_stripe, shop, browser, stripe, tmp_path)
