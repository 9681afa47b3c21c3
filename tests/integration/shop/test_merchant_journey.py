"""A merchant opens a shop and serves its first order, in Chromium and without any API call.

It saves screenshots at desktop and phone widths. To keep them, run it with
`-o tmp_path_retention_policy=all --basetemp DIRECTORY`.
"""

import asyncio
import base64
import csv
import re
from decimal import Decimal
from pathlib import Path

import grpc.aio
import pytest
from drivers.browser import open_browser
from selenium.webdriver import Chrome
from shop.storefront_tab import Tab

from dynamo_bench.shop.process import ShopProcess
from dynamo_protos.shop import provider_pb2, provider_pb2_grpc
from dynamo_shop.domain.money import from_message

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long, pytest.mark.external]

WIDTHS = {"phone": 390, "desktop": 1280}
TRACKING = "6A12345678901"
DRAW_PHOTO = """
const canvas = Object.assign(document.createElement("canvas"), { width: 600, height: 600 });
const pen = canvas.getContext("2d");
pen.fillStyle = "#e8dcc8";
pen.fillRect(0, 0, 600, 600);
pen.fillStyle = "#2b5c8a";
pen.arc(300, 220, 210, 0, Math.PI);
pen.fill();
return canvas.toDataURL().split(",")[1];
"""


class Journey:
    """The guest and the staff use different host names, and so have separate cookies."""

    def __init__(self, shop: ShopProcess, browser: Chrome, directory: Path) -> None:
        self.shop, self.browser, self.directory = shop, browser, directory
        url = shop.facts["gateway"]
        self.staff, self.ann = (
            Tab(browser, url),
            Tab(browser, url.replace("127.0.0.1", "shop.test")),
        )

    def run(self) -> None:
        self.open_shop()
        number = self.buy()
        self.fulfil(number)
        self.check_export()
        self.follow_order(number)
        log = self.browser.get_log("browser")
        assert [entry for entry in log if entry["source"] in ("security", "javascript")] == []

    def open_shop(self) -> None:
        staff, facts = self.staff, self.shop.facts
        password = Path(facts["staff_password_file"]).read_text().strip()
        staff.open("/staff", "Sign in")
        staff.press("Sign in", "KPIs", email=facts["staff_email"], password=password)
        self.look("overview")
        staff.open("/staff/shop", "Business details")
        details = {"address": "4 Quai des Potiers\n69002 Lyon\nFrance", "tax_id": "FR00123456789"}
        staff.press("Save details", "are saved", name="Atelier Bleu", **details)
        self.look("details")
        staff.open("/staff/currencies", "The shop's currency")
        staff.press("Save currency", "Add a rate", shop_currency_code="EUR")

        photo = self.directory / "bowl.png"
        photo.write_bytes(base64.b64decode(self.browser.execute_script(DRAW_PHOTO)))
        staff.open("/staff/products/new", "Price in EUR")
        product = {"name": "Blue bowl", "categories": "pottery", "price": "24.00", "stock": "5"}
        staff.press("Add product", "View in the shop", photo=str(photo), **product)
        self.look("product-editor")
        staff.open("/staff/tax", "no tax is charged")
        for name in ("included", "taxes_shipping"):
            staff.find(f"[name={name}]").click()
        staff.press("Add rate", "Included in prices", country="France", percent="20")
        self.look("tax")
        staff.open("/staff/shipping", "Cost in EUR")
        staff.press("Set flat rate", "€6.00", cost="6")
        self.look("shipping")
        staff.open("/staff/setup", "Staff access")
        assert "sample product" not in staff.text
        self.look("checklist")

    def buy(self) -> str:
        """Return the order's number."""
        ann = self.ann
        ann.open("/search?q=bowl", "€24.00")
        assert ann.find(".brand").text == "Atelier Bleu"
        ann.press("Blue bowl", "Add to cart")
        self.expect_photo(ann)
        self.look("product")
        ann.press("Add to cart", "€48.00", quantity="2")
        ann.open("/cart", "€6.00")
        ann.press("Check out", "Check out as a guest")
        ann.press("Continue as a guest", "Where should we send it?", email="ann@example.com")
        address = {"street_address": "1 Rue Haute", "city": "Paris", "postal_code": "75001"}
        ann.press("Continue to shipping", "Standard", name="Ann Lee", country="France", **address)
        ann.press("Continue to payment", "Pay €54.00")
        self.look("payment")
        assert self.shop.kill("n2")
        card = {"number": "4242 4242 4242 4242", "expiry": "01/39", "security_code": "123"}
        ann.press("Pay", "Your order is confirmed", **card)
        ann.expect("Payment received")
        assert "Included tax\n€9.00" in ann.text
        self.expect_photo(ann)
        self.look("confirmation")
        (number,) = re.findall(r"Order (\w{4}-\w{4})", ann.find("h1").text)
        return str(number)

    def fulfil(self, number: str) -> None:
        staff = self.staff
        staff.open("/staff/orders", number)
        assert "Demo" not in staff.text
        staff.press("Find", "Ann Lee", q=number.lower(), status="to_ship")
        self.look("orders")
        staff.press(number, "Ship this order")
        self.look("order")
        staff.press("Mark as shipped", TRACKING, carrier="Colissimo", parcel=TRACKING)
        staff.press("Refund without a return", "up to €54.00")
        staff.press("Refund this amount", "At most 54.00 EUR", amount="60")
        self.look("refund-refused")
        staff.press("Refund this amount", "Refunded €10.00", amount="10", reason="A small chip")
        self.browser.refresh()
        staff.expect("Partially refunded")
        assert staff.text.count("Amount: €10.00") == 1
        self.look("order-refunded")

    def check_export(self) -> None:
        text = self.browser.execute_script("return fetch('/staff/orders.csv').then(r => r.text())")
        (row,) = csv.DictReader(text.splitlines())
        assert (row["tax"], row["credit_tax"], row["credit_notes"]) == ("9.00", "1.67", "CN-000001")
        self.exported = {"capture": Decimal(row["total"]), "refund": Decimal(row["credit_total"])}

    def follow_order(self, number: str) -> None:
        ann, mails = self.ann, Path(self.shop.facts["mails"])
        ann.open("/find-order", "Find an order")
        self.browser.delete_all_cookies()
        ann.open("/find-order", "Find an order")
        ann.press("Find order", TRACKING, order_id=number, email="ann@example.com")
        ann.expect("Refunded €10.00")
        self.look("guest-order")
        ann.press("Invoice INV-000001", "Tax at 20%: €9.00 on a net amount of €45.00")
        assert all(part in ann.text for part in ("Atelier Bleu", "FR00123456789", "Ann Lee"))
        self.look("invoice")
        ann.press("credit note CN-000001", "Total credited")
        assert "€10.00" in ann.text
        assert "This includes €1.67 of tax" in ann.text
        self.look("credit-note")
        ann.open("/account/privacy", "Invoices and credit notes keep")
        self.look("privacy")

        def is_mailed(_: object) -> bool:
            texts = [file.read_text() for file in mails.glob("*.eml")]
            return all(
                any(number in t and part in t for t in texts) for part in (TRACKING, "10.00")
            )

        ann.wait(is_mailed, "the emails about the shipment and the refund")

    def expect_photo(self, tab: Tab) -> None:
        width = "return document.querySelector('main img').naturalWidth"
        tab.wait(lambda _: self.browser.execute_script(width) == 600, "the photo")

    def look(self, name: str) -> None:
        """Check that the page fits each width, and save a screenshot of all of it."""
        for device, width in WIDTHS.items():
            self.resize(width, 800)
            self.staff.expect("")
            self.resize(width, self.browser.execute_script("return document.body.scrollHeight"))
            assert self.browser.save_screenshot(self.directory / f"{name}-{device}.png")

    def resize(self, width: int, height: int) -> None:
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)


async def test_a_merchant_opens_a_shop_and_serves_an_order(tmp_path: Path) -> None:
    with open_browser() as browser:
        async with ShopProcess(directory=tmp_path) as shop:
            await asyncio.to_thread((journey := Journey(shop, browser, tmp_path)).run)
            async with grpc.aio.insecure_channel(shop.facts["provider"]) as channel:
                provider = provider_pb2_grpc.ProviderServiceStub(channel)
                ledger = await provider.ListLedger(provider_pb2.ListLedgerRequest(), timeout=30)
    for kind, amount in journey.exported.items():
        moved = [each for each in ledger.entries if (each.kind, each.result) == (kind, "succeeded")]
        assert sum(from_message("amount", each.amount).amount for each in moved) == amount
