"""What is done in Chromium: a purchase, and the data that some pages need."""

import re
from pathlib import Path

from drivers.browser import open_browser
from scale_products import choose_last
from shop.storefront_tab import Tab

from dynamo_bench.shop.process import ShopProcess

_ADDRESS = {
    "name": "Ann Lee",
    "country": "France",
    "street_address": "1 Rue Haute",
    "city": "Paris",
    "postal_code": "75001",
}
_CARD = {"number": "4242 4242 4242 4242", "expiry": "01/39", "security_code": "123"}


def buy_product(shop: ShopProcess, products: int) -> str:
    """Search for an imported product, buy it as a guest, and return the order's id."""
    name = f"Model{choose_last(products)}"
    with open_browser() as browser:
        tab = Tab(browser, shop.facts["gateway"])
        tab.open("/", "")
        tab.find(".search input").send_keys(name, "\n")
        tab.expect("Results for")
        tab.press(name, "Add to cart")
        tab.press("Add to cart", "Check out")
        tab.press("Check out", "Check out as a guest")
        tab.press("Continue as a guest", "Where should we send it?", email=f"{name}@example.com")
        tab.press("Continue to shipping", "Standard", **_ADDRESS)
        tab.press("Continue to payment", "Pay $")
        tab.press("Pay", "Your order is confirmed", **_CARD)
        tab.expect("Payment received")
        tab.expect(name)
        return str(re.findall(r"/orders/([^/?#]+)", browser.current_url)[0])


def prepare_pages(shop: ShopProcess, order_id: str) -> tuple[dict[str, str], dict[str, str]]:
    """Return the values for the pages' paths, and the cookies of staff who are checking out."""
    password = Path(shop.facts["staff_password_file"]).read_text().strip()
    with open_browser() as browser:
        tab = Tab(browser, shop.facts["gateway"])
        tab.open("/staff", "Sign in")
        tab.press("Sign in", "KPIs", email=shop.facts["staff_email"], password=password)
        tab.open("/staff/legal", "Save")
        tab.press("Save", "are saved", terms="Pay first.")
        tab.open("/staff/shop", "Business details")
        tab.press("Save details", "are saved", name="Large shop", address="2 Rue Basse, Lyon")
        tab.open(f"/orders/{order_id}", "Refund without a return")
        if "Get the invoice" in tab.text:
            tab.press("Get the invoice", "INV-")
            tab.open(f"/orders/{order_id}", "INV-")
        tab.press("Refund without a return", "up to")
        tab.press("Refund this amount", "Refunded", amount="1", reason="A scratch")
        if "Get the credit note" in tab.text:
            tab.press("Get the credit note", "")
        tab.open(f"/orders/{order_id}", "Credit note")
        (number, *_) = re.findall(r"/credit-notes/([\w-]+)", browser.page_source)
        tab.open("/product/p0", "Add to cart")
        tab.press(tab.find("[action$='/wish'] button").text, "")
        tab.open("/wishlist", "Model0")
        tab.press(tab.find("[action='/wishlist/share'] button").text, "")
        (token, *_) = re.findall(r"/wishlist/shared/([^\"<\s]+)", browser.page_source)
        tab.open("/product/p0", "Add to cart")
        tab.press("Add to cart", "Check out")
        tab.press("Check out", "Where should we send it?")
        tab.press("Continue to shipping", "Standard", **_ADDRESS)
        tab.press("Continue to payment", "Pay $")
        values = {"product_id": "p0", "order_id": order_id, "number": number, "name": "terms"}
        values |= {"share_token": token, "checkout": browser.current_url.partition("?")[2]}
        return values, {each["name"]: each["value"] for each in browser.get_cookies()}
