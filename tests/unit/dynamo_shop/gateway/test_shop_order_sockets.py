"""Order tracking over a real WebSocket."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from shop.gateway import PASSWORD, Client, Web, running_gateway
from websockets.asyncio.client import ClientConnection, connect

from dynamo_protos.shop import order_pb2
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.gateway import tracking
from dynamo_shop.gateway.server import ListenOptions, listen

pytestmark = pytest.mark.slow


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_gateway(tmp_path) as running:
        yield running


async def confirm_order(web: Web, user: Client) -> None:
    """Store the order `o1`, which only the test advances."""
    price = as_message(Money.of("USD", 1))
    order = order_pb2.Order(
        order_id="o1",
        user_id=user.user_id,
        email=user.email,
        lines=[order_pb2.OrderLine(product_id="mug", quantity=1, price=price)],
        shipping_cost=as_message(Money.of("USD", 0)),
        total=price,
        payment_id="o1",
        placed_ms=1,
    )
    await web.call("order.ConfirmOrder", order=order)


async def advance(web: Web, **states: Any) -> None:
    await web.call("order.Advance", order_id="o1", **states)


def open_socket(port: int, client: Client, after: object = 0, **headers: str) -> connect:
    headers |= {name: value for name, value in client.headers.items() if name == "authorization"}
    url = f"ws://127.0.0.1:{port}/api/orders/o1/events?after={after}"
    return connect(url, additional_headers=headers, proxy=None)


async def receive(socket: ClientConnection) -> tuple[int, str]:
    event = json.loads(await asyncio.wait_for(socket.recv(), 60))
    return event["sequence"], event["kind"]


async def wait_for_close(connecting: connect) -> int | None:
    async with connecting as socket:
        await asyncio.wait_for(socket.wait_closed(), 60)
        return socket.close_code


@pytest.mark.parametrize("long_polls", [1, 0])
async def test_reconnect_resumes_without_a_gap(
    web: Web, monkeypatch: pytest.MonkeyPatch, long_polls: int
) -> None:
    monkeypatch.setattr(tracking, "LONG_POLLS_MAX", long_polls)
    monkeypatch.setattr(tracking, "POLL_S", 0.01)
    ann = await web.sign_up("ann")
    await confirm_order(web, ann)
    async with listen(web.gateway, ListenOptions()) as port, open_socket(port, ann) as socket:
        assert await receive(socket) == (1, "order.confirmed")
        await advance(web, payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED)
        assert await receive(socket) == (2, "order.paid")
    await advance(web, fulfilment_state=order_pb2.FULFILMENT_STATE_SHIPPED, tracking_id="t1")
    async with listen(web.gateway, ListenOptions()) as port, open_socket(port, ann, 2) as socket:
        await advance(web, fulfilment_state=order_pb2.FULFILMENT_STATE_DELIVERED)
        assert await receive(socket) == (3, "order.shipped")
        assert await receive(socket) == (4, "order.delivered")


async def test_only_the_owner_may_track(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracking, "SOCKETS_PER_USER_MAX", 1)
    ann, bob, browser = await web.sign_up("ann"), await web.sign_up("bob"), web.guest()
    await confirm_order(web, ann)
    await browser.ok("POST", "/api/auth/session", email=ann.email, password=PASSWORD)
    cookie = "; ".join(map("=".join, browser.cookies.items()))
    async with listen(web.gateway, ListenOptions()) as port:
        assert await wait_for_close(open_socket(port, web.guest())) == 4401
        assert await wait_for_close(open_socket(port, bob)) == 4404
        assert await wait_for_close(open_socket(port, ann, "x")) == 4422
        foreign = open_socket(port, browser, cookie=cookie, origin="https://other.test")
        assert await wait_for_close(foreign) == 4403
        own = open_socket(port, browser, cookie=cookie, origin=f"http://127.0.0.1:{port}")
        async with own as socket:
            await receive(socket)
            assert await wait_for_close(open_socket(port, ann)) == 4429
            await web.call("session.RevokeAll", user_id=ann.user_id)
            await advance(web, payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED)
            await asyncio.wait_for(socket.wait_closed(), 60)
            assert socket.close_code == 4401
