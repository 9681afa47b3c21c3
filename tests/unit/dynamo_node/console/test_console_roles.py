"""The console of a cluster that requires authorization."""

import ssl
from collections.abc import AsyncIterator
from http.cookies import SimpleCookie

import pytest
import pytest_asyncio
from drivers.served_console import ConsoleClient, Page, serve_console

from dynamo_client import Database, connect
from dynamo_node import LocalCluster
from dynamo_node.api.console.sessions import SESSION_S, SESSIONS_MAX, SessionStore
from dynamo_node.api.console.views.rendering import PAGES
from dynamo_node.api.http.routes import BODY_BYTES_MAX

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]
in_module_loop = pytest.mark.asyncio(loop_scope="module")

SAME_ORIGIN = {"Sec-Fetch-Site": "same-origin"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[LocalCluster]:
    async with LocalCluster(secure=True) as cluster:
        yield cluster


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def console(cluster: LocalCluster) -> AsyncIterator[ConsoleClient]:
    async with serve_console(cluster) as console:
        yield console


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def db(cluster: LocalCluster) -> AsyncIterator[Database]:
    """Root's connection. Ann may read the keys of `cart` that start with `ann`."""
    async with connect(cluster.seeds, tls=cluster.tls) as db:
        await db.security.create_role("own")
        await db.security.grant("own", "read", "cart", prefix="ann")
        await db.security.create_user("ann", roles=["own"])
        await db.table("cart").put("ann-1", "apples", w=3)
        await db.table("cart").put("canary-key", "canary-value", w=3)
        await db.strong("ledger").put("canary-key", "canary-value")
        yield db


async def sign_in(console: ConsoleClient, key: str, page: str = "/console", **headers: str) -> Page:
    return await console.request("POST", page, data={"access_key": key}, headers=headers)


@in_module_loop
async def test_no_page_is_served_without_credentials(console: ConsoleClient) -> None:
    for name in PAGES:
        page = await console.get("/console" if name == "overview" else f"/console/{name}")
        assert (page.status, "Access key" in page.text(), "n2" in page.text()) == (401, True, False)


@in_module_loop
async def test_roles_decide_which_keys_are_shown(console: ConsoleClient, db: Database) -> None:
    headers = {"Authorization": f"Bearer {(await db.security.create_key('ann')).reveal()}"}
    await console.get("/console", lambda page: "3 / 3" in page.text("tiles"), headers=headers)
    await console.get(
        "/console/keys?table=cart&key=ann-1",
        lambda page: page.status == 200 and page.text("replicas").count("apples") == 3,
        headers=headers,
    )
    for query in ("cart", "cart&key=canary-key", "ledger", "ledger&key=canary-key"):
        page = await console.get(f"/console/keys?table={query}", headers=headers)
        assert (page.status, "canary-value" in page.html) == (403, False), query
        assert "key=" in query or "canary" not in page.html


@in_module_loop
async def test_a_certificate_identifies_the_viewer(
    cluster: LocalCluster, console: ConsoleClient, db: Database
) -> None:
    def present(user: str) -> ssl.SSLContext:
        files = cluster.client_tls(user)
        context = ssl.create_default_context(cafile=files.ca)
        context.load_cert_chain(files.cert, str(files.cert).replace(".crt", ".key"))
        return context

    while not (await db.status())["nodes"]["n1"]["hottest"]:
        await db.table("cart").get("canary-key", r=3)
    await console.get("/console/tables", lambda page: "canary" in page.html, ssl=present("root"))
    page = await console.get("/console/tables", ssl=present("ann"))
    assert ("User ann" in page.text(), "canary" in page.html) == (True, False)
    assert (await console.get("/console", ssl=present("stranger"))).status == 401


@in_module_loop
@pytest.mark.parametrize("end", ["sign out", "revoke"])
async def test_a_session_lasts_until(end: str, console: ConsoleClient, db: Database) -> None:
    key = await db.security.create_key("ann")
    response = await sign_in(console, key.reveal(), "/console/ring", **SAME_ORIGIN)
    assert (response.status, response.headers["Location"]) == (303, "/console/ring")
    (cookie,) = SimpleCookie(response.headers["Set-Cookie"]).values()
    assert (cookie["secure"], cookie["httponly"], key.reveal() in cookie.value) == (
        True,
        True,
        False,
    )
    headers = {"Cookie": f"{cookie.key}={cookie.value}"}
    await console.get("/console", lambda page: "User ann" in page.text(), headers=headers)
    if end == "revoke":
        await db.security.revoke_key(key)
    else:
        await console.request("POST", "/console/sign-out", headers=headers | SAME_ORIGIN)
    await console.get("/console", lambda page: page.status == 401, headers=headers)


@in_module_loop
async def test_an_offer_of_http2_keeps_the_form(console: ConsoleClient, db: Database) -> None:
    key, offer = await db.security.create_key("ann"), {"Connection": "Upgrade", "Upgrade": "h2c"}
    assert (await sign_in(console, key.reveal(), **SAME_ORIGIN, **offer)).status == 303


@in_module_loop
async def test_sign_in_returns_to_a_long_link(console: ConsoleClient, db: Database) -> None:
    key, link = await db.security.create_key("ann"), "/console/keys?table=cart&key=" + "%FF" * 1024
    response = await sign_in(console, key.reveal(), link, **SAME_ORIGIN)
    assert (response.status, response.headers.get("Location")) == (303, link)


@in_module_loop
async def test_bad_sign_ins(console: ConsoleClient, db: Database) -> None:
    key = (await db.security.create_key("ann")).reveal()
    wrong = key[:-6] + "aaaaaa"
    for text in (wrong, "hunter2", "é\n:hunter2", ""):
        page = await sign_in(console, text, **SAME_ORIGIN)
        assert (page.status, "Set-Cookie" in page.headers) == (401, False)
        assert not text or text[-7:] not in page.html
    assert (await sign_in(console, "x" * BODY_BYTES_MAX, **SAME_ORIGIN)).status == 413
    for headers in ({}, {"Origin": "https://other.example"}, {"Sec-Fetch-Site": "same-site"}):
        assert (await sign_in(console, key, **headers)).status == 403
    form = {"access_key": key, "next": "//other.example"}
    headers = {"Origin": console.origin}
    response = await console.request(
        "POST", "/console?next=//a.example", data=form, headers=headers
    )
    assert response.headers["Location"] == "/console?next=//a.example"


@in_module_loop
@pytest.mark.parametrize("link", ["/console", "/console/", "/console/keys?table=cart&key=ann-1"])
async def test_a_failed_sign_in_can_be_reloaded(
    console: ConsoleClient, db: Database, link: str
) -> None:
    def find_action(page: Page) -> str:
        (form,) = [attributes for tag, attributes in page.elements if tag == "form"]
        return form.get("action") or link

    address = find_action(await console.get(link))
    assert (await sign_in(console, "wrong", address, **SAME_ORIGIN)).status == 401
    reloaded = await console.get(address)
    assert (reloaded.status, "Access key" in reloaded.text()) == (401, True)
    key = await db.security.create_key("ann")
    response = await sign_in(console, key.reveal(), find_action(reloaded), **SAME_ORIGIN)
    assert (response.status, response.headers["Location"]) == (303, link)


def test_sessions_expire_and_are_bounded() -> None:
    now_s = [0.0]
    store = SessionStore(lambda: now_s[0])
    first, second, *_ = [store.open(f"key{at}") for at in range(SESSIONS_MAX + 1)]
    assert (store.find_key(first), store.find_key(second)) == ("", "key1")
    now_s[0] = SESSION_S
    assert store.find_key(second) == ""
