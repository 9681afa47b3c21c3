"""What each page and route costs in store requests, with empty caches (shop_budget.py)."""

from collections import Counter, defaultdict
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from shop_budget import Cost, measure, metered_shop, stock_shirts
from shop_catalog import money
from shop_gateway import CARD, PASSWORD, RECIPIENT
from shop_pages import Document, Shopper, draw_png, enter_card
from shop_regions import EPOCH_MS, RegionalShop
from virtual_loop import passing, run_virtually

from dynamo_shop.gateway.route import Route
from dynamo_shop.gateway.routes import load_routes
from dynamo_shop.gateway.storefront.page import Page
from dynamo_shop.gateway.storefront.pages import PAGES

pytestmark = pytest.mark.slow

BUDGET = 20
LARGER_BUDGETS = {
    **dict.fromkeys(("GET /product/{product_id}", "POST /product/{product_id}/buy"), 31),
    **dict.fromkeys(("GET /cart", "POST /cart/{product_id}"), 22),
    **dict.fromkeys(("GET /staff/orders", "GET /api/admin/orders"), 41),
    **dict.fromkeys(("GET /staff/products", "GET /api/admin/products"), 52),
    **dict.fromkeys(("GET /staff/stock", "GET /api/admin/unpacked-units"), 38),
    **{f"{method} /staff/products/{{product_id}}/edit": 38 for method in ("GET", "POST")},
    **dict.fromkeys(("POST /product/{product_id}/review", "POST /login"), 22),
    "POST /api/admin/sagas/{order_id}/retry": 40,
}
"""For a signed-in customer with orders. The test's store counts each item of a scan."""
EVERY_ORDER = ("GET /account/export", "GET /staff/orders.csv", "POST /account/erase")
"""These download or erase all orders."""
QUERIES = {
    "/api/admin/availability": "product_ids=tee0-0",
    "/api/admin/unpacked-units": "product_ids=tee0-0",
    "/api/admin/users": "email=sam@example.com",
    "/api/ratings": "product_ids=tee0-0&with_variants=true",
    "/api/products/{product_id}/reviews": "with_variants=true",
    "/checkout/shipping": "address=home",
    "/checkout/payment": "address=home",
    "/search": "category=shirts",
}
INPUTS: dict[str, Any] = {
    "product_id": "tee0-0",
    "quantity": 1,
    "stars": 4,
    "difference": 1,
    "hidden": True,
    "name": "Name",
    "note": "Note",
    "percent": "5",
    "kind": "percentage",
    "password": PASSWORD,
    "address": RECIPIENT,
    "email": "sam@example.com",
    **CARD,
}
"""A write gets those that it takes. One that needs others is measured as it is refused."""
LAST = (
    "logout",
    "erase",
    "/password",
    "/login",
    "/register",
    "/guest",
    "/auth/",
    "/find-order",
    "/delete",
    "DELETE ",
)
"""Writes that end the session or remove what the others change, from last to first."""


async def fill(shop: RegionalShop, sam: Shopper, scale: int) -> dict[str, str]:
    """Return the path parameters. Even the small shop has a full page of every list."""
    await stock_shirts(shop, groups=25, variants=2 * scale, categories=2 * scale)
    for number in range(22 * scale):
        review = {"product_id": f"tee0-{number % (2 * scale)}", "user_id": f"u{number}", "stars": 3}
        await shop.call("review.PutReview", review=review)
    for number in range(26 * scale):
        line = {"product_id": "tee0-0", "quantity": 1, "price": money("5")}
        order = {"order_id": f"o{number}", "payment_id": f"o{number}", "lines": [line]}
        order |= {"user_id": sam.user_id, "placed_ms": EPOCH_MS - number * 3_600_000}
        await shop.call(
            "order.ConfirmOrder", order=order | {"total": money("5"), "shipping_cost": money("0")}
        )
    await shop.call("user.PutAddress", user_id=sam.user_id, address_id="home", address=RECIPIENT)
    await sam.buy("tee0-0")
    order_id = sam.url.rpartition("/")[2]
    await sam.add_to_cart("tee0-0")
    offer = {"kind": "PROMOTION_KIND_PERCENTAGE", "percent": "5", "categories": ["Line 1"]}
    await shop.call("pricing.PutPromotion", promotion_id="p", code="P", **offer)
    await sam.open("/seller")
    await sam.submit("/seller", name="Sam")
    chunk = await shop.call("media.PutChunk", data=draw_png(8))
    await passing(70)
    return {
        "product_id": "tee0-0",
        "group_id": "tee0",
        "order_id": order_id,
        "job_id": order_id,
        "user_id": sam.user_id,
        "seller_id": sam.user_id,
        "promotion_id": "p",
        "topic": "orders",
        "media_id": (await shop.call("media.PutMedia", chunk_ids=[chunk.chunk_id])).media_id,
    }


async def walk(ledger_file: Path, scale: int) -> dict[str, Cost]:
    """Send every read, then every write with the values that its form showed."""
    async with metered_shop(ledger_file) as shop:
        sam = await Shopper(shop).register("sam", "staff seller")
        values = defaultdict(lambda: "absent", await fill(shop, sam, scale))
        costs, forms = dict[str, Cost](), dict[str, dict[str, str]]()
        sam.client.follow_redirects = False
        for route in sorted((*PAGES, *load_routes()), key=rank):
            if route.method != "GET":
                values["user_id"] = "u1"
            if any(rank(route)[1]):  # the CSRF token changes with the login
                await sam.open("/legal/absent", 404)
            cost = await measure(shop, send(sam, route, route.path.format_map(values), forms))
            if "html" in cost.result.headers.get("content-type", ""):
                forms = dict(Document(cost.result.text).forms) | forms
            costs[f"{route.method} {route.path}"] = cost
        return costs


def rank(route: Page | Route) -> tuple[bool, list[bool]]:
    return route.method != "GET", [each in f"{route.method} {route.path}" for each in LAST]


async def send(sam: Shopper, route: Page | Route, path: str, forms: dict[str, Any]) -> Any:
    if route.method == "GET":
        return await sam.client.get(f"{path}?{QUERIES.get(route.path, '')}")
    token = dict(sam.page.tags)["body"]["data-csrf"]
    headers = {"x-csrf-token": token, "idempotency-key": f"{route.method}{path}"}
    if isinstance(route, Route):
        body = {key: INPUTS[key] for key in INPUTS if key in route.inputs.keys() - route.path_names}
        return await sam.client.request(route.method, path, json=body, headers=headers)
    fields = {key: text or str(INPUTS.get(key, "")) for key, text in forms.get(path, {}).items()}
    return await sam.client.post(path, data=fields | {"csrf_token": token}, headers=headers)


def test_no_page_or_route_costs_more_in_a_ten_times_larger_shop(tmp_path: Path) -> None:
    small, large = (run_virtually(walk(tmp_path / str(scale), scale)) for scale in (1, 10))
    statuses = Counter(cost.result.status_code for cost in large.values())
    assert max(statuses) < 500
    assert statuses[200] + statuses[303] > 0.6 * len(large), "most requests must do their work"
    assert not {
        name: (len(small[name].requests), len(cost.requests))
        for name, cost in large.items()
        if name not in EVERY_ORDER
        and len(cost.requests) > min(len(small[name].requests), LARGER_BUDGETS.get(name, BUDGET))
    }


@pytest.mark.parametrize("is_guest", [False, True])
def test_paying_takes_14_requests_in_a_row_and_reads_each_thing_once(
    tmp_path: Path, is_guest: bool
) -> None:
    async def run() -> Cost:
        async with metered_shop(tmp_path / "ledger") as shop:
            await shop.stock("mug")
            await (await Shopper(shop).register("bob")).buy("mug")  # the hour's first marks timers
            ann = Shopper(shop)
            if is_guest:
                await ann.open("/login?next=/checkout")
                await ann.submit("/guest", email="ann@example.com")
            else:
                await ann.register("ann")
            await ann.add_to_cart("mug")
            await ann.reach_payment()
            ann.client.follow_redirects = False
            return await measure(shop, ann.submit("/payment", 303, **enter_card()))

    cost = run_virtually(run())
    assert cost.in_a_row <= 14
    reads = [
        cost.requests.count(f"read shop_{name}") for name in ("user", "data_key", "cart", "vault")
    ]
    assert reads == [1, 1, 1, 0]


def test_a_visitors_cold_product_page_and_list(tmp_path: Path) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger") as shop:
            await stock_shirts(shop, groups=6, variants=20, categories=2)
            await shop.stock("mug")
            for number, id in product(range(22), ("mug", "tee0-0", "tee0-1")):
                review = {"product_id": id, "user_id": f"u{number}", "stars": 3}
                await shop.call("review.PutReview", review=review)
            await passing(70)
            ann = Shopper(shop)
            for url, text, budget in (
                ("/", "Featured", BUDGET),
                ("/product/mug", "22 reviews", BUDGET),
                ("/product/tee0-5", "44 reviews", BUDGET),
                ("/search?category=shirts", "(44)", 7),
            ):
                cost = await measure(shop, ann.open(url))
                assert text in cost.result.text
                assert len(cost.requests) <= budget, cost.requests

    run_virtually(run())
