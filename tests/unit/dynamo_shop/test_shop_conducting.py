"""A process that conducts purchases: each by one task, whatever else fails, with its pauses."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from shop_store import Fault
from shop_town import Town, purchase
from virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2, checkout_pb2
from dynamo_shop.domain.errors import Unsettled

CONFIRMED = checkout_pb2.CHECKOUT_STATE_CONFIRMED
SLOW_S = 2.5
"""Longer than alarms wait, shorter than a step may take."""


def in_town(act: Callable[[Town], Awaitable[None]]) -> None:
    """One process, with a mug in Ann's cart; no task or callback may fail."""

    async def run() -> None:
        failures: list[Any] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, told: failures.append(told))
        town = Town(1, faults=0.0)
        await town.open()
        add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id="a")
        await town.ask("cart", "AddItem", add)
        await act(town)
        assert not failures

    run_virtually(run())


def slow_mails(town: Town) -> None:
    """The last step takes its time."""
    send = town.mailbox.SendOrderConfirmation

    async def slowly(self: Any, request: Any, timeout_ms: float) -> Any:
        await passing(SLOW_S)
        return await send(request, timeout_ms)

    kind = type("SlowMailbox", (type(town.mailbox),), {"SendOrderConfirmation": slowly})
    town.front.servicers["email"] = kind()


async def attempts(town: Town, order_id: str) -> dict[str, int]:
    request = checkout_pb2.GetSagaRequest(order_id=order_id)
    saga = await town.ask("checkout", "GetSaga", request)
    return {step.name: step.attempts for step in saga.steps}


def test_a_purchase_that_is_found_before_its_writer_is_told_is_worked_on_once() -> None:
    async def act(town: Town) -> None:
        sagas: Any = town.shop.store.strong("shop_saga")
        put = sagas.put

        async def told_late(*arguments: Any, **options: Any) -> int:
            version: int = await put(*arguments, **options)
            if options.get("if_absent"):
                await passing(0.05)
            return version

        sagas.put = told_late

        async def later() -> Any:
            await passing(0.03)
            return await town.ask("checkout", "PlaceOrder", purchase("ann"))

        first = town.ask("checkout", "PlaceOrder", purchase("ann"))
        answers = await asyncio.gather(first, *(later() for _ in range(5)))
        assert {answer.state for answer in answers} == {CONFIRMED}
        await town.calm()

    in_town(act)


def test_purchases_go_on_while_the_alarms_cannot_be_read() -> None:
    async def act(town: Town) -> None:
        slow_mails(town)
        calm = town.shop.store.disturb

        async def without_alarms(table: str, writes: bool) -> Fault | None:
            return Fault.REFUSED if table == "shop_alarm" and not writes else None

        answer = await town.ask("checkout", "PlaceOrder", purchase("ann"))
        town.shop.store.disturb = without_alarms
        await passing(2 * SLOW_S)
        town.shop.store.disturb = calm
        assert set((await attempts(town, answer.order_id)).values()) == {1}
        assert town.mailbox.mails == {answer.order_id: 1}

    in_town(act)


def test_who_waits_for_a_purchase_does_not_hurry_what_failed() -> None:
    async def act(town: Town) -> None:
        async def without_stock(table: str, writes: bool) -> Fault | None:
            await passing(0.001)
            return Fault.REFUSED if table == "shop_reservation" else None

        town.shop.store.disturb = without_stock
        answer = await town.ask("checkout", "PlaceOrder", purchase("ann"), timeout=20.0)
        assert answer.state == checkout_pb2.CHECKOUT_STATE_PENDING
        assert (await attempts(town, answer.order_id))["reserve"] < 10

    in_town(act)


def test_an_answer_to_a_challenge_that_is_over_waits_for_nothing() -> None:
    async def act(town: Town) -> None:
        slow_mails(town)
        request = purchase("ann")
        await town.ask("checkout", "PlaceOrder", request)
        request.challenge_answer = "yes"
        stub = town.front.stub("checkout", None)
        answer = await stub.PlaceOrder(request, timeout=SLOW_S / 2)
        assert answer.state == CONFIRMED
        assert not town.mailbox.mails, "the purchase is not done yet"

    in_town(act)


def test_a_failure_behind_the_beginning_leaves_the_outcome_unknown() -> None:
    async def act(town: Town) -> None:
        async def without_stock(table: str, writes: bool) -> Fault | None:
            await passing(0.001)
            is_begun = bool(town.shop.store.strong("shop_saga").items)
            is_unread = table == "shop_saga" and not writes and is_begun
            return Fault.REFUSED if table == "shop_reservation" or is_unread else None

        town.shop.store.disturb = without_stock
        servicer = town.front.servicers["checkout"]
        placed = type(servicer).PlaceOrder.__wrapped__(servicer, purchase("ann"), 20_000)
        with pytest.raises(Unsettled, match="begun and is not over"):
            await town.front.run(placed)

    in_town(act)
