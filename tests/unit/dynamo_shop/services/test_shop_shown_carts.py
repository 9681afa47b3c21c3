"""After an incomplete cart, no interface buys other lines than it showed."""

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import pytest_asyncio
from shop.gateway import ADDRESS, CARD, Web, running_gateway
from shop.store import Fault

from dynamo_client import Code, Failure, QuorumNotReached
from dynamo_client.commerce.cart_state import EMPTY
from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos import hipstershop_pb2_grpc as demo_grpc
from dynamo_protos.shop.cart_pb2 import CART_DISPLAY_PART
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.services.cart.logic import add_item
from dynamo_shop.services.cart.shown import has_unshown_lines, record_view


@pytest_asyncio.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_gateway(tmp_path) as web:
        await web.stock("hat")
        await web.stock("mug")
        yield web


@contextmanager
def owners_down(web: Web) -> Iterator[None]:
    """Serve carts from one empty node, and merge its writes afterwards."""
    store = web.shop.tables
    carts = store.table("shop_cart")
    owners = carts.split_off()
    store.isolation.quorum_loss = QuorumNotReached(Failure(Code.QUORUM_NOT_REACHED))
    yield
    store.isolation.quorum_loss = None
    carts.sync_from(owners)


async def add(web: Web, cart_id: str, product_id: str, **fields: int) -> None:
    await web.call(
        "cart.AddItem",
        cart_id=cart_id,
        product_id=product_id,
        quantity=1,
        request_id=product_id,
        **fields,
    )


async def buy(web: Web, **fields: object) -> list[str] | str:
    """Return the products of Ann's order, or the reason for refusing it."""
    card = await web.call("vault.Tokenize", **CARD)
    order = {"email": "ann@example.com", "currency_code": "USD", "card_token": card.card_token}
    try:
        checkout = await web.call(
            "checkout.PlaceOrder",
            idempotency_key="k",
            cart_id="ann",
            user_id="ann",
            **order,
            **fields,
        )
    except PeerFailed as error:
        return error.reason
    return [line.product_id for line in checkout.order.lines]


@pytest.mark.parametrize("view", ["addition", "read"])
async def test_grpc_caller_must_read_the_whole_cart(web: Web, view: str) -> None:
    await add(web, "ann", "hat")
    with owners_down(web):
        await (
            add(web, "ann", "mug")
            if view == "addition"
            else web.call("cart.GetCart", cart_id="ann")
        )
    assert [await buy(web), await buy(web)] == 2 * ["PRICE_CHANGED"]
    cart = await web.call("cart.GetCart", cart_id="ann")
    assert await buy(web) == [line.product_id for line in cart.lines]


@pytest.mark.parametrize("binding", ["quote_token", "expected_total"])
async def test_quote_shows_the_whole_cart(web: Web, binding: str) -> None:
    await add(web, "ann", "hat")
    with owners_down(web):
        await add(web, "ann", "mug")
    quote = await web.call("checkout.CreateQuote", cart_id="ann", currency_code="USD")
    value = quote.quote_token if binding == "quote_token" else quote.total
    assert await buy(web, **{binding: value}) == ["hat", "mug"]


async def test_incomplete_cart_that_lacked_nothing_is_bought(web: Web) -> None:
    with owners_down(web):
        await add(web, "ann", "mug")
    assert await buy(web) == ["mug"]


@pytest.mark.parametrize("is_part", [False, True])
async def test_merge_moves_the_mark_of_a_guest_cart(web: Web, is_part: bool) -> None:
    """In a healthy cluster, a caller need not read the merged cart."""
    await add(web, "ann", "hat")
    await add(web, "guest", "mug", display=CART_DISPLAY_PART if is_part else 0)
    merge = {"source_cart_id": "guest", "cart_id": "ann", "omit_lines": True}
    await web.call("cart.MergeCarts", **merge)
    if is_part:
        assert await buy(web) == "PRICE_CHANGED"
        await web.call("cart.GetCart", cart_id="ann")
        await web.call("cart.MergeCarts", **merge)
    assert await buy(web) == ["hat", "mug"]


async def test_mark_of_an_unmerged_guest_cart_counts(web: Web) -> None:
    await add(web, "ann", "hat")
    await add(web, "guest", "mug", display=CART_DISPLAY_PART)
    assert await buy(web, guest_cart_id="guest") == "PRICE_CHANGED"


async def test_incomplete_cart_is_not_shown_without_its_mark(
    web: Web, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse_writes(table: str, is_write: bool) -> Fault | None:
        return Fault.REFUSED if is_write and table == "shop_cart" else None

    monkeypatch.setattr(web.shop.tables, "fault_hook", refuse_writes)
    with owners_down(web), pytest.raises(PeerFailed) as refusal:
        await web.call("cart.GetCart", cart_id="ann")
    assert refusal.value.code == "UNAVAILABLE"


async def test_bearer_token_without_cookies(web: Web) -> None:
    ann = await web.sign_up("ann")
    card = await ann.ok("POST", "/api/me/cards", **CARD)
    order = {"address": ADDRESS, "card_token": card["card_token"]}
    await ann.ok("POST", "/api/cart/items", product_id="hat", quantity=1)
    with owners_down(web):
        await ann.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
    ann.cookies.clear()
    await ann.ok("POST", "/api/shipping/options", address=ADDRESS)  # reads the cart, and hides it
    refusal = await ann.post("/api/checkout", json=order, headers={"idempotency-key": "k"})
    assert (refusal.status_code, refusal.json()["error"]["reason"]) == (409, "PRICE_CHANGED")
    assert len((await ann.ok("GET", "/api/cart"))["lines"]) == 2
    assert (await ann.ok("POST", "/api/checkout", "k", **order))["state"] == "confirmed"


async def test_online_boutique(web: Web) -> None:
    carts = demo_grpc.CartServiceStub(web.shop.channel)
    checkout = demo_grpc.CheckoutServiceStub(web.shop.channel)
    get = demo.GetCartRequest(user_id="ann")
    order = demo.PlaceOrderRequest(
        user_id="ann",
        user_currency="USD",
        email="ann@example.com",
        address=demo.Address(street_address="1 Road", city="Paris", country="France"),
        credit_card=demo.CreditCardInfo(
            credit_card_number="4432-8015-6152-0454",
            credit_card_cvv=672,
            credit_card_expiration_year=2099,
            credit_card_expiration_month=1,
        ),
    )
    hat, mug = (
        demo.AddItemRequest(user_id="ann", item=demo.CartItem(product_id=id, quantity=1))
        for id in ("hat", "mug")
    )
    await carts.AddItem(hat)
    with owners_down(web):
        await carts.AddItem(mug)
        assert len((await carts.GetCart(get)).items) == 1
    await carts.AddItem(mug)  # its response has no lines
    with pytest.raises(PeerFailed) as refusal:
        await call_peer(checkout.PlaceOrder, order, 10_000)
    assert refusal.value.reason == "PRICE_CHANGED"
    await carts.GetCart(get)
    assert len((await checkout.PlaceOrder(order)).order.items) == 2


def test_late_mark_counts_although_a_complete_cart_was_shown_after_it() -> None:
    owners = record_view(add_item(EMPTY, "hat", 1, "a", 1), 3, is_complete=True)
    hint = record_view(add_item(EMPTY, "mug", 1, "b", 2), 2, is_complete=False)
    assert has_unshown_lines(owners.merge(hint), is_complete=True)


def test_only_the_last_incomplete_view_allows_a_purchase() -> None:
    one_side = record_view(add_item(EMPTY, "hat", 1, "a", 1), 1, is_complete=False)
    cart = one_side.merge(record_view(EMPTY, 2, is_complete=False))
    assert has_unshown_lines(cart, is_complete=True)
    assert not has_unshown_lines(record_view(cart, 0, is_complete=False), is_complete=True)


def test_same_lines_are_marked_again_with_a_clock_that_is_behind() -> None:
    cart = record_view(record_view(EMPTY, 5, is_complete=False), 6, is_complete=True)
    cart = add_item(record_view(cart, 4, is_complete=False), "hat", 1, "a", 7)
    assert has_unshown_lines(cart, is_complete=True)


def test_purchase_from_an_incomplete_read_needs_a_matching_mark() -> None:
    cart = add_item(EMPTY, "hat", 1, "a", 1)
    assert has_unshown_lines(cart, is_complete=False)
    assert not has_unshown_lines(record_view(cart, 2, is_complete=False), is_complete=False)
