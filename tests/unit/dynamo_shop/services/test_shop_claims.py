"""Cart claims prevent buying the same items from two tabs."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from shop.payments import FakePayments
from shop.scenario import ShopScenario, purchase
from shop.store import MemoryStore
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2, checkout_pb2, payment_pb2
from dynamo_shop.domain.cart_contexts import encode_context
from dynamo_shop.services.checkout.claims import CartClaims
from dynamo_shop.services.checkout.saga import Stage
from dynamo_shop.util.deadline import Deadline

CONFIRMED = checkout_pb2.CHECKOUT_STATE_CONFIRMED
CHALLENGED = checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION


class ChallengingPayments(FakePayments):
    """Challenges the card token `asking`."""

    async def Authorize(self, request: Any, timeout_ms: float) -> payment_pb2.Payment:
        if self._cards[request.payment_id] != "asking":
            return await super().Authorize(request, timeout_ms)
        payment = self._payments[request.payment_id]
        payment.state = payment_pb2.PAYMENT_STATE_REQUIRES_ACTION
        return payment

    async def ConfirmAction(self, request: Any, timeout_ms: float) -> payment_pb2.Payment:
        payment = self._payments[request.payment_id]
        payment.state = payment_pb2.PAYMENT_STATE_AUTHORIZED
        return payment


async def add(scenario: ShopScenario, request_id: str) -> None:
    request = cart_pb2.AddItemRequest(
        cart_id="ann", product_id="mug", quantity=1, request_id=request_id
    )
    await scenario.ask("cart", "AddItem", request)


@pytest.mark.parametrize("adds_more", [False, True])
def test_challenged_purchase_fails_after_another_tab_buys(adds_more: bool) -> None:
    async def run() -> None:
        scenario = ShopScenario(1, faults=0.0)
        payments = scenario.payments = scenario.front.servicers["payment"] = ChallengingPayments()
        await scenario.open()
        waiting, other = purchase("ann", "asking"), purchase("ann")
        await add(scenario, "a")
        assert (await scenario.ask("checkout", "PlaceOrder", waiting)).state == CHALLENGED
        if adds_more:
            await add(scenario, "b")
        other.idempotency_key = "another"
        assert (await scenario.ask("checkout", "PlaceOrder", other)).state == CONFIRMED

        waiting.challenge_answer = "yes"
        answer = await scenario.ask("checkout", "PlaceOrder", waiting)
        assert (answer.state, answer.reason) == (checkout_pb2.CHECKOUT_STATE_FAILED, "CART_SOLD")
        assert len(scenario.shop.store.strong("shop_order").dump()) == 1
        await passing(1)  # the other purchase is captured after its response
        assert not payments.open(), "an authorization leaked"

    run_virtually(run())


class SlowPayments(FakePayments):
    """Takes a second to authorize."""

    async def Authorize(self, request: Any, timeout_ms: float) -> payment_pb2.Payment:
        await passing(1)
        return await super().Authorize(request, timeout_ms)


def test_overlapping_purchase_fails_during_a_slow_authorization() -> None:
    async def run() -> None:
        scenario = ShopScenario(1, faults=0.0)
        scenario.front.servicers["payment"] = SlowPayments()
        await scenario.open()
        await add(scenario, "a")
        first = asyncio.ensure_future(scenario.place_order("ann", purchase("ann")))
        await passing(0.5)
        await add(scenario, "b")
        other = purchase("ann")
        other.idempotency_key = "too-early"
        assert (await scenario.ask("checkout", "PlaceOrder", other, 5)).reason == "CART_SOLD"
        await first
        other.idempotency_key = "the-rest"
        assert (await scenario.ask("checkout", "PlaceOrder", other, 5)).order.lines[0].quantity == 1

    run_virtually(run())


async def test_stalled_purchase_is_checked_against_older_claims() -> None:
    log = SimpleNamespace(stage=Stage.DONE, entries=[SimpleNamespace(state="done")])
    purchases: dict[str, Any] = {
        id: SimpleNamespace(
            order=SimpleNamespace(order_id=id),
            cart_id="ann",
            cart_context=encode_context([what]),
            log=log,
        )
        for id, what in (("first", "mug"), ("second", "hat"), ("stalled", "mug"))
    }

    async def find(id: str, until: Deadline) -> Any:
        return purchases[id]

    claims = CartClaims(SimpleNamespace(tables=MemoryStore()), find)  # type: ignore[arg-type]
    earlier = [await claims.claim(each, Deadline(10_000)) for each in purchases.values()]
    assert earlier == [[], [purchases["first"]], None]
