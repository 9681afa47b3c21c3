"""Purchases, input validation, cookies, limits and headers of the REST API."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from shop.gateway import ADDRESS, CARD, PASSWORD, Web, running_gateway
from shop.store import Fault

from dynamo_protos.shop import common_pb2
from dynamo_shop.domain.json_messages import format_amount
from dynamo_shop.gateway import guard, server
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.guard import HEAD_BYTES_MAX
from dynamo_shop.gateway.parsing import PROBLEMS_MAX
from dynamo_shop.gateway.rest import surrogate_keys
from dynamo_shop.gateway.scope import BODY_BYTES_MAX
from dynamo_shop.gateway.server import ListenOptions, listen

pytestmark = pytest.mark.slow

JSON = {"content-type": "application/json"}
ANN = {"email": "ann@example.com", "password": PASSWORD}


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_gateway(tmp_path) as running:
        await running.stock("mug")
        yield running


async def test_purchase_with_a_challenge(web: Web) -> None:
    ann = await web.sign_up("ann")
    for _ in range(2):
        await ann.ok("POST", "/api/cart/items", "retried", product_id="mug", quantity=2)
    card = await ann.ok("POST", "/api/me/card-tokens", **CARD | {"number": "4000002500003155"})
    assert "fingerprint" not in card
    quote = await ann.ok("POST", "/api/checkout/quote", address=ADDRESS, currency_code="USD")
    assert quote["total"] == {"currency_code": "USD", "amount": "26.97"}
    order = {"card_token": card["card_token"], "expected_total": quote["total"]}
    for field, headers in (("Idempotency-Key", {}), ("address.", {"idempotency-key": "k"})):
        refused = await ann.post("/api/checkout", json=order, headers=headers)
        assert refused.json()["error"]["fields"][0]["field"].startswith(field)
    order["address"] = ADDRESS
    assert (await ann.ok("POST", "/api/checkout", "k", **order))["state"] == "requires_action"
    checkout = await ann.ok("POST", "/api/checkout", "k", **order, challenge_answer="yes")
    assert (checkout["state"], checkout["order"]["email"]) == ("confirmed", ann.email)
    (listed,) = (await ann.ok("GET", "/api/orders"))["orders"]
    assert (listed["order_id"], listed["total"]) == (checkout["order_id"], quote["total"])


async def test_double_click_is_one_order_and_leaves_the_cart(web: Web) -> None:
    ann, path = await web.sign_up("ann"), "/api/checkout/one-click"
    click = {"json": {"product_id": "mug"}, "headers": {"idempotency-key": "click"}}
    assert (await ann.post(path, **click)).json()["error"]["reason"] == "NO_DEFAULTS"
    await ann.ok("PUT", "/api/me/addresses/home", address=ADDRESS)
    await ann.ok("POST", "/api/me/cards", **CARD)
    cart = await ann.ok("POST", "/api/cart/items", product_id="mug", quantity=5)
    responses = [*await asyncio.gather(ann.post(path, **click), ann.post(path, **click))]
    responses.append(await ann.post(path, **click))
    assert {response.json()["state"] for response in responses} == {"confirmed"}
    (order,) = (await ann.ok("GET", "/api/orders"))["orders"]
    assert [line["quantity"] for line in order["lines"]] == [1]
    assert await ann.ok("GET", "/api/cart") == cart
    other = await ann.post(path, **click | {"json": {"product_id": "mug", "quantity": 2}})
    assert other.json()["error"]["reason"] == "IDEMPOTENCY_MISMATCH"


async def test_parallel_logins_merge_the_guest_cart_once(web: Web) -> None:
    ann, guest = await web.sign_up("ann"), web.guest()
    await ann.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
    await guest.ok("POST", "/api/cart/items", product_id="mug", quantity=2)
    assert (await web.guest().ok("GET", "/api/cart"))["lines"] == []
    await asyncio.gather(*(guest.ok("POST", "/api/auth/login", **ANN) for _ in range(8)))
    cart = await ann.ok("GET", "/api/cart")
    assert cart == {"lines": [{"product_id": "mug", "quantity": 3}], "may_be_incomplete": False}
    assert (await guest.ok("GET", "/api/cart"))["lines"] == []


async def test_cookie_login_needs_a_csrf_token_and_the_own_origin(web: Web) -> None:
    await web.sign_up("ann")
    browser = web.guest(url="https://shop.test")
    for foreign in ({"origin": "https://other.test"}, {"sec-fetch-site": "same-site"}):
        assert (
            await browser.post("/api/auth/session", json=ANN, headers=foreign)
        ).status_code == 403
    login = await browser.post(
        "/api/auth/session", json=ANN, headers={"origin": "https://shop.test"}
    )
    cookies = login.headers.get_list("set-cookie")
    assert len(cookies) == 3
    assert all(cookie.endswith("HttpOnly; SameSite=Lax; Secure") for cookie in cookies)
    assert (await browser.patch("/api/me", json={"name": "Eve"})).status_code == 403
    browser.headers["x-csrf-token"] = login.json()["csrf_token"]
    await browser.ok("PATCH", "/api/me", name="Ann")

    browser.cookies.delete("shop_access")
    await asyncio.gather(*(browser.ok("GET", "/api/me") for _ in range(3)))
    stolen = web.guest(url="https://shop.test")
    stolen.cookies.update(browser.cookies)
    await browser.ok("POST", "/api/auth/logout")
    assert not browser.cookies
    assert (await stolen.get("/api/me")).status_code == 401


async def test_bad_input_names_its_fields_and_changes_nothing(web: Web) -> None:
    guest = web.guest()
    for body, fields in [
        ('{"product_id": 5, "quantity": "1"}', ["product_id", "quantity"]),
        ('{"product_id": "mug", "quantity": 1.5}', ["quantity"]),
        ('{"product_id": "mug", "quantity": true}', ["quantity"]),
        ('{"product_id": "mug", "quantity": NaN}', ["quantity"]),
        ('{"product_id": "mug", "quantity": 0}', ["quantity"]),
        ('{"product_id": "mug", "quantity": 4294967297}', ["quantity"]),
        ('{"product_id": "\\ud800", "\\ud800": 1}', ["product_id", "?"]),
        ('{"product_id": "unknown", "quantity": 1}', ["product_id"]),
    ]:
        response = await guest.post("/api/cart/items", content=body, headers=JSON)
        assert response.status_code == 422, body
        assert [each["field"] for each in response.json()["error"]["fields"]] == fields
    for content in (b"{", b"[]", b"\xff", b"[" * 100_000):
        assert (
            await guest.post("/api/cart/items", content=content, headers=JSON)
        ).status_code == 400
    assert (await guest.post("/api/cart/items", data={"quantity": "1"})).status_code == 415
    many = await guest.post("/api/cart/items", json={f"f{n}": 1 for n in range(99)})
    assert len(many.json()["error"]["fields"]) == PROBLEMS_MAX
    for amount in (8.99, "1e3", "0.1234567891", "NaN"):
        body = {"amount": {"currency_code": "USD", "amount": amount}, "to_currency_code": "EUR"}
        error = (await guest.post("/api/currencies/convert", json=body)).json()["error"]
        assert error["fields"][0]["field"] == "amount.amount"
    assert not web.shop.tables.dump()["shop_cart"]


@pytest.mark.parametrize(
    ("currency", "units", "nanos", "text"),
    [
        ("USD", 8, 900_000_000, "8.90"),
        ("USD", 0, -10_000_000, "-0.01"),
        ("JPY", 100, 0, "100"),
        ("KWD", 1, 0, "1.000"),
        ("USD", 10**15, 1, "1000000000000000.000000001"),
    ],
)
def test_amounts_are_exact(currency: str, units: int, nanos: int, text: str) -> None:
    assert format_amount(common_pb2.Money(currency_code=currency, units=units, nanos=nanos)) == text


async def test_card_numbers_are_never_echoed(web: Web, capfd: pytest.CaptureFixture[str]) -> None:
    ann, number = await web.sign_up("ann"), "4000056655665556"
    bad = [{"number": int(number)}, {"number": [number]}, {"number": number + "1"}, {number: 1}]
    bad += [{"number": number, name: number} for name in ("security_code", "expiration_year")]
    responses = [await ann.post("/api/me/cards", json=CARD | each) for each in bad]
    responses.append(await ann.post("/api/me/cards", content=f'{{"number": {number}', headers=JSON))
    responses.append(await ann.put(f"/api/me/addresses/{number}!", json={"address": ADDRESS}))
    assert {response.status_code for response in responses} == {400, 422}
    responses.append(await ann.post("/api/me/cards", json=CARD | {"number": number}))
    assert number not in repr([[each.text for each in responses], capfd.readouterr()])


async def test_only_public_responses_are_cacheable(web: Web) -> None:
    ann = await web.sign_up("ann")
    public = await ann.get("/api/currencies")
    assert public.headers["cache-control"].startswith("public, max-age=30")
    again = await ann.get("/api/currencies", headers={"if-none-match": public.headers["etag"]})
    assert (again.status_code, again.content) == (304, b"")
    for path in ("/api/me", "/api/cart", "/api/orders", "/api/none", "/api/currencies?typo=1"):
        headers = (await ann.get(path)).headers
        assert (headers["cache-control"], headers["x-content-type-options"]) == (
            "no-store",
            "nosniff",
        )
        assert "frame-ancestors 'none'" in headers["content-security-policy"]
    assert (await ann.put("/api/me")).headers["allow"] == "GET, HEAD, PATCH"


async def test_surrogate_keys_name_the_products(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    async def get_keys(path: str) -> str:
        return (await web.guest().get(path)).headers["surrogate-key"]

    await web.stock("cup")
    assert await get_keys("/api/products/cup") == "catalog product/cup"
    assert await get_keys("/api/ratings?product_ids=cup") == "review product/cup"
    assert await get_keys("/static/shop.css") == "static"
    listing = {"products": [{"product_id": "é \r\n"}], "product_ids": ["a"]}
    assert (
        surrogate_keys.build_surrogate_keys("s", listing) == "s product/a product/%C3%A9%20%0D%0A"
    )
    monkeypatch.setattr(surrogate_keys, "PRODUCT_KEYS_BYTES_MAX", 5)
    assert await get_keys("/api/products/cup") == "catalog products"


async def test_rate_limits_apply_per_address(tmp_path: Path) -> None:
    async with running_gateway(tmp_path, rate_limit="3/day", sign_in_limit="1/day") as web:
        first, same_subnet, other = map(web.guest, ("2001:db8::1", "2001:db8::2", "10.0.0.1"))
        statuses = [(await first.post("/api/auth/register", json={})).status_code for _ in range(2)]
        assert statuses == [422, 429]
        await first.ok("GET", "/api/currencies")
        limited = await same_subnet.get("/api/currencies", headers={"x-forwarded-for": "10.0.0.9"})
        assert limited.status_code == 429
        assert int(limited.headers["retry-after"]) > 0
        await other.ok("GET", "/api/currencies")


def test_rate_limit_forgets_the_least_recent_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guard, "ADDRESSES_MAX", 2)
    limit = guard.RateLimit("1/day")
    for other in ("10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.2"):
        limit.check(other)
        with pytest.raises(HttpError):
            limit.check("10.0.0.1")


async def test_size_limits(web: Web) -> None:
    async def stream() -> AsyncIterator[bytes]:
        for _ in range(BODY_BYTES_MAX // 1024 + 1):
            yield b" " * 1024

    guest = web.guest()
    assert (await guest.post("/api/cart/items", content=stream(), headers=JSON)).status_code == 413
    upload = stream()
    assert (await guest.post("/api/admin/media", content=upload, headers=JSON)).status_code == 401
    assert len([chunk async for chunk in upload]) > BODY_BYTES_MAX // 1024, "nothing was read"
    assert (await guest.get("/api/cart", headers={"x": "x" * HEAD_BYTES_MAX})).status_code == 431


async def test_connection_limits(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    async def exchange(port: int, data: bytes) -> bytes:
        """Return what arrives until the server closes the connection."""
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(data)
        try:
            return await asyncio.wait_for(reader.read(), 30)
        except ConnectionError:
            return b""
        finally:
            writer.close()

    head = b"GET /healthz HTTP/1.1\r\nhost: x\r\n"
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 1)
    monkeypatch.setattr(server, "HEAD_TIMEOUT_S", 3600)
    async with listen(web.gateway, ListenOptions()) as port:
        assert (await exchange(port, head + b"\r\n")).startswith(b"HTTP/1.1 503")
        assert await exchange(port, head + b"x: " + b"x" * 8 * HEAD_BYTES_MAX) == b""
        monkeypatch.setattr(server, "HEAD_TIMEOUT_S", 0.01)
        assert await exchange(port, head) == b""


async def test_an_offer_to_upgrade_to_http2_is_ignored(web: Web) -> None:
    offer, query = (
        b"host: x\r\nconnection: upgrade\r\nupgrade: h2c\r\n",
        b'{"query":"{__typename}"}',
    )
    post = b"POST /graphql HTTP/1.1\r\n%bcontent-type: application/json\r\n" % offer
    async with listen(web.gateway, ListenOptions()) as port, asyncio.timeout(30):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /openapi.json/none HTTP/1.1\r\n%b\r\n" % offer)
        writer.write(post + b"content-length: %d\r\n\r\n%b" % (len(query), query))
        writer.write(post + b"connection: close\r\ntransfer-encoding: chunked\r\n\r\n")
        received = await reader.readuntil(b"Query")
        writer.write(b"%x\r\n%b\r\n0\r\n\r\n" % (len(query), query))
        received += await reader.read()
        writer.close()
    assert [each[:3] for each in received.split(b"HTTP/1.1 ")[1:]] == [b"404", b"200", b"200"]
    assert (received.count(b'"Query"'), received.count(b"\r\ndate: ")) == (2, 3)


async def test_connect_is_refused_without_an_error(web: Web, caplog) -> None:
    async with listen(web.gateway, ListenOptions()) as port, asyncio.timeout(30):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"CONNECT /x HTTP/1.1\r\nhost: x\r\n\r\nGET / HTTP/1.1\r\nhost: x\r\n\r\n")
        received = await reader.read()
        writer.close()
    assert [each[:1] for each in received.split(b"HTTP/1.1 ")[1:]] == [b"4"]
    assert [each for each in caplog.records if each.name == "asyncio"] == []


async def test_health_follows_the_services(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def get(query: str = "") -> int:
        return (await web.guest().get(f"/healthz{query}")).status_code

    monkeypatch.setattr("dynamo_shop.gateway.health.RESULT_TTL_S", 0)
    async with running_gateway(tmp_path) as web:
        await web.shop.server.set_serving(False)
        assert await get() == 200, "carts still work"
        web.shop.tables.fault_hook = lambda *_: asyncio.sleep(0, Fault.REFUSED)
        for is_serving, status in ((True, 200), (False, 503), (True, 200)):
            await web.shop.server.set_serving(is_serving)
            assert (await get(), await get("?check=live")) == (status, 200)
        await web.shop.server.stop(0)
        assert (await get(), await get("?check=live"), await get("?check=x")) == (503, 200, 400)
