"""Buying without an account, and returning to the order."""

from pathlib import Path

import pytest
from shop.gateway import CARD, PASSWORD, RECIPIENT, Web
from shop.pages import Shopper, enter_card, running_storefront
from timing.polling import eventually

from dynamo_shop.domain.errors import PeerFailed

pytestmark = pytest.mark.slow

EMAIL = "ann@example.com"


async def start_guest(web: Web, email: str = EMAIL) -> Shopper:
    guest = Shopper(web)
    await guest.add_to_cart("mug")
    await guest.open("/checkout")
    assert email in (await guest.submit("/guest", email=email)).text
    guest.user_id = (await guest.client.get("/api/auth/session")).json()["user_id"]
    return guest


async def pay(shopper: Shopper) -> str:
    await shopper.reach_payment()
    assert "is confirmed" in (await shopper.submit("/payment", **enter_card())).text
    return shopper.url.rpartition("/")[2]


async def test_a_guest_buys_and_finds_the_order_from_another_browser(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        member = await Shopper(web).register("ann")
        await member.add_to_cart("mug")
        members_order = await pay(member)
        id = await pay(await start_guest(web))

        async def is_explained() -> bool:
            return any(id.encode() in mail and b"Find an order" in mail for mail in web.shop.mails)

        await eventually(is_explained)
        stranger = await start_guest(web)
        assert RECIPIENT["street_address"] not in stranger.page.text
        await stranger.open(f"/orders/{id}", 404)

        other = Shopper(web)
        await other.open("/find-order")
        refusals = set()
        for order_id, email in ((id, "bob@example.com"), ("o1", EMAIL), (members_order, EMAIL)):
            page = await other.submit("/find-order", 422, order_id=order_id, email=email)
            refusals.add(page.text)
        assert len(refusals) == 1
        await other.submit("/find-order", order_id=id, email="Ann@Example.com")
        assert "is cancelled" in (await other.submit("/cancel")).text
        await other.open("/account/privacy")
        await other.submit("/erase")
        assert not (await web.call("order.GetOrder", order_id=id)).address.name
        await other.open("/find-order")
        await other.submit("/find-order", 422, order_id=id, email=EMAIL)
        assert (await web.call("user.GetUser", email=EMAIL)).user_id == member.user_id


async def test_finding_an_order_asks_before_it_signs_an_account_out(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        order = {"order_id": await pay(await start_guest(web)), "email": EMAIL}
        bob = await Shopper(web).register("bob")
        assert "signs you out" in (await bob.open("/find-order")).text
        assert (await bob.submit("/find-order", 422, **order)).invalid_fields == ["sign_out"]
        await bob.submit("/find-order", 422, email="bob@example.com", sign_out="on")
        assert (await bob.client.get("/api/auth/session")).json()["user_id"] == bob.user_id
        await bob.submit("/find-order", **order)
        assert bob.url == f"/orders/{order['order_id']}"


async def test_a_guest_has_no_account_features_and_keeps_the_cart_on_registering(
    tmp_path: Path,
) -> None:
    async with running_storefront(tmp_path) as web:
        once = {"kind": "PROMOTION_KIND_PERCENTAGE", "percent": "50", "max_per_user": 1}
        await web.call("pricing.PutPromotion", promotion_id="first", name="Welcome", **once)
        ann = await start_guest(web)
        assert "Pay $17.98" in (await ann.reach_payment()).text
        headers = {"x-csrf-token": ann.page.find_form("/payment")[1]["csrf_token"]}
        for path, body in (
            ("cards", CARD),
            ("email/verification", {}),
            ("password", {"password": "", "new_password": PASSWORD}),
        ):
            response = await ann.client.post(f"/api/me/{path}", json=body, headers=headers)
            assert response.json()["error"]["reason"] == "GUEST"
        await ann.register("ann")
        assert "Welcome −$4.50" in (await ann.reach_payment()).text

        web.gateway.flags.apply({"storefront.guest_checkout": False})
        assert "as a guest " not in (await Shopper(web).open("/checkout")).text
        assert (await web.guest().post("/api/auth/guest", json={"email": EMAIL})).status_code == 409


async def test_only_a_guest_without_an_order_is_erased_later(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        buyer, idle = await start_guest(web), await start_guest(web)
        await pay(buyer)
        users = next(each for service, each in web.shop.server.running if service.name == "user")
        for guest in (buyer, idle):
            await users.privacy.on_timer(guest.user_id, 0)
        assert (await web.call("user.GetUser", user_id=buyer.user_id)).email == EMAIL
        with pytest.raises(PeerFailed, match="no such user"):
            await web.call("user.GetUser", user_id=idle.user_id)
