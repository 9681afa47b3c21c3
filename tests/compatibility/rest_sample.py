"""A customer, a seller and staff who use the shop's HTTP API, and the responses that they get."""

import base64
import email
import email.policy
import re
import threading
from collections.abc import Container, Iterator
from typing import Any, Self
from uuid import uuid4

import httpx
from deployment import Deployment, wait_until
from shop_client import GOOD_CARD

ATTEMPTS = 10
ORDER_TIMERS_S = 25
"""An order's timer that fires after the shop has got its address would issue an invoice."""
PASSWORD = "correct horse battery"
ADDRESS = {"street_address": "1 Rue Haute", "city": "Paris", "country": "FR"}
CARD = {"number": GOOD_CARD, "security_code": "123", "expiration_year": 2039, "expiration_month": 2}
NO_REFUNDS_CARD = CARD | {"number": "4000000000005126"}
IMAGE = b"GIF89a\x01\x00\x01\x00\x00\x00\x00;"
CANCEL_WINDOW = "warehouse.cancel_window_s"
READS = {
    "ann": """/api/me /api/cart /api/wishlist /api/wishlist/shared/{share} /api/orders
        /api/orders/{returned} /api/orders/{cancelled} /api/orders/{resold} /api/shipments/{parcel}
        /api/me/notification-preferences /api/me/notifications /api/products/teapot
        /api/products/teapot/price /api/products/teapot/price-history /api/products/teapot/reviews
        /api/products/teapot/offers /api/products/teapot/bought-together /api/variants/teapots
        /api/featured /api/orders/{invoiced} /api/orders/{invoiced}/invoice /api/orders/{owed}""",
    "sam": "/api/seller /api/seller/offers /api/seller/ledger",
    "staff": """/api/admin/promotions /api/admin/tax /api/admin/warehouses /api/admin/demand
        /api/admin/availability?product_ids=teapot /api/admin/pick-jobs/{returned}
        /api/admin/returns /api/admin/sagas/{returned} /api/admin/fraud/rules
        /api/admin/fraud/assessments/{returned} /api/admin/shipping/rates /api/admin/event-rules
        /api/admin/experiments /api/admin/experiments/banner/results /api/admin/forecasts/teapot
        /api/admin/purchase-orders /api/admin/fraud/reviews /api/admin/recommendations/models
        /api/admin/profile /api/admin/currencies /api/admin/products/kettle
        /api/admin/sagas/{owed}""",
}
"""What each user reads. The other tests' purchases do not change these responses."""


def dollars(amount: str) -> dict[str, str]:
    return {"currency_code": "USD", "amount": amount}


class RestClient:
    """One user's requests."""

    def __init__(self, deployment: Deployment, name: str) -> None:
        self.credentials = {"email": f"{name}@example.com", "password": PASSWORD}
        url = f"http://{deployment.address('gateway')}"
        self.http = httpx.Client(base_url=url, timeout=30, trust_env=False)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.http.close()

    def __call__(self, line: str, key: str = "", /, **body: Any) -> Any:
        """Send `METHOD PATH`, and repeat it after a timeout with the same idempotency key."""
        method, path = line.split()
        headers = {"Idempotency-Key": key or uuid4().hex}
        for _ in range(ATTEMPTS):
            response = self.http.request(method, path, headers=headers, json=body or None)
            if response.status_code not in (503, 504):
                break
            threading.Event().wait(1)
        assert response.is_success, f"{line}: {response.text}"
        return response.json()

    def log_in(self) -> Any:
        tokens = self("POST /api/auth/login", **self.credentials)
        self.http.headers["Authorization"] = f"Bearer {tokens['access_token']}"
        return tokens

    def buy(self, key: str, card: str, **fields: Any) -> Any:
        """Buy the cart, or repeat that purchase."""
        result = self("POST /api/checkout", key, address=ADDRESS, card_token=card, **fields)
        assert result["state"] == "confirmed", result
        return result["order_id"]

    def wait_for_stage(self, order: str, stage: str) -> None:
        wait_until(lambda: self(f"GET /api/admin/sagas/{order}")["stage"] == stage, stage)

    def ship(self, order: str) -> None:
        """As staff, pack an order and wait for the rest of its saga."""
        self.wait_for_pick_job(order)
        self(f"POST /api/admin/pick-jobs/{order}/advance", state="packed")
        self.wait_for_stage(order, "done")

    def wait_for_pick_job(self, order: str) -> None:
        job = f"/api/admin/pick-jobs/{order}"
        wait_until(lambda: self.http.get(job).is_success, "the order has a pick job")

    def refund_goodwill(self, order: str) -> Any:
        """As staff, refund three dollars, always with the same idempotency key."""
        path = f"/api/admin/orders/{order}/refunds"
        return self(f"POST {path}", "goodwill", amount=dollars("3.00"), reason="late")


def write_rest_sample(deployment: Deployment) -> dict[str, Any]:
    """Use most features; return the ids and tokens that users may have stored."""
    with (
        RestClient(deployment, "ann") as ann,
        RestClient(deployment, "sam") as sam,
        RestClient(deployment, "staff") as staff,
    ):
        for user in (ann, sam, staff):
            user("POST /api/auth/register", **user.credentials, name="Zoë")
        for role, user in (("seller", sam), ("staff", staff)):
            address = f"--address={deployment.address('serve')}"
            deployment.run("-m", "dynamo_shop", "roles", user.credentials["email"], role, address)
            user.log_in()
        state = {"refresh token": ann.log_in()["refresh_token"], "image": _write_settings(staff)}
        state |= _write_account(ann)
        state |= _write_orders(ann, sam, staff, state["saved card"])
        threading.Event().wait(ORDER_TIMERS_S)
        state |= _write_back_office(ann, staff, state["saved card"])
        deployment.run("-m", "dynamo_shop", "learn", f"--seeds={deployment.seeds}")
        ann("POST /api/cart/items", product_id="teapot", quantity=3)
        state["in review"] = _buy_in_bulk(sam)
        staff(f"POST /api/admin/sagas/{state['unpacked']}/park", note="check the address")
        state["revoked token"] = sam.log_in()["refresh_token"]
        sam("POST /api/me/password", password=PASSWORD, new_password=PASSWORD)
    return state | {"email token": _find_email_token(deployment)}


def read_rest_sample(
    deployment: Deployment, state: dict[str, Any], only: Container[str] | None = None
) -> dict[str, Any]:
    """Return the response by path; `only` has the paths that an earlier release recorded."""
    responses = {}
    for name, paths in READS.items():
        with RestClient(deployment, name) as user:
            user.log_in()
            for path in paths.split():
                if only is None or path in only:
                    responses[path] = user(f"GET {path.format_map(state)}")
    return responses


def find_changes(path: str, old: Any, new: Any) -> Iterator[str]:
    """List the values of `old` that `new` lacks. Objects may gain members."""
    if isinstance(old, dict) and isinstance(new, dict):
        for name, value in old.items():
            yield from find_changes(f"{path}.{name}", value, new.get(name, "(missing)"))
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, pair in enumerate(zip(old, new, strict=True)):
            yield from find_changes(f"{path}[{index}]", *pair)
    elif old != new:
        yield f"{path}: {old!r} is now {new!r}"


def _write_settings(staff: RestClient) -> str:
    """Return the id of the product's image."""
    image = staff("POST /api/admin/media", data=base64.urlsafe_b64encode(IMAGE).decode())
    staff(f"PUT /api/admin/settings/{CANCEL_WINDOW}", value="3600")
    staff("PUT /api/admin/warehouses/lyon", name="Lyon", latitude=45.8, longitude=4.8)
    for product, price in (("teapot", "20.00"), ("teapot", "24.00"), ("tea", "3.50")):
        fields = {"product_id": product, "name": product.title(), "price": dollars(price)}
        extras = {"group_id": "teapots", "featured": True} if product == "teapot" else {}
        staff("POST /api/admin/products", product=fields | extras)
        staff(f"POST /api/admin/stock/{product}/adjustments", difference=10, warehouse_id="lyon")
    staff("PUT /api/admin/stock/teapot/quotas/mobile", units=2)
    staff("PUT /api/admin/demand/tea", enabled=True, target_per_hour=100)
    promotion = {"name": "Tenth", "code": "TENTH", "kind": "percentage", "percent": "10"}
    staff("PUT /api/admin/promotions/tenth", **promotion, max_redemptions=5, max_per_user=1)
    staff("PUT /api/admin/tax", rates=[{"country": "FR", "percent": "20"}])
    staff("PUT /api/admin/shipping/rates", **staff("GET /api/admin/shipping/rates"))
    rule = {"rule_id": "bulk", "points": 75, "conditions": [{"feature": "units", "at_least": 5}]}
    staff("PUT /api/admin/fraud/rules", rules=[rule])
    staff("PUT /api/admin/event-rules/paid", topic="orders", kinds=["order.paid"], queue="audit")
    variants = [{"name": name, "weight": 1} for name in ("red", "blue")]
    staff("PUT /api/admin/experiments/banner", variants=variants, running=True)
    forecast = {"product_id": "teapot", "daily_units": [5], "reorder_point": 30, "target_units": 50}
    staff("PUT /api/admin/forecasts", forecasts=[forecast])
    return image["media_id"]


def _write_account(ann: RestClient) -> dict[str, Any]:
    ann("PUT /api/me/addresses/home", address=ADDRESS)
    saved = ann("POST /api/me/cards", **CARD)
    ann("PUT /api/me/notification-preferences", mail=True, muted=["delivered"])
    ann("PUT /api/wishlist/items/teapot")
    ann("POST /api/experiments/banner/exposure")
    ann("POST /api/events", events=[{"event_id": "1", "kind": "click", "product_id": "teapot"}])
    share = ann("POST /api/wishlist/share")["share_token"]
    return {"saved card": saved["card_token"], "share": share}


def _write_orders(ann: RestClient, sam: RestClient, staff: RestClient, card: str) -> dict[str, Any]:
    """Leave an order with two returns, a seller's sale, a cancelled and an unpacked order."""

    def buy(name: str, products: dict[str, int], **fields: Any) -> str:
        for product, quantity in products.items():
            ann("POST /api/cart/items", product_id=product, quantity=quantity)
        return ann.buy(name, card, **fields)

    sam("PUT /api/seller", name="Sam's")
    offer = sam("PUT /api/seller/offers/teapot", price=dollars("19.00"))["offer_id"]
    sam("POST /api/seller/offers/teapot/adjustments", difference=4)
    orders = {
        "returned": buy("returned", {"teapot": 2, "tea": 1}, promotion_codes=["TENTH"]),
        "resold": buy("resold", {offer: 1}),
        "cancelled": buy("cancelled", {"tea": 2}),
        "unpacked": buy("unpacked", {"teapot": 1, "tea": 1}),
    }
    ann(f"POST /api/orders/{orders['cancelled']}/cancel")
    staff.wait_for_stage(orders["cancelled"], "cancelled")
    staff.ship(orders["returned"])
    staff.ship(orders["resold"])
    returns, teapot = (
        f"orders/{orders['returned']}/returns",
        {"product_id": "teapot", "quantity": 1},
    )
    (first,) = ann(f"POST /api/{returns}", lines=[teapot], reason="chipped")["returns"]
    staff(f"POST /api/admin/{returns}/{first['return_id']}/complete")
    order = ann(f"POST /api/{returns}", lines=[teapot])
    ann("PUT /api/products/teapot/review", stars=4, title="Pours well", text="Très bien")
    return orders | {
        "parcel": order["tracking_id"],
        "open return": order["returns"][1]["return_id"],
    }


def _write_back_office(ann: RestClient, staff: RestClient, card: str) -> dict[str, Any]:
    """Leave the shop's details, an invoiced and partly refunded order, and a declined refund."""
    details = {"name": "Tea & Co", "address": "1 Quay", "tax_id": "FR123"}
    staff("PUT /api/admin/profile", **details, legal_pages={"terms": "No tea, no deal."}, version=0)
    staff("PUT /api/admin/settings/demo.fulfilment", value="true")  # The name turned it off.
    currencies = {"shop_currency_code": "USD", "offered_currency_codes": ["EUR"]}
    rates = [{"currency_code": "EUR", "rate": "0.8"}]
    staff("PUT /api/admin/currencies", **currencies, rates=rates, version=0)
    kettle = {"product_id": "kettle", "name": "Kettle", "price": dollars("30.00")}
    sale = {"product_id": "kettle", "at_ms": 4_000_000_000_000, "price": dollars("25.00")}
    staff("POST /api/admin/product-batches", products=[kettle], scheduled_prices=[sale])
    staff("POST /api/admin/stock/kettle/adjustments", difference=10, warehouse_id="lyon")

    orders, returns = {}, {}
    cards = {
        "invoiced": card,
        "owed": ann("POST /api/me/card-tokens", **NO_REFUNDS_CARD)["card_token"],
    }
    for name, token in cards.items():
        ann("POST /api/cart/items", product_id="kettle", quantity=1)
        order = orders[name] = ann.buy(name, token)
        staff.wait_for_pick_job(order)
        staff(f"POST /api/admin/orders/{order}/ship", carrier="DHL", number=f"JJD-{name}")
        staff.wait_for_stage(order, "done")
        line = {"product_id": "kettle", "quantity": 1}
        (opened,) = ann(f"POST /api/orders/{order}/returns", lines=[line])["returns"]
        returns[name] = f"/api/admin/orders/{order}/returns/{opened['return_id']}"
    staff(f"POST {returns['invoiced']}/reject", note="It was used")
    ann(f"POST /api/orders/{orders['invoiced']}/invoice")
    staff.refund_goodwill(orders["invoiced"])
    staff(f"POST {returns['owed']}/complete")
    return orders | {"owed return": returns["owed"]}


def _buy_in_bulk(sam: RestClient) -> str:
    """Return the id of an order that waits for a fraud review."""
    sam("POST /api/cart/items", product_id="tea", quantity=5)
    card = sam("POST /api/me/card-tokens", **CARD)["card_token"]
    result = sam("POST /api/checkout", "bulk", address=ADDRESS, card_token=card)
    assert result["in_review"], result
    return result["order_id"]


def _find_email_token(deployment: Deployment) -> str:
    """Return the token of the link that confirms ann's address."""
    for file in deployment.directory.glob("data/mails/*.eml"):
        mail = email.message_from_bytes(file.read_bytes(), policy=email.policy.default)
        link = re.search(r"token=([\w.-]+)", mail.get_body(("plain",)).get_content())
        if link and "ann@" in mail["To"]:
            return link[1]
    raise AssertionError("ann got no link")
