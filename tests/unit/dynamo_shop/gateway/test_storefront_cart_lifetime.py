"""A cart lasts 30 days from its last change, whatever happens to its owner's identity."""

from pathlib import Path
from typing import Any

import pytest
from shop.documents import MemoryDocuments
from shop.gateway import PASSWORD, Web
from shop.pages import Shopper, enter_card, enter_quantities, running_storefront

from dynamo.errors import Code, Failure
from dynamo_shop.gateway.cookies import ACCESS, GUEST, RETIRED, RETIRED_MAX
from dynamo_shop.services.cart.documents import CartTable

pytestmark = pytest.mark.slow

EMAIL, DAY_S = "ann@example.com", 24 * 3600


def find_servicer(web: Web, name: str) -> Any:
    return next(each for service, each in web.shop.server.running if service.name == name)


def skip_time(shopper: Shopper, seconds: int) -> None:
    """Age the sessions and the cookies, and expire the access token."""
    sessions = find_servicer(shopper.web, "session")
    before = sessions._wall_ms
    sessions._wall_ms = lambda: before() + 1000 * seconds
    shopper.client.cookies.delete(ACCESS)
    for cookie in shopper.client.cookies.jar:
        cookie.expires -= seconds


async def count_mugs(shopper: Shopper) -> int:
    return sum(line["quantity"] for line in (await shopper.client.ok("GET", "/api/cart"))["lines"])


async def become(shopper: Shopper, identity: str) -> None:
    if identity == "account":
        await shopper.register("ann")
    elif identity == "signed-out":
        await shopper.open("/orders")
        await shopper.submit("/logout")
    else:
        await shopper.open("/login?next=/checkout")
        await shopper.submit("/guest", email=EMAIL)
        shopper.user_id = (await shopper.client.ok("GET", "/api/auth/session"))["user_id"]


@pytest.mark.rotating
@pytest.mark.parametrize(
    "identities", ["", "guest", "guest guest", "guest signed-out", "account", "guest account"]
)
async def test_cart_and_old_tabs_outlast_each_expiry(tmp_path: Path, identities: str) -> None:
    async with running_storefront(tmp_path) as web:
        ann, tabs, added = Shopper(web), [], 1
        await ann.add_to_cart("mug")
        for identity in ("", *identities.split()):
            if identity:
                await become(ann, identity)
            tabs.append((await ann.open("/product/mug")).find_form("/cart"))
        for seconds in (600, DAY_S + 3600, 29 * DAY_S, 29 * DAY_S):
            skip_time(ann, seconds)
            for action, form in tabs:
                await ann.post(action, form | {"key": str(added := added + 1)})
            if "account" in identities and seconds > DAY_S:
                assert await count_mugs(ann) == len(tabs), "an expired login has a guest's cart"
                await ann.open("/login")
                await ann.submit("/login", email=EMAIL, password=PASSWORD)
            assert await count_mugs(ann) == added


async def test_cart_outlasts_the_idle_guests_account_and_finding_an_order(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = Shopper(web)
        await ann.add_to_cart("mug", "2")
        await become(ann, "guest")
        await find_servicer(web, "user").privacy.on_timer(ann.user_id, 0)
        assert await count_mugs(ann) == 2
        await become(ann, "guest")
        await ann.reach_payment()
        await ann.submit("/payment", **enter_card())
        order_id = ann.url.rpartition("/")[2]
        skip_time(ann, 2 * DAY_S)
        await ann.add_to_cart("mug")
        await ann.open("/find-order")
        await ann.submit("/find-order", order_id=order_id, email=EMAIL)
        skip_time(ann, 2 * DAY_S)
        assert await count_mugs(ann) == 1

        await become(ann, "guest")
        await ann.open("/account/privacy")
        await ann.submit("/erase")
        for key in web.shop.cart_table.records:
            assert not (await web.call("cart.GetCart", cart_id=key.decode())).lines


@pytest.mark.parametrize(("is_revoked", "left"), [(False, 2), (True, 0)])
async def test_guest_cart_of_release_0_4(tmp_path: Path, is_revoked: bool, left: int) -> None:
    async with running_storefront(tmp_path) as web:
        ann = Shopper(web)
        await become(ann, "guest")
        ann.client.cookies.delete(GUEST)
        await web.call(
            "cart.AddItem", cart_id=ann.user_id, product_id="mug", quantity=2, request_id="r"
        )
        assert await count_mugs(ann) == 2
        if is_revoked:
            await web.call("session.RevokeAll", user_id=ann.user_id)
        skip_time(ann, 2 * DAY_S)
        assert [await count_mugs(ann), await count_mugs(ann)] == [left, left]


@pytest.mark.parametrize("identity", ["guest", "account"])
async def test_export_has_the_cart_once(tmp_path: Path, identity: str) -> None:
    async with running_storefront(tmp_path) as web:
        ann = Shopper(web)
        await ann.add_to_cart("mug", "2")
        await become(ann, identity)
        carts = (await ann.client.get("/account/export")).json()["cart"]
        assert [cart["lines"] for cart in carts] == [[{"product_id": "mug", "quantity": 2}]]
        assert await count_mugs(ann) == 2


@pytest.mark.parametrize("quantity", [0, 5])
async def test_failed_merge_does_not_undo_a_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, quantity: int
) -> None:
    async def fail(*arguments: object) -> None:
        raise Failure(Code.QUORUM_NOT_REACHED).error()

    async with running_storefront(tmp_path) as web:
        ann = Shopper(web)
        action, form = (await ann.add_to_cart("mug", "2")).find_form("/cart")
        with monkeypatch.context() as patch:
            for read in ("read_quorum", "read_all"):
                patch.setattr(CartTable, read, fail)
            await become(ann, "account")
            await ann.post(action, form | enter_quantities(mug=str(quantity)))
        assert await count_mugs(ann) == quantity


async def test_removal_covers_an_addition_that_a_quorum_misses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_storefront(tmp_path) as web:
        ann, quorum = Shopper(web), web.shop.cart_table
        await ann.add_to_cart("mug")
        lone, open_map = MemoryDocuments(quorum.store, quorum.name), quorum.map
        lone.records, quorum.records = quorum.records, {}

        def choose_replicas(key: str, r: int = 2, **options: Any) -> Any:
            quorum.read_only_replica = lone if r == 3 else None
            return open_map(key, **options)

        monkeypatch.setattr(web.shop.cart_table, "map", choose_replicas)
        await ann.submit("/cart", remove="mug")
        quorum.sync_from(lone)
        assert await count_mugs(ann) == 0


async def test_revoked_login_cannot_add_to_the_cart_of_the_next_one(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann, copy = await Shopper(web).register("ann"), Shopper(web)
        await ann.add_to_cart("mug")
        copy.client.cookies = ann.client.cookies
        await web.call("session.RevokeAll", user_id=ann.user_id)
        await ann.open("/login")
        await ann.submit("/login", email=EMAIL, password=PASSWORD)
        await copy.add_to_cart("mug", "5")
        assert [await count_mugs(ann), await count_mugs(copy)] == [1, 5]


async def test_retired_carts_are_bounded_and_dropped_once_drained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*arguments: object) -> None:
        raise Failure(Code.QUORUM_NOT_REACHED).error()

    async with running_storefront(tmp_path) as web:
        ann = await Shopper(web).register("ann")
        with monkeypatch.context() as patch:
            patch.setattr(CartTable, "read_all", fail)
            for _ in range(3):
                await become(ann, "signed-out")
                assert await count_mugs(ann) == 0
                await ann.add_to_cart("mug")
                await ann.open("/login")
                await ann.submit("/login", email=EMAIL, password=PASSWORD)
        assert len(ann.client.cookies[RETIRED].split("|")) == RETIRED_MAX
        assert await count_mugs(ann) == 3
        await ann.open("/cart")
        await ann.submit("/cart", remove="mug")
        assert RETIRED not in ann.client.cookies
        assert await count_mugs(ann) == 0


async def test_earlier_token_serves_only_this_browsers_cart(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = Shopper(web)
        action, own = (await ann.open("/product/mug")).find_form("/cart")
        _, foreign = (await Shopper(web).open("/product/mug")).find_form("/cart")
        await ann.register("ann")
        await ann.post(action, foreign, 403)
        await ann.post(action, own | {"csrf_signature": ""}, 403)
        await ann.post("/logout", own, 403)
        await ann.post(action, own)
        assert await count_mugs(ann) == 1
        await become(ann, "signed-out")
        assert "sign in to see its cart" in (await ann.open("/cart")).text
