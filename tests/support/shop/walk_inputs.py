"""Valid input for every page and route of the shop."""

from base64 import b64encode
from collections.abc import Awaitable, Callable
from typing import Any

from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.services.recommendation.models import ModelStore, TrainedModel
from shop.gateway import CARD, PASSWORD, RECIPIENT
from shop.pages import draw_png, enter_card, enter_quantities
from shop.walk import DOLLAR, EMAIL, EXPERIMENT, FORECAST, LINES, SHIRT, Values, Walk

Step = Values | Callable[[Walk], Awaitable[Values]]

COMMON: Values = {
    "product_id": SHIRT,
    "product_ids": SHIRT,
    "group_id": "tee0",
    "with_variants": True,
    "promotion_id": "p",
    "experiment_id": "e",
    "rule_id": "r",
    "warehouse_id": "north",
    "topic": "orders",
    "queue": "mail",
    "channel": "web",
    "currency_code": "USD",
    "quantity": 1,
    "stars": 4,
    "difference": 1,
    "hidden": True,
    "carrier": "DHL",
    "name": "Name",
    "note": "Note",
    "percent": "5",
    "kind": "percentage",
    "email": EMAIL,
    "password": PASSWORD,
    "new_password": PASSWORD,
    "address": RECIPIENT,
    "address_id": "home",
    "default_address_id": "home",
    **CARD,
    **dict.fromkeys(("refund_id", "reference"), "absent"),
}
"""A path, an API route and a form's blank fields take what they need of these."""

ECB_FILE = b"Date,USD,GBP\n15 January 2027,1.1,0.8\n"
PRODUCT = {"product_id": "hat", "name": "Hat", "price": DOLLAR}
RATE = {"cost": "5", "min_days": "1", "max_days": "3"}


def shown_by(path: str, **changes: Any) -> Step:
    """Send back what this API route returns."""

    async def read(walk: Walk) -> Values:
        return dict(await walk.api("GET", path)) | changes

    return read


async def second_page(walk: Walk) -> Values:
    page = await walk.api("GET", f"/products/{SHIRT}/reviews?with_variants=true&limit=10")
    return {"page_token": page["next_page_token"]}


async def click_total(walk: Walk) -> Values:
    quote = await walk.api("POST", "/checkout/one-click/quote", product_id=SHIRT)
    return {"total": quote["total"]["amount"], "currency_code": "USD", "quoted_quantity": 1}


async def order_number(walk: Walk) -> Values:
    email = (await walk.new_email())["email"]
    await walk.visitor()
    await walk.caller.open("/login?next=/checkout")
    await walk.caller.submit("/guest", email=email)
    await walk.caller.buy(SHIRT)
    order = await walk.shop.call("order.GetOrder", order_id=walk.caller.url.rpartition("/")[2])
    await walk.visitor()
    return {"email": email, "order_id": to_json(order)["number"]}


async def model(walk: Walk) -> Values:
    trained = await ModelStore(walk.shop.tables).publish(TrainedModel({}, {}, [], 0, 0, {}), 0)
    return {"version": trained.version}


_STEPS: dict[tuple[str, ...], list[Step]] = {
    # Browsing
    ("GET /search", "GET /api/search"): [{"category": "shirts"}],
    ("GET /legal/{name}",): [{"name": "terms"}],
    ("GET /api/products/{product_id}/reviews",): [second_page],
    ("POST /api/events",): [{"events": [{"event_id": "e", "kind": "page_view"}]}],
    ("POST /api/currencies/convert",): [{"amount": DOLLAR, "to_currency_code": "USD"}],
    (
        "GET /wishlist/shared/{share_token}",
        "GET /api/wishlist/shared/{share_token}",
        "POST /wishlist/{product_id}/remove",
        "DELETE /api/wishlist/items/{product_id}",
    ): [Walk.wish],
    # Buying
    ("POST /cart/{product_id}",): [{"quantity": 2}],
    ("POST /cart",): [Walk.cart, enter_quantities(**{SHIRT: "2"})],
    ("POST /product/{product_id}/buy",): [click_total],
    ("POST /api/checkout/quote", "POST /api/shipping/options"): [Walk.cart],
    (
        *("GET /checkout", "GET /checkout/shipping", "GET /checkout/payment"),
        *("POST /checkout", "POST /checkout/shipping", "POST /checkout/payment"),
    ): [Walk.cart, {"address": "home"}],
    ("POST /api/checkout",): [Walk.cart],
    # Accounts
    ("GET /login", "GET /register", "POST /login", "POST /api/auth/session"): [Walk.visitor],
    ("POST /register", "POST /api/auth/register", "POST /guest", "POST /api/auth/guest"): [
        Walk.visitor,
        Walk.new_email,
        {"order_id": ""},
    ],
    ("POST /logout", "POST /api/auth/logout"): [Walk.second_browser],
    ("POST /api/auth/refresh",): [Walk.tokens],
    ("POST /find-order",): [order_number],
    ("POST /confirm-email", "POST /api/auth/confirm-email"): [Walk.confirmation_link],
    ("POST /reset-password", "POST /api/auth/reset-password"): [Walk.reset_link],
    ("POST /account/email", "POST /api/me/email"): [Walk.new_email],
    (
        *("POST /account/password", "POST /api/me/password"),
        *("POST /account/erase", "POST /api/me/erase"),
    ): [Walk.newcomer],
    ("POST /account/addresses",): [RECIPIENT],
    ("POST /account/cards",): [enter_card()],
    ("POST /account/addresses/{address_id}/delete", "DELETE /api/me/addresses/{address_id}"): [
        Walk.spare_address
    ],
    ("POST /account/cards/{card_token}/delete", "DELETE /api/me/cards/{card_token}"): [
        Walk.spare_card
    ],
    ("PUT /api/admin/users/{user_id}/roles", "DELETE /api/admin/users/{user_id}"): [
        Walk.other_user
    ],
    ("POST /staff/setup/staff",): [Walk.other_user],
    # Orders
    (
        *("POST /orders/{order_id}/cancel", "POST /api/orders/{order_id}/cancel"),
        *("POST /staff/orders/{order_id}/ship", "POST /api/admin/orders/{order_id}/ship"),
    ): [Walk.paid],
    ("POST /staff/jobs/{job_id}", "POST /api/admin/pick-jobs/{job_id}/advance"): [
        Walk.paid,
        {"state": "picking", "warehouse_id": ""},
    ],
    (
        *("POST /orders/{order_id}/invoice", "POST /api/orders/{order_id}/invoice"),
        *("POST /staff/orders/{order_id}/deliver", "GET /api/shipments/{tracking_id}"),
        "POST /api/orders/{order_id}/returns",
    ): [Walk.shipped],
    ("POST /staff/orders/{order_id}/complete", "POST /api/admin/orders/{order_id}/complete"): [
        Walk.delivered
    ],
    ("POST /api/admin/shipments/{tracking_id}/reports",): [Walk.shipped, {"state": "delivered"}],
    ("POST /orders/{order_id}/returns", "POST /staff/orders/{order_id}/items"): [
        Walk.shipped,
        {"units_0": 1},
    ],
    ("POST /staff/orders/{order_id}/refund",): [Walk.shipped, {"amount": "1"}],
    ("POST /api/admin/orders/{order_id}/refunds",): [Walk.shipped, {"lines": LINES}],
    (
        *("GET /orders/{order_id}/invoice", "GET /api/orders/{order_id}/invoice"),
        "GET /orders/{order_id}/credit-notes/{number}",
    ): [Walk.invoiced],
    (
        "POST /staff/orders/{order_id}/returns/{return_id}",
        "POST /staff/orders/{order_id}/returns/{return_id}/reject",
        "POST /api/admin/orders/{order_id}/returns/{return_id}/complete",
        "POST /api/admin/orders/{order_id}/returns/{return_id}/reject",
    ): [Walk.returned, {"note": "Note"}],
    (
        "POST /staff/orders/{order_id}/returns/{return_id}/retry",
        "POST /staff/orders/{order_id}/returns/{return_id}/settle",
        "POST /api/admin/orders/{order_id}/returns/{return_id}/retry-refund",
        "POST /api/admin/orders/{order_id}/returns/{return_id}/settle-refund",
    ): [Walk.owed, {"note": "Note"}],
    ("POST /staff/sagas/{order_id}/park",): [{"note": "Note"}],
    ("POST /staff/fraud/{order_id}", "POST /api/admin/fraud/reviews/{order_id}"): [
        Walk.suspicious,
        {"decision": "approve", "approve": True},
    ],
    # Sellers
    ("POST /seller/offers",): [Walk.product, {"price": "1"}],
    ("PUT /api/seller/offers/{product_id}",): [Walk.product, {"price": DOLLAR}],
    (
        "POST /seller/offers/{product_id}/withdraw",
        "POST /api/seller/offers/{product_id}/adjustments",
        "DELETE /api/seller/offers/{product_id}",
    ): [Walk.offer],
    ("POST /seller/payouts/{currency_code}", "POST /api/seller/payouts"): [Walk.earnings],
    # Catalog and stock
    ("POST /staff/products/new",): [{"product_id": "cap", "price": "5"}],
    ("POST /staff/products/{product_id}/edit",): [{"description": "Soft"}],
    ("POST /api/admin/products",): [{"product": PRODUCT}],
    ("POST /api/admin/product-batches",): [{"products": [PRODUCT]}],
    ("POST /staff/products/{product_id}/delete", "DELETE /api/admin/products/{product_id}"): [
        Walk.product
    ],
    ("POST /api/admin/media",): [{"data": b64encode(draw_png(9)).decode()}],
    ("PATCH /api/admin/products/{product_id}/reviews/{user_id}",): [{"user_id": "u0"}],
    ("POST /api/admin/stock/{product_id}/transfers",): [
        {"from_warehouse_id": "default", "to_warehouse_id": "north"}
    ],
    ("PUT /api/admin/forecasts",): [FORECAST],
    ("POST /api/admin/purchase-orders/{product_id}",): [{"number": 1, "state": "ordered"}],
    # Settings
    (
        "POST /staff/promotions/{promotion_id}/delete",
        "DELETE /api/admin/promotions/{promotion_id}",
    ): [Walk.promotion],
    ("PUT /api/admin/promotions/{promotion_id}",): [{"product_ids": [SHIRT], "code": "P"}],
    ("POST /staff/legal",): [{"terms": "New terms"}],
    ("POST /staff/currencies",): [{"shop_currency_code": "USD"}],
    ("POST /staff/currencies/ecb",): [{"file": ECB_FILE}],
    ("POST /api/admin/currencies/ecb-rates",): [{"file": b64encode(ECB_FILE).decode()}],
    ("POST /staff/currencies/rates", "POST /staff/currencies/rates/{currency_code}"): [
        {"currency_code": "EUR", "rate": "0.9"}
    ],
    ("POST /staff/currencies/rates/{currency_code}/delete",): [
        {"currency_code": "EUR", "base": "USD"}
    ],
    ("POST /staff/tax",): [{"country": "DE"}],
    ("POST /staff/shipping/flat",): [RATE],
    ("POST /staff/shipping/rates",): [RATE, {"option": "slow"}],
    ("POST /staff/shipping/zones",): [{"countries": "DE"}],
    ("POST /staff/dead-letters",): [{"queue": "mail"}],
    ("POST /staff/settings/{name}", "PUT /api/admin/settings/{name}"): [
        {"name": "replenishment.mode", "value": "propose"}
    ],
    ("PUT /api/admin/currencies",): [shown_by("/admin/currencies")],
    ("PUT /api/admin/profile",): [shown_by("/admin/profile")],
    ("PUT /api/admin/shipping/rates",): [shown_by("/admin/shipping/rates")],
    ("PUT /api/admin/fraud/rules",): [Walk.fraud_rules],
    ("PUT /api/admin/experiments/{experiment_id}",): [EXPERIMENT],
    ("PUT /api/admin/recommendations/active-model",): [model],
}
STEPS = {name: steps for names, steps in _STEPS.items() for name in names}
"""What a request needs besides COMMON. A page also sends what its form showed."""
