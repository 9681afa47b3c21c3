"""Refunds and deliveries reach the order."""

from typing import Any

import pytest
from shop.bank import Bank
from shop.payment_stack import euros
from shop.scenario import ShopScenario, purchase
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2, order_pb2, payment_pb2, shipping_pb2
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.services.checkout.purchase import order_id_of
from dynamo_shop.services.order.servicer import OrderService

ID = order_id_of("ann", "buy")
REFUND_ALL = payment_pb2.RefundRequest(payment_id=ID, request_id="all")


async def buy_mug() -> ShopScenario:
    scenario = ShopScenario(1, faults=0.0, bank=Bank())
    await scenario.open()
    add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id="a")
    await scenario.ask("cart", "AddItem", add)
    await scenario.place_order("ann", purchase("ann"))
    await passing(5)
    return scenario


async def get_order(scenario: ShopScenario) -> Any:
    return await scenario.ask("order", "GetOrder", order_pb2.GetOrderRequest(order_id=ID))


def test_refunds_and_delivery_update_the_order() -> None:
    async def run() -> None:
        scenario = await buy_mug()
        part = payment_pb2.RefundRequest(payment_id=ID, request_id="part", amount=euros(1))
        await scenario.ask("payment", "Refund", part)
        order = await get_order(scenario)
        assert order.payment_state == order_pb2.ORDER_PAYMENT_STATE_PARTIALLY_REFUNDED
        await scenario.ask("payment", "Refund", REFUND_ALL)
        for state in ("DELIVERED", "IN_TRANSIT", "DELIVERED"):
            report = shipping_pb2.ReportRequest(
                tracking_id=order.tracking_id, state=f"SHIPMENT_STATE_{state}"
            )
            await scenario.ask("shipping", "Report", report)
            order = await get_order(scenario)
            assert order.fulfilment_state == order_pb2.FULFILMENT_STATE_DELIVERED
        assert order.payment_state == order_pb2.ORDER_PAYMENT_STATE_REFUNDED

    run_virtually(run())


def test_refund_reaches_the_order_after_an_outage_and_a_crash() -> None:
    async def fail(*_: Any) -> None:
        raise PeerFailed("UNAVAILABLE", "LOST", "the order service is down", True)

    async def run() -> None:
        scenario = await buy_mug()
        await passing(200)  # the purchase's own payment timer has fired
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(OrderService, "Advance", fail)
            payment = await scenario.ask("payment", "Refund", REFUND_ALL)
        assert payment.state == payment_pb2.PAYMENT_STATE_REFUNDED
        assert (await get_order(scenario)).payment_state == order_pb2.ORDER_PAYMENT_STATE_CAPTURED
        await scenario.recover()
        assert (await get_order(scenario)).payment_state == order_pb2.ORDER_PAYMENT_STATE_REFUNDED

    run_virtually(run())
