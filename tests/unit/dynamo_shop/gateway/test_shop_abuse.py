"""Requests with which a customer or another service tries to get more than it is entitled to."""

import json
from base64 import urlsafe_b64decode
from contextlib import suppress
from pathlib import Path

import pytest
from shop.gateway import ADDRESS, CARD, running_gateway

from dynamo_protos.shop import user_pb2
from dynamo_protos.shop.search_pb2 import SearchRequest, SearchResponse
from dynamo_shop.domain.errors import CallerDenied
from dynamo_shop.gateway.routes import load_routes
from dynamo_shop.gateway.visit import Visit
from dynamo_shop.security.access import AccessPolicy
from dynamo_shop.security.declarations import ALL_SERVICES


@pytest.mark.slow
async def test_purchase_needs_a_known_country_and_own_cards(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        await web.stock("mug")
        ann, bob = await web.sign_up("ann"), await web.sign_up("bob")
        own, other = [
            (await each.ok("POST", "/api/me/cards", **CARD))["card_token"] for each in (ann, bob)
        ]
        await ann.ok("POST", "/api/cart/items", product_id="mug", quantity=1)

        async def find_invalid(method: str, path: str, **body: object) -> str:
            response = await ann.request(method, path, json=body, headers={"idempotency-key": "k"})
            assert response.status_code == 422, response.text
            return str(response.json()["error"]["fields"][0]["field"])

        # A country that matches no market listing or shipping zone would get the defaults.
        misspelt = ADDRESS | {"country": "Frankreich"}
        for method, path, body in (
            ("POST", "/api/checkout", {"card_token": own}),
            ("POST", "/api/checkout/quote", {"currency_code": "USD"}),
            ("PUT", "/api/me/addresses/home", {}),
        ):
            assert await find_invalid(method, path, address=misspelt, **body) == "address.country"
        dollar = {"currency_code": "USD", "amount": "1"}
        cards = [{"card_token": own, "amount": dollar}, {"card_token": other}]
        assert await find_invalid("POST", "/api/checkout", address=ADDRESS, cards=cards) == "cards"

        bought = await ann.ok("POST", "/api/checkout", "k", address=ADDRESS, card_token=own)
        assert bought["order"]["shipping_option"] == "standard", "or no carrier is booked"


@pytest.mark.slow
async def test_deleting_a_hidden_review_does_not_undo_moderation(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        await web.stock("mug")
        ann, sam = await web.sign_up("ann"), await web.sign_up("sam", "staff")
        mine, listed = "/api/products/mug/review", "/api/admin/products/mug/reviews"
        await ann.ok("PUT", mine, stars=1, text="spam")
        await sam.ok("PATCH", f"{listed}/{ann.user_id}", hidden=True)
        await ann.ok("DELETE", mine)
        assert (await sam.ok("GET", listed))["reviews"] == []
        restoring = await sam.patch(f"{listed}/{ann.user_id}", json={"hidden": False})
        assert restoring.status_code == 404
        await ann.ok("PUT", mine, stars=1, text="spam")
        assert (await ann.ok("GET", "/api/products/mug/reviews"))["reviews"] == []
        await sam.ok("PATCH", f"{listed}/{ann.user_id}", hidden=False)
        assert (await ann.ok("GET", "/api/products/mug/reviews"))["rating"]["count"] == 1


@pytest.mark.slow
async def test_global_privacy_control_makes_a_search_anonymous(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    searched: list[str] = []

    async def record(self: Visit, rpc: str, request: SearchRequest, peer: str = "") -> object:
        if rpc != "search.Search":
            return await send(self, rpc, request, peer)
        searched.append(request.user_id)
        return SearchResponse()

    send = Visit.send
    monkeypatch.setattr(Visit, "send", record)
    async with running_gateway(tmp_path) as web:
        ann = await web.sign_up("ann")
        for headers in ({}, {"sec-gpc": "1"}):
            await ann.get("/api/search", headers=headers)
        assert searched == [ann.user_id, ""]


@pytest.mark.parametrize(
    ("method", "allowed"),
    [
        ("UserService/Login", {"gateway"}),
        ("UserService/PutAddress", {"gateway"}),
        ("UserService/GetUser", {"gateway", "notification"}),
        ("OrderService/Cancel", {"gateway"}),
        ("OrderService/CompleteReturn", {"gateway"}),
        ("OrderService/ConfirmOrder", {"checkout"}),
        ("OrderService/Advance", {"checkout", "payment", "shipping"}),
        ("OrderService/EraseUserData", {"user"}),
        ("PaymentService/Refund", {"checkout", "order"}),
        ("PaymentService/Capture", {"checkout", "hipstershop"}),
        ("CatalogService/PutProduct", {"gateway", "seller"}),
        ("CartService/ExportUserData", {"user"}),
        ("CartService/AddItem", {"gateway", "hipstershop"}),
        ("InventoryService/Adjust", {"gateway", "seller"}),
        ("InventoryService/Commit", {"checkout"}),
        ("InventoryService/Release", {"checkout"}),
        ("SessionService/Create", {"user"}),
        ("VaultService/Tokenize", {"gateway", "hipstershop"}),
        ("ProviderService/Refund", {"payment"}),
    ],
)
def test_reading_from_a_peer_does_not_permit_changing_it(method: str, allowed: set[str]) -> None:
    policy, found = AccessPolicy(ALL_SERVICES), set()
    for caller in ("gateway", *(each.name for each in ALL_SERVICES)):
        with suppress(CallerDenied):
            policy.check(caller, f"/shop.v1.{method}")
            found.add(caller)
    assert found == allowed


def test_gateway_may_call_the_rpc_of_every_route() -> None:
    policy, names = AccessPolicy(ALL_SERVICES), {s.name: s.grpc_names[0] for s in ALL_SERVICES}
    for route in load_routes():
        stem, _, method = route.rpc.partition(".")
        if method:
            policy.check("gateway", f"/{names[route.peer or stem]}/{method}")


@pytest.mark.slow
async def test_access_token_cannot_end_its_session_at_refresh(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        ann = await web.sign_up("ann")
        access_token = ann.headers["authorization"].split()[1]
        session_id = json.loads(urlsafe_b64decode(access_token.split(".")[1] + "=="))["sid"]
        for token in (access_token, session_id, f"{session_id}.guess", f"{session_id}.a.b"):
            refused = await web.guest().post("/api/auth/refresh", json={"refresh_token": token})
            assert refused.status_code == 401
        await ann.ok("GET", "/api/me")
        await ann.ok("POST", "/api/auth/refresh", refresh_token=ann.refresh_token)


@pytest.mark.slow
async def test_billing_country_reaches_the_fraud_rules(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        await web.stock("mug")
        ann = await web.sign_up("ann")
        token = (await ann.ok("POST", "/api/me/cards", **CARD))["card_token"]

        async def is_mismatch(key: str, **billing: str) -> bool:
            await ann.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
            terms = {"address": ADDRESS, "card_token": token, **billing}
            bought = await ann.ok("POST", "/api/checkout", key, **terms)
            assessment = await web.call("fraud.GetAssessment", order_id=bought["order_id"])
            return "country-mismatch" in [reason.rule_id for reason in assessment.reasons]

        await ann.ok("PUT", "/api/me/addresses/home", address=ADDRESS | {"country": "Brazil"})
        assert await is_mismatch("default")
        assert not await is_mismatch("same", billing_country="FR")
        assert await is_mismatch("other", billing_country="Japan")
        terms = {"address": ADDRESS, "card_token": token, "billing_country": "Nowhere"}
        refused = await ann.post("/api/checkout", json=terms, headers={"idempotency-key": "k"})
        assert refused.json()["error"]["fields"][0]["field"] == "billing_country"


@pytest.mark.slow
async def test_removing_the_seller_role_withdraws_the_offers(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        await web.stock("mug")
        sue = await web.sign_up("sue", "seller", "member")
        await sue.ok("PUT", "/api/seller", name="Sue")
        price = {"currency_code": "USD", "amount": "5"}
        offer = await sue.ok("PUT", "/api/seller/offers/mug", price=price)
        await sue.ok("POST", "/api/seller/offers/mug/adjustments", difference=3)
        for roles, count in (([user_pb2.ROLE_SELLER], 1), ([], 0)):
            await web.call("user.SetRoles", user_id=sue.user_id, roles=roles)
            assert len((await web.call("seller.ListOffers", product_id="mug")).offers) == count
        line = {"product_id": offer["offer_id"], "quantity": 1}
        assert (await web.guest().post("/api/cart/items", json=line)).is_client_error

        without_account = await web.sign_up("tom", "seller")
        await web.call("user.SetRoles", user_id=without_account.user_id)
