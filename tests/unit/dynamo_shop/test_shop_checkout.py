"""One key is one purchase, whoever asks for it how often; and what is refused before it begins."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from shop_town import Town, purchase
from virtual_loop import passing, run_virtually

from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos.shop import (
    cart_pb2,
    checkout_pb2,
    common_pb2,
    inventory_pb2,
    order_pb2,
    vault_pb2,
)
from dynamo_shop.checkout import orchestrator, servicer
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.hipstershop.checkout import JUST_NOW_MS

CONFIRMED = checkout_pb2.CHECKOUT_STATE_CONFIRMED


def in_town(act: Callable[[Town], Awaitable[None]]) -> None:
    """A shop in which all works, with a mug in Ann's cart."""

    async def run() -> None:
        town = Town(1, faults=0.0)
        await town.open()
        add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=2, request_id="a")
        await town.ask("cart", "AddItem", add)
        await act(town)

    run_virtually(run())


def test_one_key_is_one_order_and_one_answer() -> None:
    async def act(town: Town) -> None:
        town.shop.start()
        await asyncio.gather(*(town.tab("ann", purchase("ann")) for _ in range(50)))
        await town.calm()
        await town.tab("ann", purchase("ann"))
        (answer,) = town.answers["ann"]
        said = checkout_pb2.Checkout.FromString(answer)
        assert (said.state, said.order.lines[0].quantity) == (CONFIRMED, 2)
        other = purchase("ann", "another")
        refused = await town.ask("checkout", "PlaceOrder", other)
        assert (refused.code, refused.reason) == ("FAILED_PRECONDITION", "IDEMPOTENCY_MISMATCH")

    in_town(act)


def test_who_finds_the_cart_emptied_by_the_same_key_is_told_that_purchase() -> None:
    async def act(town: Town) -> None:
        delays_s = [1.0]

        async def first_is_slow(table: str, writes: bool) -> None:
            await passing(delays_s.pop() if table == "shop_cart" and delays_s else 0.001)

        town.shop.store.disturb = first_is_slow
        await asyncio.gather(*(town.tab("ann", purchase("ann")) for _ in range(2)))
        assert len(town.answers["ann"]) == 1

    in_town(act)


def test_a_purchase_ends_though_its_order_was_paid_back_before_a_step_is_repeated() -> None:
    async def act(town: Town) -> None:
        writes_left = 2

        async def dies_at_record(table: str, writes: bool) -> None:
            nonlocal writes_left
            await passing(0.01)
            if table == "shop_order" and writes and not (writes_left := writes_left - 1):
                town.front.kill()

        town.shop.store.disturb = dies_at_record
        id = (await town.ask("checkout", "PlaceOrder", purchase("ann"))).order_id
        await passing(2)
        town.shop.start()
        refunded = order_pb2.ORDER_PAYMENT_STATE_REFUNDED
        back = order_pb2.AdvanceRequest(order_id=id, payment_state=refunded)
        assert (await town.ask("order", "Advance", back)).payment_state == refunded
        assert not town.mailbox.mails
        await passing(30)
        assert town.mailbox.mails == {id: 1}

    in_town(act)


def test_what_was_bought_leaves_the_cart_and_what_came_since_stays() -> None:
    async def act(town: Town) -> None:
        await town.tab("ann", purchase("ann"))
        more = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id="b")
        await town.ask("cart", "AddItem", more)
        await town.calm()
        cart = await town.ask("cart", "GetCart", cart_pb2.GetCartRequest(cart_id="ann"))
        assert [line.quantity for line in cart.lines] == [1]

    in_town(act)


def test_two_tabs_buy_a_cart_once() -> None:
    async def act(town: Town) -> None:
        here, there = purchase("ann"), purchase("ann")
        there.idempotency_key = "other"
        answers = await asyncio.gather(
            *(town.ask("checkout", "PlaceOrder", request) for request in (here, there))
        )
        reasons = sorted(getattr(answer, "reason", "") for answer in answers)
        assert reasons in (["", "CART_SOLD"], ["", "CART_EMPTY"])
        await town.calm()
        assert len(town.shop.store.strong("shop_order").told()) == 1

    in_town(act)


def test_a_saga_tells_its_steps() -> None:
    async def act(town: Town) -> None:
        checkout = await town.ask("checkout", "PlaceOrder", purchase("ann"))
        await town.calm()
        request = checkout_pb2.GetSagaRequest(order_id=checkout.order_id)
        saga = await town.ask("checkout", "GetSaga", request)
        assert (saga.stage, saga.steps[0].name, saga.steps[-1].name) == ("done", "claim", "mail")
        status = checkout_pb2.GetStatusRequest(order_id=checkout.order_id)
        assert (await town.ask("checkout", "GetStatus", status)).state == CONFIRMED

    in_town(act)


def test_what_cannot_be_bought_is_refused_before_it_begins() -> None:
    async def act(town: Town) -> None:
        changed = purchase("ann")
        changed.expected_total.CopyFrom(common_pb2.Money(currency_code="EUR", units=1))
        for request, reason in (
            (purchase("bob"), "CART_EMPTY"),
            (changed, "PRICE_CHANGED"),
            (checkout_pb2.PlaceOrderRequest(), "INVALID"),
        ):
            refused = await town.ask("checkout", "PlaceOrder", request)
            assert isinstance(refused, PeerFailed)
            assert refused.reason == reason
        assert not town.shop.store.strong("shop_saga").told()

    in_town(act)


@pytest.mark.parametrize(
    "email",
    ["", "@", "ann", "ann@a b", "ann@b,eve@b", "ann@b\r\nBcc: eve@b", "änn@b", "a" * 320 + "@b"],
)
def test_nobody_buys_whom_no_mail_can_reach(email: str) -> None:
    async def act(town: Town) -> None:
        request = purchase("ann")
        request.email = email
        with pytest.raises(PeerFailed, match=r"no address for a mail|322 characters"):
            await town.front.stub("checkout", None).PlaceOrder(request, timeout=1)

    in_town(act)


def test_nobody_buys_for_an_address_that_no_order_keeps() -> None:
    async def act(town: Town) -> None:
        request = purchase("ann")
        request.address.city = "x" * 321
        with pytest.raises(PeerFailed, match="321 characters"):
            await town.front.stub("checkout", None).PlaceOrder(request, timeout=1)

    in_town(act)


def test_a_process_works_on_so_many_purchases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(orchestrator, "RUNNING_MAX", 0)

    async def act(town: Town) -> None:
        stub = town.front.stub("checkout", None)
        with pytest.raises(PeerFailed, match="purchases are underway"):
            await stub.PlaceOrder(purchase("ann"), timeout=1)

    in_town(act)


class Vault:
    """Every card is good."""

    async def Tokenize(self, request: Any, timeout_ms: float) -> vault_pb2.Card:
        return vault_pb2.Card(card_token="good")


def test_a_caller_without_keys_may_buy_later_what_was_not_there() -> None:
    async def act(town: Town) -> None:
        town.front.servicers["vault"] = Vault()
        more = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=5, request_id="b")
        await town.ask("cart", "AddItem", more)
        request = demo.PlaceOrderRequest(user_id="ann", user_currency="EUR", email="ann@b")
        for _ in range(2):
            refused = await town.ask("hipstershop", "PlaceOrder", request)
            assert refused.reason == "OUT_OF_STOCK"
            goods = inventory_pb2.ReceiveRequest(product_id="mug", quantity=5, request_id="c")
            await town.ask("inventory", "Receive", goods)
        await passing(JUST_NOW_MS / 1000 + 1)
        order = await town.ask("hipstershop", "PlaceOrder", request)
        assert order.order.items[0].item.quantity == 7

    in_town(act)


def test_a_product_that_one_replica_has_yet_to_hear_of_is_bought() -> None:
    async def act(town: Town) -> None:
        products = town.shop.store.table("shop_product")
        batch_get = products.batch_get

        async def behind(keys: list[str], *, r: int | None, timeout_ms: float) -> Any:
            return await batch_get(keys if r == 2 else ["nothing"], timeout_ms=timeout_ms)

        products.batch_get = behind
        assert (await town.ask("checkout", "PlaceOrder", purchase("ann"))).state == CONFIRMED

    in_town(act)


def test_a_purchase_stored_with_an_invalid_email_finishes_and_can_be_retried() -> None:
    async def act(town: Town) -> None:
        request = purchase("ann")
        request.email = "ann@-example.com"
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(servicer, "check_email", lambda *_: None)
            first = await town.ask("checkout", "PlaceOrder", request)
        await passing(30)
        assert await town.ask("checkout", "PlaceOrder", request) == first
        lookup = checkout_pb2.GetSagaRequest(order_id=first.order_id)
        saga = await town.ask("checkout", "GetSaga", lookup)
        assert (saga.stage, saga.steps[-1].remark) == ("done", "the address is invalid")

    in_town(act)
