"""Signing out deletes the cookies whatever fails, and the session ends when the store allows it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest
from shop.gateway import PASSWORD, Web
from shop.pages import Shopper, running_storefront
from timing.polling import eventually

from dynamo.errors import Code, Failure
from dynamo_protos.shop.session_pb2 import SESSION_STATE_ACTIVE, SESSION_STATE_REVOKED
from dynamo_shop.domain.errors import Busy
from dynamo_shop.gateway import revocations
from dynamo_shop.gateway.cookies import ACCESS, GUEST, REFRESH, SIGNED_OUT, SIGNED_OUT_MAX
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.store.coalescer import WriteCoalescer

pytestmark = pytest.mark.slow


@pytest.fixture
async def web(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Web]:
    monkeypatch.setattr(revocations, "RETRY_S", 0.02)
    async with running_storefront(tmp_path) as web:
        retries = asyncio.create_task(web.gateway.revocations.run())
        yield web
        retries.cancel()
        with suppress(asyncio.CancelledError):
            await retries


def get_session_id(shopper: Shopper) -> str:
    return shopper.client.cookies[REFRESH].partition(".")[0]


async def wait_until_revoked(web: Web, session_id: str) -> None:
    async def is_revoked() -> bool:
        session = await web.call("session.Get", session_id=session_id)
        is_pending = web.gateway.revocations.is_pending(session_id)
        return session.state == SESSION_STATE_REVOKED and not is_pending

    await eventually(is_revoked)


def fail_with(error: Exception):
    def fail(*arguments: object) -> None:
        raise error

    return fail


def remove_quorum(patch: pytest.MonkeyPatch) -> None:
    for method in ("read", "apply_change"):
        patch.setattr(WriteCoalescer, method, fail_with(Failure(Code.QUORUM_NOT_REACHED).error()))


@pytest.mark.parametrize("path", ["/logout", "/api/auth/logout"])
@pytest.mark.parametrize("fault", ["quorum", "overload", "rate limit", "rate limit, no keys"])
async def test_cookies_are_deleted_and_the_session_ends(web: Web, fault: str, path: str) -> None:
    ann = await Shopper(web).register("ann")
    session_id, token = get_session_id(ann), ann.page.find_form("/logout")[1]["csrf_token"]
    with pytest.MonkeyPatch.context() as patch:
        if fault == "quorum":
            remove_quorum(patch)
        elif fault == "overload":
            patch.setattr(web.gateway.bulkheads, "admit", fail_with(Busy()))
        else:
            patch.setattr(web.gateway.rate_limit, "check", fail_with(HttpError(429, "", "")))
        if fault.endswith("no keys"):
            web.gateway.verifiers.clear()
        headers = {"x-csrf-token": token}
        response = await ann.client.post(path, headers=headers, follow_redirects=False)
    assert response.status_code == (303 if path == "/logout" else 200)
    assert not {ACCESS, REFRESH, GUEST} & set(ann.client.cookies)
    await wait_until_revoked(web, session_id)


async def test_another_gateway_finishes_a_revocation_that_reached_no_replica(web: Web) -> None:
    ann = await Shopper(web).register("ann")
    session_id = get_session_id(ann)
    web.gateway.revocations = revocations.Revocations(Peers())
    assert "could not end your session yet" in (await ann.submit("/logout")).text
    assert (await web.call("session.Get", session_id=session_id)).state == SESSION_STATE_ACTIVE
    web.gateway.revocations = revocations.Revocations(web.gateway.peers)
    kept = ann.client.cookies[SIGNED_OUT]
    for forged in kept, f"{kept}.":
        response = await web.guest().get("/api/me", headers={"cookie": f"{REFRESH}={forged}"})
        assert response.status_code == 401
    await ann.open("/")
    assert (await web.call("session.Get", session_id=session_id)).state == SESSION_STATE_REVOKED
    assert SIGNED_OUT not in ann.client.cookies


async def test_a_browser_remembers_few_sessions(web: Web) -> None:
    ids = [f"{number:032x}" for number in range(SIGNED_OUT_MAX + 1)]
    web.gateway.revocations = queue = revocations.Revocations(Peers())
    await web.guest().get("/api/me", headers={"cookie": f"{SIGNED_OUT}={'|'.join(ids)}"})
    assert [id for id in ids if queue.is_pending(id)] == ids[1:]


async def test_bearer_token_is_revoked_after_an_outage(web: Web) -> None:
    ann = await web.sign_up("ann")
    with pytest.MonkeyPatch.context() as patch:
        remove_quorum(patch)
        assert (await ann.post("/api/auth/logout")).status_code == 503
    assert (await ann.get("/api/me")).status_code == 401
    assert (await web.guest().post("/api/auth/logout")).status_code == 401


async def test_failed_erasure_offers_to_sign_out_rather_than_in(web: Web) -> None:
    ann = await Shopper(web).register("ann")
    await ann.open("/account/privacy")
    with pytest.MonkeyPatch.context() as patch:
        remove_quorum(patch)
        page = await ann.submit("/erase", 503, password=PASSWORD)
        assert not page.find_links("/login")
        assert "You are signed out" in (await ann.submit("/logout")).text


async def test_guest_ends_the_visit_from_the_order(web: Web) -> None:
    guest = Shopper(web)
    await guest.open("/login?next=/checkout")
    await guest.submit("/guest", email="guest@example.com")
    assert "End visit" in (await guest.buy("mug")).text
    order, session_id = guest.url, get_session_id(guest)
    await guest.submit("/logout")
    for url in (order, "/orders", "/checkout"):
        await guest.open(url)
        assert guest.url.startswith("/login")
    await wait_until_revoked(web, session_id)


async def test_stale_tab_signs_out_but_another_site_does_not(web: Web) -> None:
    ann = await Shopper(web).register("ann")
    for site, status in (("cross-site", 403), ("same-origin", 200), ("same-origin", 200)):
        ann.client.headers["sec-fetch-site"] = site
        await ann.post("/logout", {"csrf_token": "stale"}, status)
        assert (REFRESH in ann.client.cookies) == (status == 403)


async def test_new_login_revokes_the_one_it_replaces(web: Web) -> None:
    await web.sign_up("bob")
    ann = await Shopper(web).register("ann")
    session_id = get_session_id(ann)
    await ann.client.ok("POST", "/api/auth/session", email="bob@example.com", password=PASSWORD)
    await wait_until_revoked(web, session_id)


async def test_password_is_kept_if_its_sessions_cannot_be_ended(web: Web) -> None:
    ann, change = await web.sign_up("ann"), {"password": PASSWORD, "new_password": PASSWORD + "2"}
    with pytest.MonkeyPatch.context() as patch:
        failure = Failure(Code.QUORUM_NOT_REACHED).error()
        patch.setattr(WriteCoalescer, "apply_change", fail_with(failure))
        assert (await ann.post("/api/me/password", json=change)).status_code == 503
    await ann.ok("POST", "/api/me/password", **change)
    assert (await ann.get("/api/me")).status_code == 401


async def test_pending_revocations_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revocations, "PENDING_MAX", 2)
    queue = revocations.Revocations(Peers())
    for id in "xyz":
        queue.schedule_unchecked(id)
    assert [queue.is_pending(id) for id in "xyz"] == [True, True, False]
    assert not any([await queue.revoke(id) for id in "abc"])
    assert [queue.is_pending(id) for id in "abc"] == [True, True, False]
