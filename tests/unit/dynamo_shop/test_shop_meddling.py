"""A purchase ends, with money and goods where they belong, whoever meddles with its parts."""

from typing import Any

import pytest
from shop_bank import Bank
from shop_town import STOCK, Town, purchase
from virtual_loop import passing, run_virtually

from dynamo_protos.shop import (
    cart_pb2,
    checkout_pb2,
    inventory_pb2,
    order_pb2,
    payment_pb2,
    shipping_pb2,
)
from dynamo_shop.checkout.purchase import Purchase, order_id_of
from dynamo_shop.checkout.saga import Event, Failed, Step
from dynamo_shop.checkout.steps import Steps

ID = order_id_of("ann", "buy")
CANCEL = order_pb2.AdvanceRequest(order_id=ID, state=order_pb2.ORDER_STATE_CANCELLED)
VOID = payment_pb2.VoidRequest(payment_id=ID, request_id="by-hand")
CAPTURE = payment_pb2.CaptureRequest(payment_id=ID, request_id="by-hand")
RECALL = shipping_pb2.CancelShipmentRequest(shipment_id=ID)


def meddle(monkeypatch: pytest.MonkeyPatch, town: Town, *call: Any) -> None:
    """Somebody makes a call just before the capture; and every step's first answer is lost."""
    done = Steps.call

    async def disturbed(steps: Steps, step: Step, bought: Purchase, timeout_ms: float) -> Event:
        if call and step is Step.CAPTURE:
            await town.ask(*call)
        event = await done(steps, step, bought, timeout_ms)
        return Failed("lost") if bought.log.entries[-1].attempts == 1 else event

    monkeypatch.setattr(Steps, "call", disturbed)


async def outcome(town: Town, request_id: str = "a") -> tuple[str, int]:
    """Ann buys a mug: the stage of her purchase, and how many can be had then."""
    await town.open()
    add = cart_pb2.AddItemRequest(
        cart_id="ann", product_id="mug", quantity=1, request_id=request_id
    )
    await town.ask("cart", "AddItem", add)
    await town.ask("checkout", "PlaceOrder", purchase("ann"))
    await passing(10)
    saga = await town.ask("checkout", "GetSaga", checkout_pb2.GetSagaRequest(order_id=ID))
    mugs = inventory_pb2.GetAvailabilityRequest(product_ids=["mug"])
    return saga.stage, (await town.ask("inventory", "GetAvailability", mugs)).stocks[0].available


@pytest.mark.parametrize(
    ("call", "moves", "paid"),
    [
        (("order", "Advance", CANCEL), ["capture", "refund"], "REFUNDED"),
        (("shipping", "CancelShipment", RECALL), ["capture", "refund"], "REFUNDED"),
        (("payment", "Void", VOID), ["void"], "VOIDED"),
    ],
)
def test_what_is_called_off_before_it_is_sent_gives_money_and_goods_back(
    call: tuple[Any, ...], moves: list[str], paid: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        town = Town(1, faults=0.0, bank=(bank := Bank()))
        meddle(monkeypatch, town, *call)
        assert await outcome(town) == ("cancelled", STOCK)
        assert [entry.request.kind for entry in bank.entries] == ["authorize", *moves]
        order = await town.ask("order", "GetOrder", order_pb2.GetOrderRequest(order_id=ID))
        assert order.state == order_pb2.ORDER_STATE_CANCELLED
        assert order_pb2.OrderPaymentState.Name(order.payment_state).endswith(f"STATE_{paid}")

    run_virtually(run())


def test_what_somebody_else_has_captured_is_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        town = Town(1, faults=0.0, bank=Bank())
        meddle(monkeypatch, town, "payment", "Capture", CAPTURE)
        assert await outcome(town) == ("done", STOCK - 1)

    run_virtually(run())


def test_no_name_in_a_cart_keeps_a_purchase_from_being_paid() -> None:
    async def run() -> None:
        assert await outcome(Town(1, faults=0.0), f"{ID}:clear") == ("done", STOCK - 1)

    run_virtually(run())


def test_a_key_that_comes_again_once_forgotten_holds_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def run() -> None:
        town = Town(1, faults=0.0, bank=(bank := Bank()))
        await outcome(town)
        for name in ("shop_saga", "shop_reservation"):
            table = town.shop.store.strong(name)
            item = await table.get(ID, timeout_ms=1000)
            await table.delete(ID, if_version=item.version, timeout_ms=1000)
        meddle(monkeypatch, town)
        assert await outcome(town, "b") == ("failed", STOCK - 1)
        assert [entry.request.kind for entry in bank.entries] == ["authorize", "capture"]

    run_virtually(run())


def test_a_short_pause_is_not_left_to_the_alarm(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        town = Town(1, faults=0.0)
        meddle(monkeypatch, town)
        assert await outcome(town) == ("done", STOCK - 1)

    run_virtually(run())
