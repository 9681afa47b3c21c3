"""Registration, logins, profiles, wishlists, export and erasure, through the REST API."""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from shop.documents import MemoryDocuments
from shop.gateway import ADDRESS, CARD, PASSWORD, Client, Web, running_gateway
from shop.store import Fault, no_faults
from structlog.testing import capture_logs

from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.services.user import logic, passwords
from dynamo_shop.services.user.privacy import HOLDERS
from dynamo_shop.services.wishlist import servicer as wishlist
from dynamo_shop.tools.local.staff import STAFF_EMAIL, seed_staff

pytestmark = pytest.mark.slow

ANN = {"email": "ann@example.com", "password": PASSWORD}


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_gateway(tmp_path) as running:
        yield running


def find_servicer(web: Web, name: str) -> Any:
    return next(each.servicer for each in web.shop.server.running if each.service.name == name)


def fail_writes(web: Web, failing: str) -> None:
    async def hook(table: str, writes: bool) -> Fault | None:
        return Fault.REFUSED if writes and table == failing else None

    web.shop.tables.fault_hook = hook


async def test_concurrent_registrations_create_one_account(web: Web) -> None:
    emails = ["ann@example.com", "Ann@Example.com", " ANN@example.com"] * 2
    responses = await asyncio.gather(
        *(web.guest().post("/api/auth/register", json=ANN | {"email": each}) for each in emails)
    )
    assert Counter(response.status_code for response in responses) == {200: 1, 409: 5}
    (account,) = web.shop.tables.dump()["shop_user"].values()
    assert account[0][2].startswith("$argon2id$")


async def test_interrupted_registration_does_not_block_the_address(web: Web) -> None:
    fail_writes(web, "shop_user")
    assert (await web.guest().post("/api/auth/register", json=ANN)).status_code == 503
    web.shop.tables.fault_hook = no_faults
    assert (await (await web.sign_up("ann")).ok("GET", "/api/me"))["roles"] == ["customer"]


@pytest.mark.parametrize(
    "bad",
    [
        {"email": "ann"},
        {"password": "short"},
        {"password": "x" * (passwords.PASSWORD_CHARS_MAX + 1)},
        {"name": "x" * (logic.NAME_CHARS_MAX + 1)},
        {"name": "Ann\r\nBcc: x"},
        {"roles": ["staff"]},
    ],
    ids=lambda bad: next(iter(bad)),
)
async def test_invalid_registration_names_the_field(web: Web, bad: dict[str, Any]) -> None:
    response = await web.guest().post("/api/auth/register", json=ANN | bad)
    assert response.status_code == 422
    assert [each["field"] for each in response.json()["error"]["fields"]] == list(bad)
    assert not web.shop.tables.dump()["shop_user_email"]


async def test_guesses_are_throttled(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passwords, "ATTEMPTS_MAX", 2)
    await web.sign_up("ann")
    for email in ("ann@example.com", "unknown@example.com"):
        guess = {"email": email, "password": "wrong"}
        responses = await asyncio.gather(
            *(web.guest(f"10.0.0.{n}").post("/api/auth/login", json=guess) for n in range(5))
        )
        assert Counter(response.status_code for response in responses) == {401: 2, 429: 3}
    assert (await web.guest().post("/api/auth/login", json=ANN)).headers["retry-after"] == "60"
    monkeypatch.setattr(passwords, "THROTTLE_MS", 0)
    await web.guest().log_in("ann@example.com")


async def test_password_queue_is_bounded(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passwords, "HASHES_WAITING_MAX", 0)
    assert (await web.guest().post("/api/auth/register", json=ANN)).status_code == 503


async def test_reusing_a_refresh_token_revokes_its_family(web: Web) -> None:
    ann, other_device = await web.sign_up("ann"), web.guest()
    await other_device.log_in(ann.email)
    new = await ann.ok("POST", "/api/auth/refresh", refresh_token=ann.refresh_token)
    ann.headers["authorization"] = f"Bearer {new['access_token']}"
    await ann.ok("GET", "/api/me")
    for token in (ann.refresh_token, new["refresh_token"]):
        reused = await ann.post("/api/auth/refresh", json={"refresh_token": token})
        assert (reused.status_code, reused.json()["error"]["reason"]) == (401, "SESSION_ENDED")
    assert (await ann.get("/api/me")).status_code == 401
    await other_device.ok("GET", "/api/me")


async def test_access_tokens_expire_and_cannot_be_altered(web: Web) -> None:
    ann, bob = await web.sign_up("ann"), await web.sign_up("bob")
    head, body, _ = ann.headers["authorization"].split(".")
    signature = bob.headers["authorization"].rpartition(".")[2]
    unsigned = f"Bearer eyJhbGciOiJub25lIn0.{body}."
    for header in (
        f"{head}.{body}.{signature}",
        unsigned,
        "Bearer",
        "Basic x",
        "Bearer W10.e30.AA",
    ):
        assert (await ann.get("/api/me", headers={"authorization": header})).status_code == 401
    now_ms = web.gateway.wall_ms()
    web.gateway.wall_ms = lambda: now_ms + 300_000
    assert (await ann.get("/api/me")).status_code == 401


async def is_signed_in(client: Client) -> bool:
    """Both tokens must agree."""
    refresh = {"refresh_token": client.refresh_token}
    statuses = {
        (await client.get("/api/me")).status_code,
        (await client.post("/api/auth/refresh", json=refresh)).status_code,
    }
    assert statuses in ({200}, {401})
    return statuses == {200}


async def test_logout_and_password_change_end_sessions(web: Web) -> None:
    ann, phone, tablet = await web.sign_up("ann"), web.guest(), web.guest()
    await phone.log_in(ann.email)
    await tablet.log_in(ann.email)
    await tablet.ok("POST", "/api/auth/logout")
    assert not await is_signed_in(tablet)
    change = {"password": "wrong", "new_password": "another password"}
    assert (await ann.post("/api/me/password", json=change)).status_code == 401
    await ann.ok("POST", "/api/me/password", **change | {"password": PASSWORD})
    assert not await is_signed_in(phone)
    assert (await phone.post("/api/auth/login", json=ANN)).status_code == 401
    await phone.log_in(ann.email, "another password")
    assert await is_signed_in(phone)


async def test_staff_grant_and_remove_roles(web: Web, tmp_path: Path) -> None:
    file, staff, ann = tmp_path / "staff.password", web.guest(), await web.sign_up("ann")
    assert await seed_staff(web.gateway.peers, file)
    assert await seed_staff(web.gateway.peers, file), "a restart finds the account"
    assert file.stat().st_mode & 0o077 == 0
    await staff.log_in(STAFF_EMAIL, file.read_text().strip())
    found = await staff.ok("GET", f"/api/admin/users?email={ann.email}")
    path = f"/api/admin/users/{found['user_id']}/roles"
    assert (await staff.ok("PUT", path, roles=["staff"]))["roles"] == ["customer", "staff"]
    await ann.log_in(ann.email)
    await ann.ok("GET", f"/api/admin/users?email={STAFF_EMAIL}")
    with capture_logs() as logs:
        await staff.ok("PUT", path, roles=[])
    (logged,) = [each for each in logs if each["event"] == "staff request"]
    assert (logged["staff"], logged["ids"]) == (staff.user_id, {"user_id": ann.user_id})
    assert not await is_signed_in(ann)


async def test_stranger_with_the_staff_address_gets_no_role(web: Web, tmp_path: Path) -> None:
    await web.guest().ok("POST", "/api/auth/register", email=STAFF_EMAIL, password=PASSWORD)
    assert not await seed_staff(web.gateway.peers, tmp_path / "staff.password")
    assert len((await web.call("user.GetUser", email=STAFF_EMAIL)).roles) == 1


async def test_profile_preferences_and_consent(web: Web) -> None:
    ann = await web.sign_up("ann")
    assert not (await web.call("user.GetConsent", user_id=ann.user_id)).do_not_sell
    await ann.ok("PATCH", "/api/me", name="Ann Ó Sé", currency_code="EUR")
    assert (await ann.patch("/api/me", json={"currency_code": "XXX"})).status_code == 422
    user = await ann.ok("PATCH", "/api/me", do_not_sell=True)
    assert (user["name"], user["currency_code"]) == ("Ann Ó Sé", "EUR")
    assert (await web.call("user.GetConsent", user_id=ann.user_id)).do_not_sell


async def test_saved_addresses_are_validated_and_bounded(web: Web) -> None:
    ann = await web.sign_up("ann")
    no_city = await ann.put("/api/me/addresses/a", json={"address": ADDRESS | {"city": " "}})
    assert no_city.json()["error"]["fields"][0]["field"] == "address.city"
    for number in range(logic.SAVED_MAX):
        await ann.ok("PUT", f"/api/me/addresses/a{number}", address=ADDRESS)
    assert (await ann.put("/api/me/addresses/b", json={"address": ADDRESS})).status_code == 422
    user = await ann.ok("PUT", "/api/me/addresses/a0", address=ADDRESS | {"city": "Lyon"})
    assert (user["default_address_id"], user["addresses"][0]["address"]["city"]) == ("a0", "Lyon")
    assert (await ann.ok("DELETE", "/api/me/addresses/a0"))["default_address_id"] == ""


async def test_wishlist_is_shared_by_token(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wishlist, "WISHES_MAX", 1)
    await asyncio.gather(web.stock("mug"), web.stock("hat"))
    ann, friend = await web.sign_up("ann"), web.guest()
    assert (await ann.put("/api/wishlist/items/unknown")).status_code == 422
    await ann.ok("PUT", "/api/wishlist/items/mug")
    assert (await ann.put("/api/wishlist/items/hat")).json()["error"]["reason"] == "FULL"
    old, new = [(await ann.ok("POST", "/api/wishlist/share"))["share_token"] for _ in range(2)]
    assert await friend.ok("GET", f"/api/wishlist/shared/{new}") == {"product_ids": ["mug"]}
    assert (await friend.get(f"/api/wishlist/shared/{old}")).status_code == 404
    await ann.ok("DELETE", "/api/wishlist/share")
    assert (await friend.get(f"/api/wishlist/shared/{new}")).status_code == 404


async def test_wishlist_converges_after_a_partition(web: Web) -> None:
    async def change(rpc: str, product_id: str) -> None:
        await web.call(f"wishlist.{rpc}Wish", user_id="ann", product_id=product_id)

    await asyncio.gather(web.stock("mug"), web.stock("hat"))
    await change("Add", "mug")
    await change("Add", "hat")
    here = web.shop.tables.table("shop_wishlist")
    there = MemoryDocuments(web.shop.tables, "shop_wishlist")
    there.sync_from(here)
    await change("Remove", "mug")
    await change("Remove", "hat")
    await there.map("ann", timeout_ms=1000).set("products").add("mug")
    here.sync_from(there)
    assert (await web.call("wishlist.GetWishlist", user_id="ann")).product_ids == ["mug"]


def test_every_holder_of_personal_data_is_a_peer_name() -> None:
    assert "wishlist" in HOLDERS
    assert set(HOLDERS) <= set(SERVICES)


async def test_erasure_is_finished_by_its_timer(web: Web) -> None:
    await web.stock("mug")
    ann = await web.sign_up("ann")
    await ann.ok("PUT", "/api/wishlist/items/mug")
    fail_writes(web, "shop_data_key")
    failed = await ann.post("/api/me/erase", json={"password": PASSWORD})
    assert failed.json()["error"]["outcome"] == "unknown"
    assert ann.user_id in repr(web.shop.tables.dump()["shop_alarm"])
    on_timer = find_servicer(web, "user").privacy.on_timer
    fail_writes(web, "shop_wishlist")
    assert await on_timer(ann.user_id, 0) is not None
    web.shop.tables.fault_hook = no_faults
    assert await on_timer(ann.user_id, 0) is None
    assert not (await web.call("wishlist.GetWishlist", user_id=ann.user_id)).product_ids


async def test_erasure_makes_copies_of_the_account_unreadable(web: Web) -> None:
    ann = await web.sign_up("ann")
    await ann.ok("PUT", "/api/me/addresses/home", address=ADDRESS)
    token = (await ann.ok("POST", "/api/me/cards", **CARD))["card_token"]
    accounts = web.shop.tables.strong("shop_user")
    backup = dict(accounts.items)
    for secret in (ann.email, ADDRESS["street_address"], PASSWORD, "4242424242424242"):
        assert secret not in repr(web.shop.tables.dump())
    for body in ({}, {"password": None}):
        assert (await ann.post("/api/me/erase", json=body)).status_code == 401
    assert await ann.ok("POST", "/api/me/erase", password=PASSWORD) == {"pending": False}
    assert not await is_signed_in(ann)
    assert (await web.call("user.GetConsent", user_id=ann.user_id)).do_not_sell

    accounts.items |= backup
    for rpc, fields in (("user.GetUser", {}), ("vault.Describe", {"card_token": token})):
        with pytest.raises(PeerFailed) as failure:
            await web.call(rpc, user_id=ann.user_id, **fields)
        assert failure.value.code == "NOT_FOUND"
    assert (await web.sign_up("ann")).user_id != ann.user_id


async def export(client: Client) -> dict[str, Any]:
    """Return the last record of each kind."""
    records, token = {}, ""
    while True:
        page = await client.ok("GET", f"/api/me/export?page_token={token}")
        records |= {each["kind"]: json.loads(each["json"]) for each in page["records"]}
        if not (token := page["next_page_token"]):
            return records


async def test_export_and_erasure_cover_other_services(web: Web) -> None:
    await web.stock("mug")
    ann, bob = await web.sign_up("ann"), await web.sign_up("bob")
    web.shop.flags.apply({"warehouse.cancel_window_s": 0})
    order_id = await ann.buy("mug")
    for user in (ann, bob):
        await user.ok("PUT", "/api/wishlist/items/mug")
        await user.ok("POST", "/api/cart/items", product_id="mug", quantity=7)
        await user.ok("PUT", "/api/products/mug/review", stars=5, text=f"By {user.email}")
    await ann.ok("PUT", "/api/me/notification-preferences", phone="+33123456789")
    records, others = await export(ann), await export(bob)
    assert {"account", "cart", "order", "review", "wishlist"} <= set(records)
    assert records["order"]["address"]["street_address"] == ADDRESS["street_address"]
    assert "+33123456789" in repr(records)
    assert bob.email not in repr(records)
    assert (await ann.get("/api/me/export?page_token=vault/")).status_code == 422

    watch = {"order_id": order_id, "after_sequence": 0, "wait_ms": 20_000}
    async with asyncio.timeout(60):  # an order keeps its address until it ships
        while not (seen := await web.call("order.WatchOrder", **watch)).order.tracking_id:
            watch["after_sequence"] = len(seen.order.history)
    assert await ann.ok("POST", "/api/me/erase", password=PASSWORD) == {"pending": False}
    expiring = {"shop_saga", "shop_event"}
    for table, rows in web.shop.tables.dump().items():
        for secret in (ann.email, ADDRESS["street_address"], "+33123456789"):
            assert table in expiring or secret not in repr(rows), table
    assert not (await web.call("cart.GetCart", cart_id=ann.user_id)).lines
    assert await export(bob) == others
