"""The orchestrator runs each purchase in one task, tolerates faults and respects backoff."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from shop.scenario import ShopScenario, purchase
from shop.store import Fault
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2, checkout_pb2
from dynamo_shop.domain.errors import Indeterminate

CONFIRMED = checkout_pb2.CHECKOUT_STATE_CONFIRMED
SLOW_S = 2.5
"""Longer than the timer poll interval, shorter than the step timeout."""


def run_scenario(act: Callable[[ShopScenario], Awaitable[None]]) -> None:
    """Run `act` with a mug in Ann's cart, asserting that no background task fails."""

    async def run() -> None:
        failures: list[Any] = []
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: failures.append(context)
        )
        scenario = ShopScenario(1, faults=0.0)
        await scenario.open()
        add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id="a")
        await scenario.ask("cart", "AddItem", add)
        await act(scenario)
        assert not failures

    run_virtually(run())


def slow_mails(scenario: ShopScenario) -> None:
    """Delay the saga's last step."""
    send = scenario.mailbox.SendOrderConfirmation

    async def slowly(self: Any, request: Any, timeout_ms: float) -> Any:
        await passing(SLOW_S)
        return await send(request, timeout_ms)

    kind = type("SlowMailbox", (type(scenario.mailbox),), {"SendOrderConfirmation": slowly})
    scenario.front.servicers["email"] = kind()


async def attempts(scenario: ShopScenario, order_id: str) -> dict[str, int]:
    request = checkout_pb2.GetSagaRequest(order_id=order_id)
    saga = await scenario.ask("checkout", "GetSaga", request)
    return {step.name: step.attempts for step in saga.steps}


def test_retry_racing_with_creation_starts_one_task() -> None:
    async def act(scenario: ShopScenario) -> None:
        sagas: Any = scenario.shop.store.strong("shop_saga")
        put = sagas.put

        async def put_with_late_ack(*arguments: Any, **options: Any) -> int:
            version: int = await put(*arguments, **options)
            if options.get("if_absent"):
                await passing(0.05)
            return version

        sagas.put = put_with_late_ack

        async def later() -> Any:
            await passing(0.03)
            return await scenario.ask("checkout", "PlaceOrder", purchase("ann"))

        first = scenario.ask("checkout", "PlaceOrder", purchase("ann"))
        answers = await asyncio.gather(first, *(later() for _ in range(5)))
        assert {answer.state for answer in answers} == {CONFIRMED}
        await scenario.recover()

    run_scenario(act)


def test_purchase_continues_while_timers_are_unreadable() -> None:
    async def act(scenario: ShopScenario) -> None:
        slow_mails(scenario)
        no_faults = scenario.shop.store.fault_hook

        async def fail_timer_reads(table: str, writes: bool) -> Fault | None:
            return Fault.REFUSED if table == "shop_alarm" and not writes else None

        answer = await scenario.ask("checkout", "PlaceOrder", purchase("ann"))
        scenario.shop.store.fault_hook = fail_timer_reads
        await passing(2 * SLOW_S)
        scenario.shop.store.fault_hook = no_faults
        assert set((await attempts(scenario, answer.order_id)).values()) == {1}
        assert scenario.mailbox.mails == {answer.order_id: 1}

    run_scenario(act)


def test_waiting_caller_does_not_shorten_the_backoff() -> None:
    async def act(scenario: ShopScenario) -> None:
        async def fail_reservations(table: str, writes: bool) -> Fault | None:
            await passing(0.001)
            return Fault.REFUSED if table == "shop_reservation" else None

        scenario.shop.store.fault_hook = fail_reservations
        answer = await scenario.ask("checkout", "PlaceOrder", purchase("ann"), timeout=20.0)
        assert answer.state == checkout_pb2.CHECKOUT_STATE_PENDING
        assert (await attempts(scenario, answer.order_id))["reserve"] < 10

    run_scenario(act)


def test_late_challenge_answer_returns_immediately() -> None:
    async def act(scenario: ShopScenario) -> None:
        slow_mails(scenario)
        request = purchase("ann")
        await scenario.ask("checkout", "PlaceOrder", request)
        request.challenge_answer = "yes"
        stub = scenario.front.stub("checkout", None)
        answer = await stub.PlaceOrder(request, timeout=SLOW_S / 2)
        assert answer.state == CONFIRMED
        assert not scenario.mailbox.mails, "the purchase is not done yet"

    run_scenario(act)


def test_failure_after_creation_has_an_unknown_outcome() -> None:
    async def act(scenario: ShopScenario) -> None:
        async def fail_reservations(table: str, writes: bool) -> Fault | None:
            await passing(0.001)
            is_begun = bool(scenario.shop.store.strong("shop_saga").items)
            is_unread = table == "shop_saga" and not writes and is_begun
            return Fault.REFUSED if table == "shop_reservation" or is_unread else None

        scenario.shop.store.fault_hook = fail_reservations
        servicer = scenario.front.servicers["checkout"]
        placed = type(servicer).PlaceOrder.__wrapped__(servicer, purchase("ann"), 20_000)
        with pytest.raises(Indeterminate, match="started but did not finish"):
            await scenario.front.run(placed)

    run_scenario(act)
