"""A customer whose bank asks first, and who meanwhile buys the same in another tab."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from shop_payments import Payments
from shop_store import MemoryStore
from shop_town import Town, purchase
from virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2, checkout_pb2, payment_pb2
from dynamo_shop.checkout.claims import Claims
from dynamo_shop.checkout.saga import Refused, Stage, Succeeded
from dynamo_shop.domain.cart_contexts import as_context
from dynamo_shop.runtime.deadline import Deadline

CONFIRMED = checkout_pb2.CHECKOUT_STATE_CONFIRMED
ASKED = checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION


class Asking(Payments):
    """The card `asking` has a holder who is asked first."""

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


async def add(town: Town, request_id: str) -> None:
    request = cart_pb2.AddItemRequest(
        cart_id="ann", product_id="mug", quantity=1, request_id=request_id
    )
    await town.ask("cart", "AddItem", request)


@pytest.mark.parametrize("adds_more", [False, True])
def test_who_pays_in_another_tab_does_not_buy_twice(adds_more: bool) -> None:
    async def run() -> None:
        town = Town(1, faults=0.0)
        payments = town.payments = town.front.servicers["payment"] = Asking()
        await town.open()
        waiting, other = purchase("ann", "asking"), purchase("ann")
        await add(town, "a")
        assert (await town.ask("checkout", "PlaceOrder", waiting)).state == ASKED
        if adds_more:
            await add(town, "b")
        other.idempotency_key = "another"
        assert (await town.ask("checkout", "PlaceOrder", other)).state == CONFIRMED

        waiting.challenge_answer = "yes"
        answer = await town.ask("checkout", "PlaceOrder", waiting)
        assert (answer.state, answer.reason) == (checkout_pb2.CHECKOUT_STATE_FAILED, "CART_SOLD")
        assert len(town.shop.store.strong("shop_order").told()) == 1
        assert not payments.open(), "nothing stays set aside"

    run_virtually(run())


class Slow(Payments):
    """The bank takes a second."""

    async def Authorize(self, request: Any, timeout_ms: float) -> payment_pb2.Payment:
        await passing(1)
        return await super().Authorize(request, timeout_ms)


def test_who_adds_more_while_the_bank_is_slow_does_not_buy_the_first_twice() -> None:
    async def run() -> None:
        town = Town(1, faults=0.0)
        town.front.servicers["payment"] = Slow()
        await town.open()
        await add(town, "a")
        first = asyncio.ensure_future(town.tab("ann", purchase("ann")))
        await passing(0.5)
        await add(town, "b")
        other = purchase("ann")
        other.idempotency_key = "too-early"
        assert (await town.ask("checkout", "PlaceOrder", other, 5)).reason == "CART_SOLD"
        await first
        other.idempotency_key = "the-rest"
        assert (await town.ask("checkout", "PlaceOrder", other, 5)).order.lines[0].quantity == 1

    run_virtually(run())


async def test_who_read_the_cart_two_purchases_ago_does_not_buy_that_again() -> None:
    log = SimpleNamespace(stage=Stage.DONE, entries=[SimpleNamespace(state="done")])
    purchases: dict[str, Any] = {
        id: SimpleNamespace(
            order=SimpleNamespace(order_id=id),
            cart_id="ann",
            cart_context=as_context([what]),
            log=log,
        )
        for id, what in (("first", "mug"), ("second", "hat"), ("stalled", "mug"))
    }

    async def find(id: str, until: Deadline) -> Any:
        return purchases[id]

    claims = Claims(SimpleNamespace(tables=MemoryStore()), find)  # type: ignore[arg-type]
    told = [await claims.claim(each, Deadline(10_000)) for each in purchases.values()]
    assert told == [Succeeded(), Succeeded(), Refused("CART_SOLD")]
