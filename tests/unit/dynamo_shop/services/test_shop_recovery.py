"""Password reset, and the verification and change of an email address."""

import asyncio
import re
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from shop.catalog import background_work
from shop.gateway import PASSWORD, Client, Web, running_gateway
from shop.store import Fault, no_faults
from timing.polling import eventually

from dynamo_shop.domain.errors import FailedPrecondition
from dynamo_shop.services.user import mails, passwords
from dynamo_shop.services.user.links import Link, Purpose, decode_link, encode_link

pytestmark = pytest.mark.slow

NEW_PASSWORD, NEW_EMAIL = "another good password", "new@example.com"
FORGOT, RESET = "/api/auth/forgot-password", "/api/auth/reset-password"
CONFIRM, REGISTER = "/api/auth/confirm-email", "/api/auth/register"


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with (
        running_gateway(tmp_path, sign_in_limit="999/minute") as running,
        background_work(running.shop, "user"),
    ):
        yield running


def find_mails(web: Web, to: str, text: str) -> list[bytes]:
    return [
        each for each in web.shop.mails if f"To: {to}".encode() in each and text.encode() in each
    ]


async def take_token(web: Web, to: str, purpose: Purpose) -> str:
    """Remove an email from the mailbox and return the token in its source."""
    start = f"{mails.PUBLIC_URL}/{purpose}?token="

    async def has_arrived() -> bool:
        return bool(find_mails(web, to, start))

    await eventually(has_arrived)
    web.shop.mails.remove(mail := find_mails(web, to, start)[0])
    return re.findall(r"token=(\S+)", mail.decode())[0]


async def request_reset(web: Web, email: str) -> str:
    await web.guest().ok("POST", FORGOT, email=email)
    return await take_token(web, email, Purpose.RESET)


async def request_change(web: Web, client: Client, email: str) -> str:
    await client.ok("POST", "/api/me/email", password=PASSWORD, new_email=email)
    return await take_token(web, email, Purpose.CONFIRM)


async def post(web: Web, path: str, **body: str) -> str:
    """Return the error's reason, or OK."""
    response = await web.guest().post(path, json=body)
    return "OK" if response.is_success else str(response.json()["error"]["reason"])


async def test_reset_works_once_and_ends_every_session(
    web: Web, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann = await web.sign_up("ann")
    monkeypatch.setattr(passwords, "ATTEMPTS_MAX", 1)
    assert await post(web, "/api/auth/login", email=ann.email, password="x") == "BAD_CREDENTIALS"
    older, token = await request_reset(web, ann.email), await request_reset(web, ann.email)
    change = await take_token(web, ann.email, Purpose.CONFIRM)
    assert await post(web, RESET, token=token, new_password="short") == "INVALID"
    for wrong in ("", "a b.é", token[:-8], change, f"service:token-signing.{token[26:]}"):
        assert await post(web, RESET, token=wrong, new_password=NEW_PASSWORD) == "LINK_INVALID"
    await ann.ok("GET", "/api/me")

    uses = [post(web, RESET, token=each, new_password=NEW_PASSWORD) for each in (token, token)]
    assert Counter(await asyncio.gather(*uses)) == {"OK": 1, "LINK_INVALID": 1}
    assert await post(web, RESET, token=older, new_password=PASSWORD) == "LINK_INVALID"
    assert (await ann.get("/api/me")).status_code == 401
    assert await post(web, "/api/auth/refresh", refresh_token=ann.refresh_token) == "SESSION_ENDED"
    await ann.log_in(ann.email, NEW_PASSWORD)
    assert (await ann.ok("GET", "/api/me"))["email_verified"]
    assert await post(web, "/api/auth/login", email=ann.email, password=PASSWORD) != "OK"


def test_link_expires_and_is_bound_to_its_user() -> None:
    link, key = Link("ann", 1000, "stamp", "ann@example.com"), bytes(32)
    token = encode_link(link, Purpose.RESET, key)
    assert decode_link(token, Purpose.RESET, key, 999) == link
    for wrong, now_ms in ((token, 1000), (f"bob{token[3:]}", 0)):
        with pytest.raises(FailedPrecondition):
            decode_link(wrong, Purpose.RESET, key, now_ms)


async def test_reset_requests_do_not_reveal_accounts(
    web: Web, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mails, "MAILS_PER_HOUR_MAX", 2)
    ann, seen = await web.sign_up("ann"), []
    for email in ("unknown@example.com", ann.email):
        responses = [await web.guest().post(FORGOT, json={"email": email}) for _ in range(3)]
        seen.append([(each.status_code, each.headers, each.text) for each in responses])
    assert seen[0] == seen[1]
    assert [status for status, _, _ in seen[0]] == [200, 200, 429]
    await take_token(web, ann.email, Purpose.RESET)
    assert not find_mails(web, "unknown@example.com", "")
    monkeypatch.setattr(mails, "HOUR_MS", 0)
    assert await post(web, FORGOT, email=ann.email) == "OK"


@pytest.mark.long
async def test_recovery_has_the_sign_in_limit(tmp_path: Path) -> None:
    async with running_gateway(tmp_path, sign_in_limit="1/day") as web:
        reasons = [await post(web, FORGOT, email=f"{name}@example.com") for name in "ab"]
        assert reasons == ["OK", "RATE_LIMITED"]


@pytest.mark.long
async def test_address_is_verified_and_changed(web: Web) -> None:
    ann = await web.sign_up("ann")
    token = await take_token(web, ann.email, Purpose.CONFIRM)
    assert not (await ann.ok("GET", "/api/me"))["email_verified"]
    assert [await post(web, CONFIRM, token=token) for _ in range(2)] == ["OK", "LINK_INVALID"]
    assert (await ann.ok("GET", "/api/me"))["email_verified"]

    guess = {"password": "wrong", "new_email": NEW_EMAIL}
    assert (await ann.post("/api/me/email", json=guess)).status_code == 401
    reset, token = await request_reset(web, ann.email), await request_change(web, ann, NEW_EMAIL)
    assert find_mails(web, ann.email, NEW_EMAIL), "the old address is warned"
    assert (await ann.ok("GET", "/api/me"))["email"] == ann.email
    assert await post(web, CONFIRM, token=token) == "OK"
    assert (await ann.ok("GET", "/api/me"))["email"] == NEW_EMAIL
    assert await post(web, RESET, token=reset, new_password=NEW_PASSWORD) == "LINK_INVALID"
    assert len(web.shop.tables.dump()["shop_user_email"]) == 1
    user_id = ann.user_id
    await ann.log_in(NEW_EMAIL)
    assert ann.user_id == user_id != (await web.sign_up("ann")).user_id


@pytest.mark.long
async def test_change_needs_a_free_address_and_the_same_password(web: Web) -> None:
    ann, bob = await web.sign_up("ann"), await web.sign_up("bob")
    await take_token(web, bob.email, Purpose.CONFIRM)
    assert (
        await post(web, CONFIRM, token=await request_change(web, ann, bob.email)) == "EMAIL_TAKEN"
    )
    token, reset = await request_change(web, ann, NEW_EMAIL), await request_reset(web, ann.email)
    assert await post(web, RESET, token=reset, new_password=NEW_PASSWORD) == "OK"
    assert await post(web, CONFIRM, token=token) == "LINK_INVALID"


@pytest.mark.long
@pytest.mark.parametrize("crashes", [False, True])
async def test_registration_overtakes_an_unfinished_change(web: Web, crashes: bool) -> None:
    ann = await web.sign_up("ann")
    token = await request_change(web, ann, NEW_EMAIL)
    claimed, resume = asyncio.Event(), asyncio.Event()

    async def hold_the_account(table: str, writes: bool) -> Fault | None:
        if not (writes and table == "shop_user"):
            return None
        web.shop.tables.fault_hook = no_faults
        claimed.set()
        await resume.wait()
        return Fault.REFUSED if crashes else None

    web.shop.tables.fault_hook = hold_the_account
    confirming = asyncio.create_task(post(web, CONFIRM, token=token))
    await claimed.wait()
    assert await post(web, "/api/auth/login", email=NEW_EMAIL, password=PASSWORD) != "OK"
    assert await post(web, REGISTER, email=NEW_EMAIL, password=NEW_PASSWORD) == "OK"
    resume.set()
    assert await confirming != "OK"
    assert (await ann.ok("GET", "/api/me"))["email"] == ann.email
    await web.guest().log_in(NEW_EMAIL, NEW_PASSWORD)
