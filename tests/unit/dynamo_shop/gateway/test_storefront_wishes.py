"""What a visitor saves stays on their wishlist when they sign in."""

from pathlib import Path

import pytest
from shop.gateway import PASSWORD, Web
from shop.pages import Shopper, running_storefront, without_services
from starlette.requests import HTTPConnection

from dynamo_shop.gateway.cookies import UNMERGED_WISHES, UNMERGED_WISHES_MAX, Cookies
from dynamo_shop.gateway.scope import COOKIES

pytestmark = pytest.mark.slow

LOGIN = {"email": "ann@example.com", "password": PASSWORD}


async def save(shopper: Shopper, *product_ids: str) -> None:
    for id in product_ids:
        await shopper.open(f"/product/{id}")
        await shopper.submit("/wish")


async def list_wishes(shopper: Shopper) -> list[str]:
    return list((await shopper.client.get("/api/wishlist")).json()["product_ids"])


async def start_guest(web: Web) -> Shopper:
    guest = Shopper(web)
    await guest.open("/login?next=/checkout")
    await guest.submit("/guest", email="ann@example.com")
    guest.user_id = (await guest.client.get("/api/auth/session")).json()["user_id"]
    return guest


def copy_browser(shopper: Shopper, web: Web) -> Shopper:
    copied = Shopper(web)
    copied.client.cookies = shopper.client.cookies
    return copied


@pytest.mark.parametrize("path", ["/register", "/login"])
async def test_a_guests_wishlist_moves_to_the_account(tmp_path: Path, path: str) -> None:
    async with running_storefront(tmp_path) as web:
        await web.stock("hat")
        if has_account := path == "/login":
            await save(await Shopper(web).register("ann"), "hat")
        ann = await start_guest(web)
        await save(ann, "mug")
        await ann.open(path)
        await ann.submit(path, **LOGIN)
        assert await list_wishes(ann) == (["hat", "mug"] if has_account else ["mug"])
        assert not (await web.call("wishlist.GetWishlist", user_id=ann.user_id)).product_ids


async def test_a_merge_stops_at_a_full_list(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dynamo_shop.services.wishlist.servicer.WISHES_MAX", 1)
    async with running_storefront(tmp_path) as web:
        await web.stock("hat")
        wishes = {"ann": "hat", "bob": "mug"}
        for user_id, id in wishes.items():
            await web.call("wishlist.AddWish", user_id=user_id, product_id=id)
        for source in wishes:
            await web.call("wishlist.MergeWishlists", user_id="ann", source_user_id=source)
        for user_id, id in wishes.items():
            assert (await web.call("wishlist.GetWishlist", user_id=user_id)).product_ids == [id]


@pytest.mark.parametrize("path", ["/register", "/login"])
async def test_a_guest_signs_in_without_the_wishlist_service(tmp_path: Path, path: str) -> None:
    async with running_storefront(tmp_path) as web:
        if path == "/login":
            await web.sign_up("ann")
        ann = await start_guest(web)
        await ann.add_to_cart("mug")
        await save(ann, "mug")
        async with without_services(web, "wishlist") as degraded:
            tab = copy_browser(ann, degraded)
            await tab.open(path)
            await tab.submit(path, **LOGIN)
            assert (await tab.client.get("/api/auth/session")).json()["user_id"] != ann.user_id
            assert "Mug" in (await tab.open("/cart")).text
        tab = copy_browser(tab, web)
        assert await list_wishes(tab) == ["mug"]
        assert UNMERGED_WISHES not in tab.client.cookies


async def test_unmerged_wishes_go_to_no_other_account(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        await web.sign_up("ann")
        guest = await start_guest(web)
        await save(guest, "mug")
        async with without_services(web, "wishlist") as degraded:
            tab = copy_browser(guest, degraded)
            await tab.open("/login")
            await tab.submit("/login", **LOGIN)
        bob = await Shopper(web).register("bob")
        bob_id = (await bob.client.get("/api/auth/session")).json()["user_id"]
        signed = tab.client.cookies[UNMERGED_WISHES]
        unsigned = f"{bob_id}:{signed.partition(':')[2].rpartition('.')[0]}.AAAA"
        for cookie in signed, unsigned, f"{bob_id}:{guest.user_id}":
            bob.client.cookies.set(UNMERGED_WISHES, cookie)
            assert await list_wishes(bob) == []
        assert "Mug" in (await copy_browser(tab, web).open("/wishlist")).text


async def test_a_guests_wishlist_outlasts_a_failed_sign_in(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = await start_guest(web)
        await save(ann, "mug")
        async with without_services(web, "cart") as degraded:
            tab = copy_browser(ann, degraded)
            await tab.open("/register")
            assert "could not sign you in" in (await tab.submit("/register", **LOGIN)).text
        ann = copy_browser(tab, web)
        await ann.open("/login")
        await ann.submit("/login", **LOGIN)
        assert await list_wishes(ann) == ["mug"]


@pytest.mark.parametrize("path", ["/register", "/login"])
async def test_saves_before_signing_in_are_kept(tmp_path: Path, path: str) -> None:
    async with running_storefront(tmp_path) as web:
        await web.stock("hat")
        if path == "/login":
            await web.sign_up("ann")
        ann = Shopper(web)
        await ann.post("/product/unknown/wish", {})
        await save(ann, "hat", "mug")
        assert "we will save the item" in ann.page.text
        await ann.open(ann.url.replace("/login", path))
        await ann.submit(path, **LOGIN)
        assert (ann.url, await list_wishes(ann)) == ("/product/mug", ["hat", "mug"])
        await ann.open("/wishlist")
        await ann.submit("/hat/remove")
        assert await list_wishes(ann) == ["mug"]


async def test_a_save_waits_for_the_wishlist_service(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        await web.sign_up("ann")
        async with without_services(web, "wishlist") as degraded:
            ann = Shopper(degraded)
            await save(ann, "mug")
            assert "Saved to" not in (await ann.submit("/login", **LOGIN)).text
        assert "Mug" in (await copy_browser(ann, web).open("/wishlist")).text


async def test_a_browser_remembers_few_wishes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dynamo_shop.gateway.storefront.pending_wishes.PENDING_WISHES_MAX", 1)
    async with running_storefront(tmp_path) as web:
        await web.stock("hat")
        ann = Shopper(web)
        await save(ann, "hat", "mug")
        assert await list_wishes(await ann.register("ann")) == ["mug"]


def test_a_browser_remembers_few_guests() -> None:
    cookies = Cookies(
        HTTPConnection({"type": "http", "headers": [], "scheme": "http", COOKIES: []})
    )
    guests = [("ann", f"token{at}") for at in range(UNMERGED_WISHES_MAX + 1)]
    cookies.set_unmerged_wishes(guests)
    assert cookies.list_unmerged_wishes() == guests[1:]
