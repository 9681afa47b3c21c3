"""The roles that may call each route, and the records that they may reach."""

import re
from pathlib import Path
from typing import Any

import pytest
from shop.gateway import ADDRESS, CARD, running_gateway

from dynamo_shop.gateway.policy import is_allowed
from dynamo_shop.gateway.route import ALL, USER_ID, Owner, Route
from dynamo_shop.gateway.routes import load_routes
from dynamo_shop.gateway.routes.login import START_GUEST
from dynamo_shop.gateway.storefront.pages import PAGES

pytestmark = pytest.mark.slow

ROLES = {"guest": (), "customer": ("customer",)}
ROLES |= {role: ("customer", role) for role in ("seller", "staff")}
USERS = {"customer", "seller", "staff"}
MATRIX = {
    # action: (allowed on their own record, allowed on another's)
    "browse": (set(ROLES), None),
    "sign_in": (set(ROLES), None),
    "sign_out": (set(ROLES), None),
    "use_cart": (set(ROLES), None),
    "use_account": (USERS, None),
    "read_own": (USERS, {"staff"}),
    "change_own": (USERS, {"staff"}),
    "sell": ({"seller"}, None),
    "sell_own": ({"seller", "staff"}, {"staff"}),
    "administer": ({"staff"}, None),
    "undeclared": (set(), set()),
}


@pytest.mark.parametrize("action", MATRIX)
def test_policies_match_the_matrix(action: str) -> None:
    def find_allowed(owner: str) -> set[str]:
        return {
            name
            for name, roles in ROLES.items()
            if is_allowed("me" if roles else "", frozenset(roles), action, owner)
        }

    own, other = MATRIX[action]
    assert find_allowed("me") == own
    if other is not None:
        assert find_allowed("another") == find_allowed("") == other


def test_every_route_has_a_policy_and_a_unique_path() -> None:
    routes = load_routes()
    assert [route.line for route in routes if not MATRIX.get(route.action, [()])[0]] == []
    shapes = [re.sub(r"{\w+}", "{}", route.line) for route in routes]
    assert len(set(shapes)) == len(shapes)
    for route in routes:
        assert route.action == "administer" or "/admin/" not in route.path, route.line


async def test_every_route_admits_exactly_its_roles(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        clients = {name: await web.sign_up(name, name) for name in USERS} | {"guest": web.guest()}
        for route in load_routes():
            # The unknown field stops a permitted request before it changes anything.
            path, unknown = re.sub(r"{\w+}", "x", route.path), {"unknown_field": 1}
            input: dict[str, Any] = {"json" if route.has_body else "params": unknown}
            for name, client in clients.items():
                status = (await client.request(route.method, path, **input)).status_code
                denied = 401 if name == "guest" else 403
                stopped = 409 if route.has_raw_body else 422  # Stripe's webhook, which is off
                expected = stopped if name in MATRIX[route.action][0] else denied
                assert status == expected, f"{name}: {route.line}"


async def test_every_page_admits_exactly_its_roles(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        clients = {name: await web.sign_up(name, name) for name in USERS} | {"guest": web.guest()}
        for page in sorted(PAGES, key=lambda page: page.path == "/logout"):
            area = page.path.split("/")[1]
            assert page.action == {"staff": "administer", "seller": "sell"}.get(area, page.action)
            for name, client in clients.items():
                response = await client.request(page.method, re.sub(r"{\w+}", "x", page.path))
                asks_for_login = response.headers.get("location", "").startswith("/login?next=")
                is_denied = asks_for_login if name == "guest" else response.status_code == 403
                assert is_denied != (name in MATRIX[page.action][0]), f"{name}: {page.line}"
                assert response.status_code != 500, f"{name}: {page.line}"


async def test_customers_cannot_reach_each_others_records(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        await web.stock("mug")
        ann, bob = await web.sign_up("ann"), await web.sign_up("bob", "seller")
        order_id = await ann.buy("mug")
        await ann.ok("PUT", "/api/me/addresses/home", address=ADDRESS)
        await ann.ok("POST", "/api/cart/items", product_id="mug", quantity=3)
        token = (await ann.ok("POST", "/api/me/cards", **CARD))["card_token"]

        by_order = [route for route in load_routes() if "order_id" in route.inputs]
        by_order.remove(START_GUEST)  # a login; test_storefront_guests.py checks whom it admits
        assert by_order
        for route in by_order:
            assert route.owner or route.action in ("administer", "sell"), route.line
            if route.owner and "order_id" in route.path_names:
                theirs, missing = [
                    await bob.request(
                        route.method,
                        re.sub(r"{\w+}", "x", route.path.replace("{order_id}", id)),
                        headers={"idempotency-key": "k"},
                    )
                    for id in (order_id, "missing")
                ]
                assert theirs.status_code in (403, 404), route.line
                assert theirs.text == missing.text, route.line
        assert (await bob.ok("GET", "/api/orders"))["orders"] == []
        assert (await bob.ok("GET", "/api/cart"))["lines"] == []
        assert (await bob.get("/api/cart", params={"cart_id": ann.user_id})).status_code == 422

        await bob.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
        purchase = {"address": ADDRESS, "card_token": token}
        refused = await bob.post("/api/checkout", json=purchase, headers={"idempotency-key": "k"})
        assert refused.json()["error"]["fields"][0]["field"] == "card_token"
        own = (await bob.ok("POST", "/api/me/cards", **CARD))["card_token"]
        one_dollar = {"currency_code": "USD", "amount": "1"}
        split = {"address": ADDRESS, "cards": [{"card_token": own, "amount": one_dollar}]}
        split["cards"].append({"card_token": token})
        shared = await bob.post("/api/checkout", json=split, headers={"idempotency-key": "split"})
        assert shared.status_code == 422 or shared.json()["state"] == "failed"
        for default in ({"default_card_token": token}, {"default_address_id": "home"}):
            assert (await bob.patch("/api/me", json=default)).status_code == 422
        await bob.ok("DELETE", "/api/me/addresses/home")
        await bob.ok("DELETE", f"/api/me/cards/{token}")

        account = await ann.ok("GET", "/api/me")
        assert (len(account["addresses"]), len(account["cards"])) == (1, 1)
        for reader in (ann, await web.sign_up("sam", "staff")):
            assert (await reader.ok("GET", f"/api/orders/{order_id}"))["state"] == "confirmed"


@pytest.mark.parametrize(
    ("action", "options"),
    [
        ("use_account", {"accept": ALL}),
        ("use_account", {"accept": ("typo",)}),
        ("use_account", {"bind": {"user_id": USER_ID}, "cache_s": 5}),
        ("browse", {"bind": {"user_id": USER_ID}, "cache_s": 5}),
        ("read_own", {}),
        ("use_account", {"owner": Owner("order.GetOrder")}),
    ],
)
def test_unsafe_declarations_are_refused(action: str, options: dict[str, Any]) -> None:
    with pytest.raises(ValueError):
        Route("GET /api/x", "order.ListOrders", action, "", **options)
