"""Checkout idempotency and up-front validation."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from shop.scenario import ShopScenario, purchase
from timing.virtual_loop import passing, run_virtually

from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos.shop import (
    cart_pb2,
    checkout_pb2,
    common_pb2,
    inventory_pb2,
    order_pb2,
    vault_pb2,
)
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.checkout import orchestrator, servicer
from dynamo_shop.services.hipstershop.checkout import RETRY_WINDOW_MS

CONFIRMED = checkout_pb2.CHECKOUT_STATE_CONFIRMED


def run_scenario(act: Callable[[ShopScenario], Awaitable[None]]) -> None:
    """Run `act` in a fault-free shop with two mugs in Ann's cart."""

    async def run() -> None:
        scenario = ShopScenario(1, faults=0.0)
        await scenario.open()
        add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=2, request_id="a")
        await scenario.ask("cart", "AddItem", add)
        await act(scenario)

    run_virtually(run())


def test_same_key_yields_one_order_and_one_response() -> None:
    async def act(scenario: ShopScenario) -> None:
        scenario.shop.start()
        await asyncio.gather(*(scenario.place_order("ann", purchase("ann")) for _ in range(50)))
        await scenario.recover()
        await scenario.place_order("ann", purchase("ann"))
        (answer,) = scenario.answers["ann"]
        checkout = checkout_pb2.Checkout.FromString(answer)
        assert (checkout.state, checkout.order.lines[0].quantity) == (CONFIRMED, 2)
        other = purchase("ann", "another")
        refused = await scenario.ask("checkout", "PlaceOrder", other)
        assert (refused.code, refused.reason) == ("FAILED_PRECONDITION", "IDEMPOTENCY_MISMATCH")

    run_scenario(act)


def test_retry_that_finds_the_cart_cleared_returns_the_order() -> None:
    async def act(scenario: ShopScenario) -> None:
        delays_s = [1.0]

        async def first_is_slow(table: str, writes: bool) -> None:
            await passing(delays_s.pop() if table == "shop_cart" and delays_s else 0.001)

        scenario.shop.store.fault_hook = first_is_slow
        await asyncio.gather(*(scenario.place_order("ann", purchase("ann")) for _ in range(2)))
        assert len(scenario.answers["ann"]) == 1

    run_scenario(act)


def test_saga_finishes_if_the_order_is_refunded_before_a_retry() -> None:
    async def act(scenario: ShopScenario) -> None:
        writes_left = 2

        async def dies_at_record(table: str, writes: bool) -> None:
            nonlocal writes_left
            await passing(0.01)
            if table == "shop_order" and writes and not (writes_left := writes_left - 1):
                scenario.front.kill()

        scenario.shop.store.fault_hook = dies_at_record
        id = (await scenario.ask("checkout", "PlaceOrder", purchase("ann"))).order_id
        await passing(2)
        scenario.shop.start()
        refunded = order_pb2.ORDER_PAYMENT_STATE_REFUNDED
        back = order_pb2.AdvanceRequest(order_id=id, payment_state=refunded)
        assert (await scenario.ask("order", "Advance", back)).payment_state == refunded
        assert not scenario.mailbox.mails
        await passing(30)
        assert scenario.mailbox.mails == {id: 1}

    run_scenario(act)


def test_purchase_clears_only_purchased_items() -> None:
    async def act(scenario: ShopScenario) -> None:
        await scenario.place_order("ann", purchase("ann"))
        more = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id="b")
        await scenario.ask("cart", "AddItem", more)
        await scenario.recover()
        cart = await scenario.ask("cart", "GetCart", cart_pb2.GetCartRequest(cart_id="ann"))
        assert [line.quantity for line in cart.lines] == [1]

    run_scenario(act)


def test_two_tabs_buy_a_cart_once() -> None:
    async def act(scenario: ShopScenario) -> None:
        here, there = purchase("ann"), purchase("ann")
        there.idempotency_key = "other"
        answers = await asyncio.gather(
            *(scenario.ask("checkout", "PlaceOrder", request) for request in (here, there))
        )
        reasons = sorted(getattr(answer, "reason", "") for answer in answers)
        assert reasons in (["", "CART_SOLD"], ["", "CART_EMPTY"])
        await scenario.recover()
        assert len(scenario.shop.store.strong("shop_order").dump()) == 1

    run_scenario(act)


def test_get_saga_lists_the_steps() -> None:
    async def act(scenario: ShopScenario) -> None:
        checkout = await scenario.ask("checkout", "PlaceOrder", purchase("ann"))
        await scenario.recover()
        request = checkout_pb2.GetSagaRequest(order_id=checkout.order_id)
        saga = await scenario.ask("checkout", "GetSaga", request)
        assert (saga.stage, saga.steps[0].name, saga.steps[-1].name) == ("done", "claim", "mail")
        status = checkout_pb2.GetStatusRequest(order_id=checkout.order_id)
        assert (await scenario.ask("checkout", "GetStatus", status)).state == CONFIRMED

    run_scenario(act)


def test_invalid_purchase_creates_no_saga() -> None:
    async def act(scenario: ShopScenario) -> None:
        changed = purchase("ann")
        changed.expected_total.CopyFrom(common_pb2.Money(currency_code="EUR", units=1))
        for request, reason in (
            (purchase("bob"), "CART_EMPTY"),
            (changed, "PRICE_CHANGED"),
            (checkout_pb2.PlaceOrderRequest(), "INVALID"),
        ):
            refused = await scenario.ask("checkout", "PlaceOrder", request)
            assert isinstance(refused, PeerFailed)
            assert refused.reason == reason
        assert not scenario.shop.store.strong("shop_saga").dump()

    run_scenario(act)


@pytest.mark.parametrize(
    "email",
    ["", "@", "ann", "ann@a b", "ann@b,eve@b", "ann@b\r\nBcc: eve@b", "änn@b", "a" * 320 + "@b"],
)
def test_invalid_email_is_rejected(email: str) -> None:
    async def act(scenario: ShopScenario) -> None:
        request = purchase("ann")
        request.email = email
        with pytest.raises(PeerFailed, match=r"not a valid email address|322 characters"):
            await scenario.front.stub("checkout", None).PlaceOrder(request, timeout=1)

    run_scenario(act)


def test_oversized_address_is_rejected() -> None:
    async def act(scenario: ShopScenario) -> None:
        request = purchase("ann")
        request.address.city = "x" * 321
        with pytest.raises(PeerFailed, match="321 characters"):
            await scenario.front.stub("checkout", None).PlaceOrder(request, timeout=1)

    run_scenario(act)


def test_concurrent_purchase_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(orchestrator, "RUNNING_MAX", 0)

    async def act(scenario: ShopScenario) -> None:
        stub = scenario.front.stub("checkout", None)
        with pytest.raises(PeerFailed, match="purchases are in progress"):
            await stub.PlaceOrder(purchase("ann"), timeout=1)

    run_scenario(act)


class Vault:
    """Accepts every card."""

    async def Tokenize(self, request: Any, timeout_ms: float) -> vault_pb2.Card:
        return vault_pb2.Card(card_token="good")


def test_keyless_purchase_can_succeed_after_the_retry_window() -> None:
    async def act(scenario: ShopScenario) -> None:
        scenario.front.servicers["vault"] = Vault()
        more = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=5, request_id="b")
        await scenario.ask("cart", "AddItem", more)
        request = demo.PlaceOrderRequest(
            user_id="ann",
            user_currency="EUR",
            email="ann@b",
            address=demo.Address(street_address="1 Road", city="Paris", country="France"),
        )
        for _ in range(2):
            refused = await scenario.ask("hipstershop", "PlaceOrder", request)
            assert refused.reason == "OUT_OF_STOCK"
            goods = inventory_pb2.ReceiveRequest(product_id="mug", quantity=5, request_id="c")
            await scenario.ask("inventory", "Receive", goods)
        await passing(RETRY_WINDOW_MS / 1000 + 1)
        order = await scenario.ask("hipstershop", "PlaceOrder", request)
        assert order.order.items[0].item.quantity == 7

    run_scenario(act)


def test_stale_catalog_replica_does_not_fail_a_purchase() -> None:
    async def act(scenario: ShopScenario) -> None:
        products = scenario.shop.store.table("shop_product")
        batch_get = products.batch_get

        async def behind(keys: list[str], *, r: int | None, timeout_ms: float) -> Any:
            return await batch_get(keys if r == 2 else ["nothing"], timeout_ms=timeout_ms)

        products.batch_get = behind
        assert (await scenario.ask("checkout", "PlaceOrder", purchase("ann"))).state == CONFIRMED

    run_scenario(act)


def test_a_purchase_stored_with_an_invalid_email_finishes_and_can_be_retried() -> None:
    async def act(scenario: ShopScenario) -> None:
        request = purchase("ann")
        request.email = "ann@-example.com"
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(servicer, "check_email", lambda *_: None)
            first = await scenario.ask("checkout", "PlaceOrder", request)
        await passing(30)
        assert await scenario.ask("checkout", "PlaceOrder", request) == first
        lookup = checkout_pb2.GetSagaRequest(order_id=first.order_id)
        saga = await scenario.ask("checkout", "GetSaga", lookup)
        assert (saga.stage, saga.steps[-1].remark) == ("done", "the address is invalid")

    run_scenario(act)


def test_purchase_without_a_deliverable_address_buys_nothing() -> None:
    async def act(scenario: ShopScenario) -> None:
        scenario.front.servicers["vault"] = Vault()
        keyless = demo.PlaceOrderRequest(user_id="ann", user_currency="EUR", email="ann@b")
        partial = purchase("ann")
        partial.address.CopyFrom(common_pb2.Address(street_address="1 Road", city=" "))
        refusals = [
            await scenario.ask("hipstershop", "PlaceOrder", keyless),
            await scenario.ask("checkout", "PlaceOrder", partial),
        ]
        shop = scenario.shop
        host = ServiceHost(Calls(), shop.store, scenario.front, shop.wall_ms)  # type: ignore[arg-type]
        scenario.front.servicers["checkout"] = servicer.CheckoutService(host, require_address=True)
        refusals.append(await scenario.ask("checkout", "PlaceOrder", purchase("ann")))
        assert [(each.code, str(each).split()[0]) for each in refusals] == [
            ("INVALID_ARGUMENT", f"address.{name}")
            for name in ("street_address", "city", "street_address")
        ]
        assert not shop.store.strong("shop_saga").dump()

    run_scenario(act)
