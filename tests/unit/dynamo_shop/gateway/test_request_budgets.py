"""What each page and route costs in store requests, with empty caches (shop/budget.py)."""

from email.message import Message
from functools import partial
from itertools import product
from pathlib import Path

import pytest
from httpx import Request, Response
from shop.budget import Cost, measure, metered_shop, stock_shirts
from shop.gateway import RECIPIENT
from shop.pages import Document, Shopper, enter_card
from shop.regions import RegionalShop
from shop.walk import SHIRT, Values, Walk
from shop.walk_inputs import COMMON, STEPS
from timing.virtual_loop import passing, run_virtually

from dynamo_shop.gateway.route import Route
from dynamo_shop.gateway.routes import load_routes
from dynamo_shop.gateway.storefront.page import Page
from dynamo_shop.gateway.storefront.pages import PAGES
from dynamo_shop.gateway.storefront.view import NOTICE
from dynamo_shop.services.ads.logic import ADS
from dynamo_shop.services.recommendation.logic import Neighbors
from dynamo_shop.services.recommendation.models import ModelStore, TrainedModel

pytestmark = pytest.mark.slow

BUDGET = 20
STAFF = ("staff", "api/admin")
LARGER_BUDGETS = {
    **dict.fromkeys(("GET /staff/orders", "GET /api/admin/orders"), 39),
    **dict.fromkeys(("GET /staff/products", "GET /api/admin/products"), 52),
    **dict.fromkeys(("GET /staff/stock", "GET /api/admin/unpacked-units"), 38),
    "GET /staff/products/{product_id}/edit": 38,
    "POST /staff/products/{product_id}/edit": 52,
    **dict.fromkeys(("POST /checkout/payment", "POST /product/{product_id}/buy"), 36),
    **dict.fromkeys(("POST /api/checkout", "POST /api/checkout/one-click"), 36),
    "POST /staff/orders/{order_id}/ship": 34,
    **{f"POST /staff/orders/{{order_id}}/{verb}": 35 for verb in ("refund", "items")},
    "POST /api/admin/orders/{order_id}/ship": 32,
    "POST /api/admin/orders/{order_id}/refunds": 33,
    "POST /staff/orders/{order_id}/returns/{return_id}": 41,
    "POST /staff/orders/{order_id}/returns/{return_id}/retry": 26,
    "POST /api/admin/orders/{order_id}/returns/{return_id}/complete": 40,
    **dict.fromkeys(("POST /account/erase", "POST /api/me/erase"), 35),
    "DELETE /api/admin/users/{user_id}": 27,
    "DELETE /api/admin/experiments/{experiment_id}": 23,
}
"""For a signed-in customer with orders. The test's store counts each item of a scan."""
EVERY_ORDER = ("GET /account/export", "GET /staff/orders.csv")
"""These download all orders."""
REFUSED = {
    "POST /api/webhooks/carrier",  # needs the carrier's secret
    *("POST /api/me/stripe-cards", "POST /api/webhooks/stripe"),  # these six need Stripe
    *(
        f"POST /{at}/failed-refunds/{{refund_id}}/{verb}"
        for at in STAFF
        for verb in ("retry", "settle")
    ),
    *(f"POST /{at}/reconciliation/{{reference}}/close" for at in STAFF),  # needs a restore
    *(f"POST /{at}/sagas/{{order_id}}/close" for at in STAFF),  # needs a saga that has stopped
    "POST /staff/orders/{order_id}/returns/{return_id}/retry",  # the bank is asked, and declines
}
"""Only their refusal is measured."""


async def walk(ledger_file: Path, scale: int) -> dict[str, Cost]:
    """Send every read, then every write, and last those that delete."""
    mails, costs = list[Message](), dict[str, Cost]()
    async with metered_shop(ledger_file, mails) as shop:
        sam = await Shopper(shop).register("sam", "staff seller")
        state = Walk(shop, mails, sam, sam)
        common = COMMON | await state.fill(scale)
        for route in sorted((*PAGES, *load_routes()), key=rank):
            name, state.caller, own = f"{route.method} {route.path}", sam, Values()
            for step in STEPS.get(name, ()):
                own |= step if isinstance(step, dict) else await step(state)
            request = await build_request(state, route, common | own, own)
            costs[name] = await measure(
                shop, state.caller.client.send(request, follow_redirects=False)
            )
    return costs


def rank(route: Page | Route) -> tuple[bool, bool]:
    return route.method != "GET", route.method == "DELETE" or route.path.endswith("/delete")


async def build_request(state: Walk, route: Page | Route, values: Values, own: Values) -> Request:
    path, caller = route.path.format_map(values), state.caller
    build = partial(caller.client.build_request, route.method, path)
    headers = await state.build_headers(caller)
    if isinstance(route, Route):
        fields = {key: values[key] for key in route.inputs.keys() - route.path_names & {*values}}
        return build(headers=headers, **{"json" if route.has_body else "params": fields})
    if route.method == "GET":
        return build(params=own)
    files = {key: value for key, value in own.items() if isinstance(value, bytes)}
    typed = {key: value for key, value in own.items() if key not in files}
    shown = {"csrf_token": headers["x-csrf-token"], "key": headers["idempotency-key"]}
    pages = [
        each.path for each in PAGES if each.method == "GET" and each.handler is route.form_page
    ]
    if pages:
        page = route.path if route.path in pages else pages[0]
        response = await caller.client.get(page.format_map(values), params=typed)
        forms = (form for action, form in Document(response.text).forms if action == path)
        shown |= next(forms, {})
    else:
        shown |= {key: value for key, value in values.items() if isinstance(value, str)}
    fields = {key: text or values.get(key, "") for key, text in shown.items()}
    return build(data=fields | typed, files=files)


def is_refused(response: Response) -> bool:
    """A page can also refuse by sending the customer back to sign in or to fill the cart."""
    if not response.is_redirect:
        return not response.is_success
    is_sent_back = response.headers["location"].startswith("/login?")
    return (
        is_sent_back or response.request.method == "GET" or response.cookies.get(NOTICE) == "empty"
    )


def test_no_page_or_route_costs_more_in_a_ten_times_larger_shop(tmp_path: Path) -> None:
    small, large = (run_virtually(walk(tmp_path / str(scale), scale)) for scale in (1, 10))
    assert STEPS.keys() <= large.keys()
    for costs in (small, large):
        assert max(cost.result.status_code for cost in costs.values()) < 500
        assert {name for name, cost in costs.items() if is_refused(cost.result)} == REFUSED
    assert not {
        name: (small[name].requests, cost.requests)
        for name, cost in large.items()
        if name not in EVERY_ORDER
        and (
            count_without_timers(cost) > count_without_timers(small[name])
            or len(cost.requests) > LARGER_BUDGETS.get(name, BUDGET)
        )
    }


def count_without_timers(cost: Cost) -> int:
    """The minutes of timers that a request reads depend on when the last sweep ran."""
    return sum(each != "read shop_alarm" for each in cost.requests)


def test_orders_that_await_packing_are_counted_in_batches(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger", []) as shop:
            sam = await Shopper(shop).register("sam", "staff seller")
            state, counts = Walk(shop, [], sam, sam), set[int]()
            await state.fill(1)
            for units in (2, 3, 4):
                await state.paid()
                cost = await measure(shop, sam.client.get("/api/admin/unpacked-units"))
                assert int(cost.result.json()["units"][SHIRT]) == units
                counts.add(count_without_timers(cost))
            assert len(counts) == 1
            monkeypatch.setattr("dynamo_shop.services.order.servicer.ORDERS_BYTES_MAX", 1)
            assert await state.api("GET", "/admin/unpacked-units") == cost.result.json()

    run_virtually(run())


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


async def sell_out_some_shirts(shop: RegionalShop) -> None:
    """Half of the groups are gone, and the others lack half of their variants."""
    for group, variant in product(range(6), range(20)):
        if group % 2 or variant < 10:
            id = f"tee{group}-{variant}"
            await shop.call("inventory.Adjust", product_id=id, difference=-999, request_id="gone")


@pytest.mark.parametrize("is_sold_out", [False, True])
def test_a_visitors_cold_product_page_and_list(tmp_path: Path, is_sold_out: bool) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger") as shop:
            await stock_shirts(shop, groups=6, variants=20, categories=2)
            await shop.stock("mug")
            for number, id in product(range(22), ("mug", "tee0-0", "tee0-1")):
                review = {"product_id": id, "user_id": f"u{number}", "stars": 3}
                await shop.call("review.PutReview", review=review)
            if is_sold_out:
                await sell_out_some_shirts(shop)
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
                assert "sold out" in cost.result.text.lower() or not is_sold_out
                assert len(cost.requests) <= budget, cost.requests

    run_virtually(run())


@pytest.mark.parametrize("id", ["mug", "tee0-0"])
@pytest.mark.parametrize("is_trained", [False, True])
@pytest.mark.parametrize("is_sold_out", [False, True])
def test_a_customers_cold_product_page(
    tmp_path: Path, id: str, is_trained: bool, is_sold_out: bool
) -> None:
    async def run() -> Cost:
        async with metered_shop(tmp_path / "ledger") as shop:
            await stock_shirts(shop, groups=6, variants=20, categories=2)
            for each in ("mug", *(ad.product_id for ad in ADS)):
                await shop.stock(each)
            for number in range(22):
                review = {"product_id": id, "user_id": f"u{number}", "stars": 3}
                await shop.call("review.PutReview", review=review)
            if is_trained:
                others = [f"tee{group}-1" for group in range(1, 6)]
                model = TrainedModel({id: Neighbors(others[:4], others[1:])}, {}, others, 9, 0, {})
                await ModelStore(shop.tables).publish(model, 0)
            if is_sold_out:
                await sell_out_some_shirts(shop)
                await shop.call("inventory.Adjust", product_id=id, difference=9, request_id="back")
            await passing(140)
            ann = await Shopper(shop).register("ann")
            await ann.open("/account/wallet")
            await ann.submit("/addresses", **RECIPIENT)
            await ann.submit("/cards", **enter_card())
            await ann.add_to_cart("tee2-19", "3")
            return await measure(shop, ann.open(f"/product/{id}"))

    cost = run_virtually(run())
    for text in ("Cart 3", "One click buys one for", "22 reviews", "Advertisement", "Tee 2"):
        assert text in cost.result.text
    assert len(cost.requests) <= BUDGET, cost.requests
