"""A purchase without events stays consistent when its order, payment or shipment is changed."""

from typing import Any

import pytest
from shop.bank import Bank
from shop.scenario import RELEASED_PATH, STOCK, ShopScenario, purchase
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import (
    cart_pb2,
    checkout_pb2,
    inventory_pb2,
    order_pb2,
    payment_pb2,
    shipping_pb2,
)
from dynamo_shop.services.checkout.purchase import Purchase, order_id_of
from dynamo_shop.services.checkout.saga import Failed, SagaEvent, SagaStep
from dynamo_shop.services.checkout.steps import StepExecutor

ID = order_id_of("ann", "buy")
CANCEL = order_pb2.AdvanceRequest(order_id=ID, state=order_pb2.ORDER_STATE_CANCELLED)
VOID = payment_pb2.VoidRequest(payment_id=ID, request_id="by-hand")
CAPTURE = payment_pb2.CaptureRequest(payment_id=ID, request_id="by-hand")
RECALL = shipping_pb2.CancelShipmentRequest(shipment_id=ID)


def interfere(monkeypatch: pytest.MonkeyPatch, scenario: ShopScenario, *call: Any) -> None:
    """Make `call` just before the capture, and drop every step's first response."""
    original = StepExecutor.call

    async def disturbed(
        steps: StepExecutor, step: SagaStep, bought: Purchase, timeout_ms: float
    ) -> SagaEvent:
        if call and step is SagaStep.CAPTURE:
            await scenario.ask(*call)
        event = await original(steps, step, bought, timeout_ms)
        return Failed("lost") if bought.log.entries[-1].attempts == 1 else event

    monkeypatch.setattr(StepExecutor, "call", disturbed)


async def buy_mug(scenario: ShopScenario, request_id: str = "a") -> tuple[str, int]:
    """Buy a mug; return the saga's stage and the available stock."""
    await scenario.open()
    add = cart_pb2.AddItemRequest(
        cart_id="ann", product_id="mug", quantity=1, request_id=request_id
    )
    await scenario.ask("cart", "AddItem", add)
    await scenario.ask("checkout", "PlaceOrder", purchase("ann"))
    await passing(10)
    saga = await scenario.ask("checkout", "GetSaga", checkout_pb2.GetSagaRequest(order_id=ID))
    mugs = inventory_pb2.GetAvailabilityRequest(product_ids=["mug"])
    return saga.stage, (await scenario.ask("inventory", "GetAvailability", mugs)).stocks[
        0
    ].available


@pytest.mark.parametrize(
    ("call", "moves", "paid"),
    [
        (("order", "Advance", CANCEL), ["capture", "refund"], "REFUNDED"),
        (("shipping", "CancelShipment", RECALL), ["capture", "refund"], "REFUNDED"),
        (("payment", "Void", VOID), ["void"], "VOIDED"),
    ],
)
def test_cancellation_before_shipping_refunds_and_restocks(
    call: tuple[Any, ...], moves: list[str], paid: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        scenario = ShopScenario(1, 0.0, bank := Bank(), RELEASED_PATH)
        interfere(monkeypatch, scenario, *call)
        assert await buy_mug(scenario) == ("cancelled", STOCK)
        assert [entry.request.kind for entry in bank.entries] == ["authorize", *moves]
        order = await scenario.ask("order", "GetOrder", order_pb2.GetOrderRequest(order_id=ID))
        assert order.state == order_pb2.ORDER_STATE_CANCELLED
        assert order_pb2.OrderPaymentState.Name(order.payment_state).endswith(f"STATE_{paid}")

    run_virtually(run())


def test_externally_captured_order_is_shipped(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        scenario = ShopScenario(1, 0.0, Bank(), RELEASED_PATH)
        interfere(monkeypatch, scenario, "payment", "Capture", CAPTURE)
        assert await buy_mug(scenario) == ("done", STOCK - 1)

    run_virtually(run())


def test_cart_request_id_cannot_block_the_clear_step() -> None:
    async def run() -> None:
        assert await buy_mug(ShopScenario(1, faults=0.0), f"{ID}:clear") == ("done", STOCK - 1)

    run_virtually(run())


def test_reused_expired_key_holds_no_stock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def run() -> None:
        scenario = ShopScenario(1, faults=0.0, bank=(bank := Bank()))
        await buy_mug(scenario)
        for name in ("shop_saga", "shop_reservation"):
            table = scenario.shop.store.strong(name)
            item = await table.get(ID, timeout_ms=1000)
            await table.delete(ID, if_version=item.version, timeout_ms=1000)
        interfere(monkeypatch, scenario)
        assert await buy_mug(scenario, "b") == ("failed", STOCK - 1)
        assert [entry.request.kind for entry in bank.entries] == ["authorize", "capture"]

    run_virtually(run())


def test_short_backoff_does_not_wait_for_the_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        scenario = ShopScenario(1, faults=0.0)
        interfere(monkeypatch, scenario)
        assert await buy_mug(scenario) == ("done", STOCK - 1)

    run_virtually(run())
